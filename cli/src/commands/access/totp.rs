//! `scpctl user totp`: a second factor for logins.

use std::path::PathBuf;

use scp_client::v1;

use crate::{
    app::App,
    error::{CliError, Result},
    output::fields,
    terminal,
};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Print a new secret for your authenticator; nothing changes yet
    Secret,
    /// Require a code at your logins; asks for your password, the secret and a code, and prints recovery codes
    Enable {
        /// The secret from this file (- for stdin) instead of the terminal
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
        /// Your password from this file (- for stdin) instead of the terminal
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// The authenticator's current code, instead of typing it at the terminal
        #[arg(long)]
        code: Option<String>,
    },
    /// Stop requiring a code: for yourself, or as an administrator for anybody
    #[command(visible_alias = "reset")]
    Disable {
        /// The user; you when absent
        #[arg(value_name = "USER")]
        name: Option<String>,
    },
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    let client = app.client().await?;
    match command {
        Command::Secret => {
            let offer = client.offer_totp(&own_name(app).await?).await?;
            app.out.data(&offer, |offer| {
                fields([("secret", offer.secret.clone()), ("uri", offer.uri.clone())])
            })?;
            app.out.talk("Enter the secret in your authenticator, then run: scpctl user totp enable");
        }
        Command::Enable { secret_file, password_file, code } => {
            let user = own_name(app).await?;
            let password =
                terminal::password(&format!("Password of {user}"), password_file.as_deref(), app.out)?;
            let secret = match secret_file {
                Some(file) => terminal::password("Secret", Some(file), app.out)?,
                None => terminal::secret("Secret", "--secret-file FILE")?,
            };
            let code = match code {
                Some(code) => code.clone(),
                None => typed_code()?,
            };

            let request = v1::TotpEnable { password, secret, code };
            let codes = client.enable_totp(&user, &request).await?.recovery_codes;
            app.out.talk(format!("Logins of {user} need a code from now on."));
            if !codes.is_empty() {
                app.out.data(&serde_json::json!({ "recovery_codes": codes }), |_| codes.join("\n") + "\n")?;
                app.out.talk("Keep these recovery codes on paper. Each replaces the authenticator once, and none is shown again.");
            }
        }
        Command::Disable { name } => {
            let user = match name {
                Some(name) => name.clone(),
                None => own_name(app).await?,
            };
            let user = client.disable_totp(&user).await?;
            app.out.talk(format!("Logins of {} need only the password from now on.", user.name));
        }
    }

    Ok(())
}

pub fn typed_code() -> Result<String> {
    terminal::secret("Code from your authenticator", "--code CODE")
}

async fn own_name(app: &App) -> Result<String> {
    let me = app.client().await?.whoami().await?;
    if me.user.is_none() {
        return Err(CliError::usage("root on a server has no login, and so no second factor")
            .remedy("log in as the user (scpctl login), or reset a user's: scpctl user totp disable USER"));
    }
    Ok(me.name)
}
