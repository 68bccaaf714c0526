//! `scpctl login` gets a token and saves the city as a context; `scpctl logout` ends that token.

use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use scp_client::{
    client::{Client, collect},
    v1,
};
use sha2::{Digest, Sha256};

use crate::{
    app::{App, address},
    contexts::Context,
    error::{CliError, Exit, Result},
    files,
    output::fields,
    quantity, terminal,
};

/// Get a token and remember the city
///
/// The password is asked for at the terminal, or read from a file or pipe; it is never an argument and
/// never kept. The token is kept in the context.
///
/// Examples:
///   scpctl login --node 10.0.0.1 --ca city.pem --user ana      the first time
///   scpctl login                                               when the token has expired
///
/// The city's certificate: on a server of the city, as root, scpctl context show --ca
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The user; that of the context when absent
    #[arg(long, short)]
    user: Option<String>,
    /// The city's CA certificate (PEM; - for stdin); that of the context when absent
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// The password from this file (- for stdin) instead of the terminal
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The current code from your authenticator, or a recovery code, if you have TOTP; asked for at the terminal when absent
    #[arg(long)]
    code: Option<String>,
    /// The token's lifetime, for example 8h; 12h when absent, at most 90d
    #[arg(long, value_name = "TIME", value_parser = quantity::seconds)]
    lifetime: Option<u64>,
    /// Approve the login in the console instead of typing a password; OpenID users need this
    #[arg(long, visible_alias = "sso", conflicts_with_all = ["user", "password_file", "code", "lifetime"])]
    browser: bool,
}

/// Maximum size of a CA file. A chain of certificates is far smaller.
const CA_FILE_BYTES_MAX: usize = 256 << 10;

/// The result of a login, without the token itself.
#[derive(serde::Serialize)]
struct LoggedIn {
    context: String,
    city: String,
    user: String,
    expires_at: v1::Time,
    nodes: Vec<String>,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let mut store = app.store()?;
    let wanted = app.global.context.as_deref().or(store.contexts.current.as_deref()).map(str::to_owned);
    let known = wanted.as_ref().and_then(|name| store.contexts.contexts.get(name)).cloned();

    // With both `--node` and `--ca` but no `--context`, the user is logging in to another city, so do not
    // reuse the current context.
    let is_other_city = app.global.context.is_none() && app.global.node.is_some() && args.ca.is_some();
    let mut context = if is_other_city { Context::default() } else { known.unwrap_or_default() };
    if let Some(path) = &args.ca {
        context.ca = Some(authority(path)?);
    }

    if let Some(node) = &app.global.node {
        let node = address(node);
        context.nodes.retain(|known| *known != node);
        context.nodes.insert(0, node);
    }

    let client = client(&context, wanted.as_deref())?.with_deadline(app.deadline());
    let (user, token) = if args.browser {
        through_console(&client, &context).await?
    } else {
        with_password(args, app, &client, &context).await?
    };

    let client = client.with_token(&token.token);
    let status = client.status().await;
    if status.as_ref().is_err_and(|error| error.code() == "second_factor_required") {
        app.out.talk("This city requires a second factor. Enable one: scpctl user totp secret; then: scpctl user totp enable");
    }

    // Skip these requests without a quorum, because each would wait in vain.
    if !status.as_ref().is_err_and(|error| error.code() == "no_quorum") {
        learn_nodes(&client, &mut context).await;
        let ca = context.ca.as_deref().unwrap_or_default();
        crate::commands::city::theft::warn_if_outdated(app, &client, ca).await;
    }

    let city = match status {
        Ok(status) => status.city,
        Err(_) => "city".to_owned(),
    };
    let name = match app.global.context.clone() {
        Some(name) => name,
        None if is_other_city => city.clone(),
        None => wanted.unwrap_or_else(|| city.clone()),
    };

    // Remove the local socket from the context, so that later commands run as the logged-in user instead of
    // the server's root user.
    context.socket = None;
    context.user = Some(user.clone());
    context.token = Some(token.token);
    context.token_expires_at = Some(token.expires_at.to_string());
    context.project = app.global.project.clone().or(context.project);

    let nodes = context.nodes.clone();
    store.put(&name, context)?;

    let done = LoggedIn { context: name, city, user, expires_at: token.expires_at, nodes };
    app.out.data(&done, |done| {
        fields([
            ("context", done.context.clone()),
            ("city", done.city.clone()),
            ("user", done.user.clone()),
            ("until", done.expires_at.to_string()),
            ("nodes", done.nodes.join("\n")),
        ])
    })
}

async fn with_password(
    args: &Args,
    app: &App,
    client: &Client,
    context: &Context,
) -> Result<(String, v1::Token)> {
    let user =
        args.user.clone().or(context.user.clone()).ok_or_else(|| {
            CliError::usage("who logs in?").remedy("name the user: scpctl login --user NAME")
        })?;

    let password =
        terminal::password(&format!("Password of {user}"), args.password_file.as_deref(), app.out)?;
    let code = args.code.clone();
    let lifetime_s = args.lifetime;
    let token =
        log_in(client, v1::TokenRequestWithCode { user: user.clone(), password, code, lifetime_s }).await?;
    Ok((user, token))
}

async fn through_console(client: &Client, context: &Context) -> Result<(String, v1::Token)> {
    let verifier = HEXLOWER.encode(&rand::random::<[u8; 32]>());
    let console = client.login_methods().await?.providers.into_values().next();
    let console = console.or_else(|| Some(format!("https://{}", context.nodes.first()?))).unwrap_or_default();
    let challenge = HEXLOWER.encode(&Sha256::digest(&verifier));
    eprint!(
        "Open this page, and approve the login:\n\n  {console}/#/approve-login/{challenge}\n\nThen paste its code: "
    );

    let mut code = String::new();
    std::io::stdin().read_line(&mut code).map_err(|error| CliError::failed(error.to_string()))?;

    let token = client.exchange_login(&v1::LoginExchange { code, verifier }).await;
    let token = token.map_err(|error| {
        CliError::from(error).remedy("start again, and paste the whole code: scpctl login --browser")
    })?;
    Ok((client.clone().with_token(&token.token).whoami().await?.name, token))
}

/// Logs out. The token stays in the context until the city has revoked it, so that a failed logout can be
/// repeated.
pub async fn log_out(app: &App) -> Result<()> {
    let mut store = app.store()?;
    let selected = store.find(app.global.context.as_deref())?;
    let (name, mut context) =
        selected.map(|(name, stored)| (name.to_owned(), stored.clone())).unwrap_or_default();

    if crate::app::of_environment("SCP_TOKEN").is_some() {
        app.out.note(
            "warning: the token in SCP_TOKEN stays valid. To revoke it, find its name: scpctl token list",
        );
    }

    let Some(token) = context.token.take() else {
        app.out.talk("There is no saved login.");
        return Ok(());
    };

    let client = client(&context, Some(&name))?.with_deadline(app.deadline()).with_token(&token);
    // A token that the city refuses has ended already.
    if let Err(error) = client.logout().await
        && error.code() != "token_refused"
    {
        return Err(CliError::from(error)
            .because("the token is still saved here, and may still be valid")
            .remedy(format!("when the city answers, repeat: scpctl logout --context {name}")));
    }

    context.token_expires_at = None;
    store.update(&name, context)?;
    app.out.talk(format!("Logged out of {name}."));
    Ok(())
}

async fn log_in(client: &Client, mut request: v1::TokenRequestWithCode) -> Result<v1::Token> {
    let mut answer = client.login_with_code(&request).await;
    if answer.as_ref().is_err_and(|error| error.code() == "totp_required") {
        request.code = Some(super::totp::typed_code()?);
        answer = client.login_with_code(&request).await;
    }

    answer.map_err(|error| match error.code() {
        "totp_refused" | "forbidden" => error.into(),
        _ => refused(error.into(), &request.user),
    })
}

/// Reads a CA certificate. The argument is either a file's path or the certificate itself.
pub fn authority(path: &Path) -> Result<String> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";

    let given = path.to_string_lossy();
    let text = if given.contains(BEGIN) { given.into_owned() } else { files::text(path, CA_FILE_BYTES_MAX)? };
    if text.contains(BEGIN) {
        return Ok(text);
    }

    Err(CliError::usage(format!("{} holds no certificate (PEM)", files::shown(path)))
        .remedy("get it on a server of the city, as root: scpctl context show --ca > city.pem"))
}

fn client(context: &Context, wanted: Option<&str>) -> Result<Client> {
    if context.nodes.is_empty() {
        return Err(CliError::usage("which city? No node's address is known")
            .remedy("name one of its nodes: scpctl login --node ADDRESS --ca FILE --user NAME"));
    }

    let Some(ca) = &context.ca else {
        return Err(CliError::new(
            Exit::Usage,
            "no_authority",
            "the city's certificate authority is not known here",
        )
        .because(format!("the context {} does not have it", wanted.unwrap_or("(none)")))
        .remedy(
            "on a server of the city, as root: scpctl context show --ca > city.pem; then here: --ca city.pem",
        ));
    };

    Ok(Client::https(context.nodes.iter().cloned(), ca)?)
}

fn refused(mut error: CliError, user: &str) -> CliError {
    if error.exit == Exit::Denied {
        error.remedy =
            Some(format!("try again; an administrator can set a new password: scpctl user password {user}"));
    }
    error
}

/// Stores the addresses of further nodes, to contact when the first is down. Users who may not see nodes keep
/// their current list.
async fn learn_nodes(client: &Client, context: &mut Context) {
    if let Ok(nodes) = collect(v1::ListQuery::default(), |query| client.list_nodes(query)).await {
        for node in nodes {
            if !context.nodes.contains(&node.api_address) {
                context.nodes.push(node.api_address);
            }
        }
    }
}
