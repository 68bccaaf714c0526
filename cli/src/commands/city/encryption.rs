//! `scpctl encryption`: the city's secret and its recovery code.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use scp_client::{
    client::Client,
    input::recovery_code::{RecoveryCode, key_text},
    local::LocalUnlock,
    v1,
};
use tokio::time::sleep;

use crate::{
    app::App,
    error::{CliError, Exit, Result},
    output::{fields, table},
    terminal, wait,
};

/// Number of hex digits of its public key that identify a recovery code.
const ID_DIGITS: usize = 8;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Number of quick polls. Distributing the city's secret takes a fraction of a second, and no event announces
/// it.
const QUICK_CHECKS: u32 = 10;
const KEEP_THE_CODE: &str = "Keep the recovery code on paper, away from the servers. It cannot be shown again, and if most servers \
                             are lost, encrypted data cannot be read without it.";

/// Encryption at rest, and the recovery code
///
/// New volumes, shares and databases are encrypted. The keys are protected by the city's secret, of which each server holds
/// one share. The servers unlock each other after a power cut. When too many of them are lost, only the recovery code helps.
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    /// What is protected, what is not, and which servers are unlocked
    #[command(visible_alias = "status")]
    Show,
    /// Create the recovery code of an upgraded city; new data is encrypted from then on
    Enable,
    /// Check that a recovery code is the city's; the code does not leave this machine
    CheckCode(Code),
    /// Replace a recovery code that is lost or disclosed; new data and new backups get new keys
    ReplaceCode {
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
    },
    /// Unlock the city with the recovery code, as root on one of its servers
    Unlock(Code),
    /// After a theft: remove the server, and replace the CA, the signing key and the city's secret
    ReplaceKeys(super::theft::ReplaceKeys),
    /// What a stolen system disk or a replaced code discloses, and what people must change
    Exposure,
}

#[derive(Debug, clap::Args)]
pub struct Code {
    /// The recovery code, from this file (- for stdin); asked for when absent
    #[arg(long, value_name = "FILE")]
    recovery_code_file: Option<PathBuf>,
}

pub fn read_code(file: Option<&Path>, app: &App) -> Result<RecoveryCode> {
    let text = match file {
        Some(file) => terminal::password("Recovery code", Some(file), app.out)?,
        None => terminal::secret("Recovery code", "--recovery-code-file FILE")?,
    };
    text.parse::<RecoveryCode>()
        .map_err(|why| CliError::usage(why).remedy("compare it with what you wrote down"))
}

fn code_id(key: &str) -> &str {
    key.get(..ID_DIGITS).unwrap_or(key)
}

/// An API response, together with the recovery code to print with it.
#[derive(serde::Serialize)]
pub struct WithCode<T> {
    #[serde(flatten)]
    pub answer: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery_code: Option<String>,
}

/// Activates a recovery code, and waits until it is in force. The caller must have shown the code already, so
/// that nothing is encrypted under a code that nobody has seen.
async fn put_in_force(
    app: &App,
    client: &Client,
    code: &RecoveryCode,
    replaces: Option<String>,
) -> Result<()> {
    let request = v1::RecoveryKeySet { recovery_key: key_text(code.public_key()), replaces };
    client.set_recovery_key(&request).await?;

    let is_in_force = async || -> std::result::Result<bool, scp_client::client::ClientError> {
        Ok(client.get_encryption().await?.recovery_key.as_ref() == Some(&request.recovery_key))
    };
    for _ in 0..QUICK_CHECKS {
        sleep(RETRY_INTERVAL).await;
        if is_in_force().await? {
            return Ok(());
        }
    }

    wait::until(app, "the recovery code", "scpctl encryption show", async || {
        if is_in_force().await? {
            return Ok(Ok(()));
        }
        Ok(Err("waiting for the servers to store their shares".to_owned()))
    })
    .await
}

/// Enables encryption in a city that this server has just created. If that fails, the server refuses new data.
pub async fn enable_here(app: &App, code: &RecoveryCode) {
    let enabled = async {
        let client = Client::unix(app.socket())?;
        put_in_force(app, &client, code, None).await
    };

    match enabled.await {
        Ok(()) => app.out.talk(KEEP_THE_CODE),
        Err(error) => app.out.talk(format!(
            "Encryption may not be enabled ({}). Keep the recovery code, and check: scpctl encryption show",
            error.what
        )),
    }
}

async fn set_code(app: &App, replaces: Option<String>) -> Result<()> {
    let code = RecoveryCode::generate();
    let key = key_text(code.public_key());
    let shown = serde_json::json!({ "recovery_code": code.reveal(), "recovery_key": key });
    app.out.data(&shown, |_| fields([("recovery code", code.reveal()), ("id", code_id(&key).to_owned())]))?;

    let set = put_in_force(app, app.client().await?, &code, replaces).await;
    let pending =
        "the code above is not in force yet, but may be at any moment. Keep it, and any earlier one";
    set.map_err(|error| error.because(pending))?;
    app.out.talk(KEEP_THE_CODE);
    app.out.talk(
        "Earlier backups do not open with it. Each backup target gets a new one immediately. See them: scpctl backup target list",
    );
    Ok(())
}

async fn enable(app: &App) -> Result<()> {
    let client = app.client().await?;
    let current = client.get_encryption().await?;
    if current.enabled {
        return Err(CliError::new(Exit::Refused, "already_enabled", "encryption is enabled already")
            .remedy("for a new recovery code: scpctl encryption replace-code"));
    }

    set_code(app, current.pending_recovery_key).await
}

/// Prints which data the previous recovery code can still decrypt, and how the backups continue.
async fn report_old_keys(app: &App) -> Result<()> {
    let client = app.client().await?;
    let steps = client.exposure().await?.steps;
    if !steps.iter().any(|step| step.code == "old_key_secrets") {
        return Ok(());
    }

    app.out.talk(
        "New objects and secrets get new keys. With an earlier copy of the state, the old code still opens:",
    );

    for step in steps.iter().filter(|step| step.code.starts_with("old_key_")) {
        app.out.talk(format!("- {}\n  {}", step.what, step.remedy));
    }

    for target in client.list_backup_targets().await?.items {
        let name = target.name;
        app.out.talk(match target.hold {
            Some(hold) => format!("warning: {hold}"),
            None => format!(
                "Backups to {name} continue with a new key, and the next run sends everything again. Store their new password: \
                 scpctl backup target password {name}"
            ),
        });
    }

    app.out.talk(
        "Keep the old code as long as the earlier backups: only it rebuilds the city as it was before now.",
    );
    Ok(())
}

async fn check_code(app: &App, code: &RecoveryCode) -> Result<()> {
    let current = app.client().await?.get_encryption().await?;
    let key = key_text(code.public_key());
    if current.recovery_key.as_ref() != Some(&key) {
        let what = format!("the recovery code {} is not the one in force", code_id(&key));
        return Err(CliError::new(Exit::Refused, "wrong_code", what).remedy(
            "if that one is lost, replace it while the city is unlocked: scpctl encryption replace-code",
        ));
    }

    app.out.talk(format!("This is the city's recovery code, {}.", code_id(&key)));
    Ok(())
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Show => app.out.data(&app.client().await?.get_encryption().await?, show),
        Command::Enable => enable(app).await,
        Command::ReplaceKeys(args) => super::theft::replace_keys(args, app).await,
        Command::Exposure => super::theft::exposure(app).await,
        Command::CheckCode(code) => {
            let code = read_code(code.recovery_code_file.as_deref(), app)?;
            check_code(app, &code).await
        }
        Command::ReplaceCode { yes } => {
            let current = app.client().await?.get_encryption().await?;
            if !current.enabled {
                return enable(app).await;
            }
            terminal::confirm("Replace the recovery code, and the passwords of the backup targets?", *yes)?;
            set_code(app, current.pending_recovery_key.or(current.recovery_key)).await?;
            report_old_keys(app).await.map_err(|error| {
                error.remedy("the new code is in force; see what remains to do: scpctl encryption exposure")
            })
        }
        Command::Unlock(code) => {
            let local = app.local()?;
            let recovery_code = read_code(code.recovery_code_file.as_deref(), app)?.reveal();
            local.unlock(&LocalUnlock { recovery_code }).await?;
            app.out.talk(
                "This server is unlocked, and the others follow. Volumes and databases start within five minutes.\n\
                 Remove or replace the lost servers, or it needs the code again after a restart: scpctl encryption show",
            );
            Ok(())
        }
    }
}

/// Formats the encryption state for `show` of a volume or database.
pub fn state(state: v1::EncryptionState) -> String {
    match state {
        v1::EncryptionState::Unencrypted => "no",
        v1::EncryptionState::Converting => "in progress",
        v1::EncryptionState::Encrypted => "yes",
    }
    .into()
}

fn counts(counts: v1::EncryptionCounts, command: &str) -> String {
    let v1::EncryptionCounts { encrypted, converting, unencrypted } = counts;
    let remedy = if unencrypted > 0 { format!(": {command}") } else { String::new() };
    format!("{encrypted} encrypted, {converting} in progress, {unencrypted} not encrypted{remedy}")
}

fn show(encryption: &v1::Encryption) -> String {
    let Some(key) = &encryption.recovery_key else {
        return match encryption.pending_recovery_key {
            Some(_) => {
                "Nothing is encrypted yet. Encryption starts when enough servers are up: scpctl node list\n"
            }
            None => "Nothing is encrypted, because the city has no recovery code: scpctl encryption enable\n",
        }
        .into();
    };

    let protection = match encryption.threshold {
        1 => "NOT protected against the loss of a system disk: with fewer than three servers, each has the whole secret.\n\
              Only added disks and a SAN's LUNs are useless by themselves."
            .to_owned(),
        needed => format!(
            "One server does not open encrypted data. The system disks of any {needed} servers give the keys.\n\
             One system disk does have the key of the city's CA, and what is never encrypted: scpctl encryption exposure"
        ),
    };

    let pending = encryption
        .pending_recovery_key
        .as_ref()
        .map(|key| format!("; {} replaces it when enough servers are up", code_id(key)));
    let mut rows = vec![
        ("recovery code", format!("{}{}", code_id(key), pending.unwrap_or_default())),
        ("dealings", encryption.generation.to_string()),
        ("volumes and shares", counts(encryption.volumes, "scpctl volume encrypt NAME")),
        ("databases", counts(encryption.databases, "scpctl db encrypt NAME")),
        ("never encrypted", "public images, ephemeral disks, logs of applications, the audit log".into()),
    ];

    if encryption.volumes_on_private_images > 0 {
        let count = encryption.volumes_on_private_images;
        let why = "began as a private image, snapshot or backup; only what was written since is encrypted";
        // The row follows that of the volumes, to which it refers.
        rows.insert(3, ("partly encrypted", format!("{count} of those volumes {why}")));
    }

    if encryption.shares_outside > 0 {
        rows.push((
            "removed servers",
            format!(
                "{} with a valid share, until enough servers are up and unlocked",
                encryption.shares_outside
            ),
        ));
    }

    let mut servers: Vec<&v1::EncryptionServer> = encryption.servers.iter().collect();
    servers.sort_by_key(|server| &server.node.name);

    let servers = servers.into_iter().map(|server| {
        let state = match server.unlocked {
            Some(true) => "unlocked",
            Some(false) => "LOCKED",
            None => "does not answer",
        };
        let given = if server.holds_share { "yes" } else { "no" };
        [server.node.name.clone(), server.share_fault.as_deref().unwrap_or(given).into(), state.into()]
    });
    format!("{protection}\n\n{}\n{}", fields(rows), table(["NODE", "SHARE", "STATE"], servers))
}
