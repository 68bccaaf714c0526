//! `scpctl encryption replace-keys` and `exposure`: commands to run after a server was stolen.

use scp_client::{
    client::{Client, ClientError},
    v1,
};

use crate::{app::App, commands::node, error::Result, wait};

#[derive(Debug, clap::Args)]
pub struct ReplaceKeys {
    /// The stolen server; it must be down, and is removed
    #[arg(long, value_name = "NODE")]
    stolen: Option<String>,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

pub async fn replace_keys(args: &ReplaceKeys, app: &App) -> Result<()> {
    let client = app.client().await?;
    let before = client.get_encryption().await?;

    if let Some(name) = &args.stolen {
        app.out.talk(node::losses(name, &client.preview_drain(name, v1::Departure::Loss).await?));
    }

    let removal = args.stolen.as_ref().map(|name| format!("Remove {name} for good, and replace"));
    let question = format!("{} the city's CA and keys?", removal.as_deref().unwrap_or("Replace"));
    let request = v1::AuthorityReplace { stolen: args.stolen.clone() };
    let authority = app
        .confirm_change(&question, args.yes, async |client| client.replace_authority(&request).await)
        .await?;
    app.out.talk("The CA is replaced. The servers renew their certificates.");
    trust(app, &authority.certificates)?;
    wait::until(app, "the new keys", "scpctl encryption exposure", async || progress(client).await).await?;

    let has_new_secret = client.get_encryption().await?.generation > before.generation;
    let secret = if has_new_secret { ", and a new secret is dealt" } else { "" };
    app.out.talk(format!("Every server that is up has a certificate of the new CA{secret}."));

    if args.stolen.is_none() {
        app.out.talk(
            "WARNING: no server is locked out, so a copy of a system disk still passes for its server. If one is disclosed, switch that \
             server off, and run: scpctl encryption replace-keys --stolen NODE",
        );
    }

    if before.threshold == 1 && args.stolen.is_some() {
        app.out.talk(
            "WARNING: the city had fewer than three servers, so the stolen system disk opens all encrypted data and secrets on it. \
             Treat them as disclosed.",
        );
    }

    exposure(app).await
}

/// Polls the key replacement. The inner error describes what is still pending.
async fn progress(client: &Client) -> std::result::Result<std::result::Result<(), String>, ClientError> {
    let encryption = client.get_encryption().await?;
    let behind = client.exposure().await?.servers_with_former_authority;
    let is_up = |node: &&v1::Reference| {
        encryption.servers.iter().any(|server| server.node.id == node.id && server.unlocked.is_some())
    };
    Ok(match behind.iter().find(is_up) {
        Some(node) => Err(format!("waiting for {} to renew its certificates", node.name)),
        None if encryption.shares_outside > 0 => Err("waiting for the servers to store new shares".into()),
        None => Ok(()),
    })
}

pub async fn exposure(app: &App) -> Result<()> {
    app.out.data(&app.client().await?.exposure().await?, |exposure| {
        let behind = exposure.servers_with_former_authority.iter();
        let behind = behind.map(|node| {
            format!(
                "{0} has not confirmed the new CA. It must be up and have free disk space. If it has missed more than three \
                 replacements, erase its data directory, and let it join again after: scpctl node remove {0} --force\n",
                node.name
            )
        });

        let steps = exposure.steps.iter().map(|step| format!("\n- {}\n  {}\n", step.what, step.remedy));
        behind
            .chain(["After a theft, people must change or assess the following:\n".to_owned()])
            .chain(steps)
            .collect()
    })
}

/// The base64 of the first certificate in a PEM text.
fn first_body(pem: &str) -> String {
    // The pieces are the text before the header, the header's label, and the body.
    pem.split("-----").nth(2).unwrap_or(pem).split_whitespace().collect()
}

/// Stores the city's CA certificates in the `scpctl` context in use, if there is one.
fn trust(app: &App, certificates: &str) -> Result<()> {
    let mut store = app.store()?;
    let Some((name, context)) = store.find(app.global.context.as_deref())? else { return Ok(()) };

    // Update the context only if it belongs to the city that responded. `--socket` and `SCP_CA` may have selected another city.
    let is_of_city =
        |known: &String| certificates.split_whitespace().collect::<String>().contains(&first_body(known));
    if context.ca.as_ref().is_some_and(|known| known != certificates && is_of_city(known)) {
        let name = name.to_owned();
        let mut context = context.clone();
        context.ca = Some(certificates.to_owned());
        store.update(&name, context)?;
    }

    Ok(())
}

/// Returns the CA certificates that the context trusts. For the root user on a server, first refreshes them
/// from the local `scpd`, which needs no verification.
pub async fn trusted(app: &App, name: Option<&str>) -> Result<Option<String>> {
    let store = app.store()?;
    let Some((_, context)) = store.find(name)? else { return Ok(None) };
    let socket = context.socket.as_ref().filter(|socket| socket.exists());
    let known = context.ca.clone();
    let Some(client) = socket.and_then(|socket| Client::unix(socket).ok()) else { return Ok(known) };

    let client =
        client.with_consistency(v1::Consistency::Stale).with_deadline(std::time::Duration::from_secs(2));
    let Some(live) = client.authority().await.ok().filter(|authority| authority.replaced_at.is_some()) else {
        return Ok(known);
    };

    trust(app, &live.certificates)?;
    Ok(Some(live.certificates))
}

/// Warns if a remote context still trusts a CA that the city has replaced.
pub async fn warn_if_outdated(app: &App, client: &Client, known: &str) {
    let Ok(v1::Authority { certificates, replaced_at: Some(at) }) = client.authority().await else { return };
    if first_body(&certificates) != first_body(known) {
        app.out.talk(format!(
            "warning: the city replaced its CA on {at}, and this context trusts the old one, which a thief may have.\n\
             Get the new one from an administrator (on a server: scpctl context show --ca > city.pem), then: scpctl login --ca city.pem"
        ));
    }
}
