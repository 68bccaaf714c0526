//! `scpctl init`: creates a city on this server.

mod rebuild;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use scp_client::{
    client::Client,
    input::{address, recovery_code::RecoveryCode},
    local::{LocalBeginAgain, LocalBegunAgain, LocalInit, LocalInitialised, LocalStatus, VAULT_BACKUP},
    v1,
};
use scp_model::CityId;

use crate::{
    app::App,
    commands::{
        backup::{self, address::TargetLogin},
        city::encryption::{self, WithCode},
        node::storage::first::FirstDisks,
        restore::city::Databases,
        status,
    },
    contexts::Context,
    daemon::{self, Daemon},
    error::{CliError, Exit, Result},
    local::Local,
    moment::moment,
    output::{fields, table},
    terminal,
};

/// Create a city on this server
///
/// Starts scpd if it is not running, makes the city with this server as its first node, remembers it as
/// the current context, and prints the command that further servers join with, and the recovery code for encrypted data.
///
/// Example:
///   scpctl init --city lisboa --country PT --zone rack-1
///   scpctl init --from-backup sftp://backup@nas/city        all servers are lost: restore everything
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The city's name
    #[arg(long, value_name = "NAME", required_unless_present = "from_backup")]
    city: Option<String>,
    /// Its country: two letters (ISO 3166-1)
    #[arg(long, value_name = "CC", required_unless_present = "from_backup")]
    country: Option<String>,
    /// Restore a city whose servers are all lost from a backup target, a partner city's export or a backup of the state
    #[arg(long, value_name = "URL|FOLDER|FILE", conflicts_with_all = ["city", "country", "admin_password_file"])]
    from_backup: Option<PathBuf>,
    /// Restore the last backups up to this time, such as "yesterday 14:00" [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = moment, requires = "from_backup")]
    to: Option<v1::Time>,
    /// The state of applications' databases [default: consistent]
    #[arg(long, value_name = "STATE", requires = "from_backup")]
    databases: Option<Databases>,
    /// After a break-in: ignore all that S3 or the partner city received after this time, even if it is backdated
    #[arg(long, value_name = "TIME", value_parser = moment, requires = "from_backup")]
    as_of: Option<v1::Time>,
    /// Test the recovery while the original city runs: the copy never writes to a backup target, and sends no alerts
    #[arg(long, requires = "from_backup")]
    rehearsal: bool,
    /// Declare the original city lost for good, so that backups to its targets continue; asked for on a terminal
    #[arg(long, requires = "from_backup", conflicts_with = "rehearsal")]
    original_is_lost: bool,
    /// If several cities have made backups in the target: the id of the one to restore; asked for on a terminal
    #[arg(long, value_name = "ID", requires = "from_backup")]
    line: Option<CityId>,
    #[command(flatten)]
    login: TargetLogin,
    /// The passphrase of the backup, from this file (- for stdin); asked for when absent
    #[arg(long, value_name = "FILE", requires = "from_backup")]
    passphrase_file: Option<PathBuf>,
    /// The city's recovery code, which opens the encryption keys in the backup, from this file (- for stdin)
    #[arg(long, value_name = "FILE", requires = "from_backup")]
    recovery_code_file: Option<PathBuf>,
    /// Restore without the encryption keys in the backup; the city gets a new recovery code
    #[arg(long, requires = "from_backup", conflicts_with = "recovery_code_file")]
    without_recovery_code: bool,
    #[command(flatten)]
    server: Server,
    /// The password of the user admin, from this file (- for stdin); generated and shown once when absent
    #[arg(long, value_name = "FILE")]
    admin_password_file: Option<PathBuf>,
}

impl Args {
    fn refuse_target_options(&self) -> Result<()> {
        if self.databases.is_some() {
            return Err(CliError::usage("--databases needs --from-backup with a backup target")
                .remedy("leave it out"));
        }

        let has_choice = self.to.or(self.as_of).is_some() || self.line.is_some();
        if !has_choice && !self.rehearsal && self.login == TargetLogin::default() {
            return Ok(());
        }
        Err(CliError::usage(
            "--as-of, --to, --line, --rehearsal and the login options need --from-backup with a backup target",
        )
        .remedy("leave them out; the password of a new city's administrator is --admin-password-file"))
    }
}

/// About this server; the same for `join`.
#[derive(Debug, clap::Args)]
pub struct Server {
    /// This server's name in the city; its hostname when absent
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// This server's failure domain: a rack, a room, a site
    #[arg(long, value_name = "NAME")]
    pub zone: Option<String>,
    /// This server's address, when scpd has to be started here
    #[arg(long, value_name = "ADDRESS", value_parser = own_address)]
    listen: Option<IpAddr>,
    /// Where scpd keeps its data, when it has to be started here
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The configuration of scpd, when it has to be started here
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Do not start scpd
    #[arg(long)]
    no_start: bool,
    #[command(flatten)]
    pub disks: FirstDisks,
}

impl Server {
    fn daemon(&self, app: &App) -> Result<Daemon> {
        // Make the paths absolute, because `scpd` has a different working directory.
        let absolute = |path: &Option<PathBuf>| {
            let path = path
                .as_deref()
                .map(|path| std::path::absolute(path).map_err(|error| CliError::file(path, &error)));
            path.transpose()
        };

        Ok(Daemon {
            socket: app.socket(),
            listen: self.listen,
            data_dir: absolute(&self.data_dir)?,
            config: absolute(&self.config)?,
            no_start: self.no_start,
        })
    }

    /// Returns a client for this server's `scpd`, which must run with the given options and must not be in a city yet.
    async fn local_client(&self, app: &App) -> Result<Local> {
        let (local, status) = self.running(app).await?;
        not_in_a_city(&status)?;
        self.confirm_address(app, &status)?;
        Ok(local)
    }

    pub async fn running(&self, app: &App) -> Result<(Local, LocalStatus)> {
        let local = self.daemon(app)?.ensure(app.out).await?;
        let status = local.status().await?;
        Ok((local, status))
    }

    /// Checks that `scpd` runs with the given command-line options, and prints the server's address.
    pub fn confirm_address(&self, app: &App, status: &LocalStatus) -> Result<()> {
        self.daemon(app)?.is_followed_by(status)?;
        daemon::say_address(app.out, status);
        Ok(())
    }
}

/// Parses the server's own address. A name is not accepted, because each other server would resolve it
/// separately.
fn own_address(text: &str) -> std::result::Result<IpAddr, &'static str> {
    let parsed = address::read(text);
    let text = parsed.server.trim_matches(['[', ']']);
    match text.parse::<IpAddr>() {
        Ok(address) if parsed.port.is_none() => Ok(address),
        _ => Err(
            "this server's own IP address is needed, without a port, for example 10.0.0.1 (ip address shows it)",
        ),
    }
}

/// Timeout for getting a token after `init`. It is short, because HTTPS is already up by then, and the token
/// is only a convenience.
const LOGIN_DEADLINE: Duration = Duration::from_secs(5);

pub async fn run(args: &Args, app: &App) -> Result<()> {
    if let Some(backup) = &args.from_backup {
        return match rebuild::Source::of(backup)? {
            Some(source) => rebuild::run(source, args, app).await,
            None => begin_again(backup, args, app).await,
        };
    }

    args.refuse_target_options()?;
    let given = args.admin_password_file.as_deref();
    let admin_password =
        given.map(|file| terminal::password("Password of admin", Some(file), app.out)).transpose()?;
    let local = args.server.local_client(app).await?;
    let disks = args.server.disks.confirm(&local).await?;

    let order = LocalInit {
        city: args.city.clone().unwrap_or_default(),
        country: args.country.as_deref().unwrap_or_default().to_uppercase(),
        node_name: args.server.node_name.clone(),
        zone: args.server.zone.clone(),
        admin_password: admin_password.clone(),
    };

    let spinner = app.spinner(format!("{} begins", order.city));
    let created = local.init(&order).await;
    spinner.finish_and_clear();
    let created = created?;

    // Print before anything else can fail: the password and the token are never shown again.
    let code = RecoveryCode::generate();
    app.out.data(&WithCode { answer: &created, recovery_code: Some(code.reveal()) }, |shown| {
        show(&created, shown.recovery_code.as_deref())
    })?;
    remember(app, &created, admin_password.or(created.admin_password.clone())).await;

    if created.admin_password.is_some() {
        app.out.talk(format!("The password of {} is shown this once.", created.admin_user));
    }
    encryption::enable_here(app, &code).await;

    if let Err(warning) = Client::unix(app.socket())?.configure_new_city(&order.country).await {
        app.out.talk(warning);
    }
    app.out.talk("The join command is for the next server, as root; for further ones: scpctl token create");
    disks.add(app, &created.node_name).await?;
    status::say(app).await;
    Ok(())
}

async fn begin_again(file: &Path, args: &Args, app: &App) -> Result<()> {
    args.refuse_target_options()?;
    let local = args.server.local_client(app).await?;
    let disks = args.server.disks.confirm(&local).await?;
    let (backup, passphrase) = backup::read(file, args.passphrase_file.as_deref(), app)?;
    let node_name = args.server.node_name.clone();
    let zone = args.server.zone.clone();

    let given =
        args.recovery_code_file.as_deref().map(|file| encryption::read_code(Some(file), app)).transpose()?;
    let recovery_code = given.as_ref().map(RecoveryCode::reveal);
    let discard_keys = args.without_recovery_code;
    let order = LocalBeginAgain { passphrase, node_name, zone, recovery_code, discard_keys };
    let spinner = app.spinner("The city is restored");
    let begun = local.begin_again(&order, &backup).await;
    spinner.finish_and_clear();

    let begun = begun?;
    let shown_code = if given.is_none() { Some(RecoveryCode::generate()) } else { None };
    let shown = WithCode { answer: &begun, recovery_code: shown_code.as_ref().map(RecoveryCode::reveal) };
    app.out.data(&shown, |shown| show(&begun.city, shown.recovery_code.as_deref()))?;

    let LocalBegunAgain { city, backup_of, lost } = &begun;
    remember(app, city, None).await;

    // Enable encryption with the recovery code. If the user supplied the code, the restored city is already
    // encrypted, unless the backup was made before encryption was enabled.
    if let Some(code) = given.or(shown_code) {
        encryption::enable_here(app, &code).await;
    }
    app.out.talk(format!(
        "{} is restored to its state at {backup_of}. Users log in with their passwords, once they trust its new CA: \
         scpctl context show --ca",
        city.city
    ));

    if !lost.is_empty() {
        let rows = lost.iter().map(|lost| [lost.kind.clone(), lost.name.clone(), lost.project.clone()]);
        let remedy = if backup.starts_with(VAULT_BACKUP.as_bytes()) {
            "Sign a new treaty with the partner city, and restore their data: scpctl backup vault restore CITY --wait"
        } else {
            "See their backups: scpctl backup list. To restore all of them from a backup target: scpctl restore city"
        };

        app.out.talk(format!(
            "What was on its old servers is lost. The city knows that there were:\n{}{remedy}",
            table(["LOST", "NAME", "PROJECT"], rows)
        ));
    }

    rebuild::offer_takeover(args, app).await;
    app.out.talk("The join command is for the next server, as root; for further ones: scpctl token create");
    disks.add(app, &city.node_name).await?;
    rebuild::warn_of_takeover(app).await;
    Ok(())
}

pub fn join_command(created: &LocalInitialised) -> String {
    format!("scpctl join {} {}", created.join_address, created.join_token)
}

/// Fails if the server is already in a city, since it can be in only one.
pub fn not_in_a_city(status: &LocalStatus) -> Result<()> {
    let Some(city) = &status.city else { return Ok(()) };
    let name = status.node_name.as_ref().unwrap_or(&status.node);
    Err(CliError::new(
        Exit::Refused,
        "already_in_a_city",
        format!("this server is in the city {city} already, as {name}"),
    )
    .remedy("see how it is: scpctl status; to take it out: scpctl leave"))
}

/// Saves a context for the root user on this server, with the local socket and an access token for commands that use `--node`.
async fn remember(app: &App, created: &LocalInitialised, password: Option<String>) {
    let mut context = Context {
        nodes: vec![created.api_address.clone()],
        socket: Some(app.socket()),
        user: Some(created.admin_user.clone()),
        project: Some("default".into()),
        ca: Some(created.ca_certificate.clone()),
        ..Context::default()
    };

    if let Some(password) = password {
        let request = v1::TokenRequest { user: created.admin_user.clone(), password, lifetime_s: None };
        let login = async {
            let client = Client::https([created.api_address.clone()], &created.ca_certificate)?;
            client.with_deadline(LOGIN_DEADLINE).login(&request).await
        };

        match login.await {
            Ok(token) => {
                context.token = Some(token.token);
                context.token_expires_at = Some(token.expires_at.to_string());
            }
            // Only warn: the socket works without a token, and only `--node` needs one.
            Err(error) => app.out.talk(format!("No token for --node yet ({error}); later: scpctl login")),
        }
    }

    app.remember(&created.city, context);
}

fn show(created: &LocalInitialised, recovery_code: Option<&str>) -> String {
    let mut rows = vec![
        ("city", created.city.clone()),
        ("node", format!("{} ({})", created.node_name, created.node)),
        ("console", format!("https://{}/", created.api_address)),
        ("user", created.admin_user.clone()),
    ];

    if let Some(password) = &created.admin_password {
        rows.push(("password", password.clone()));
    }
    if let Some(code) = recovery_code {
        rows.push(("recovery code", code.to_owned()));
    }
    rows.push(("join", join_command(created)));
    fields(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_listens_on_an_address_of_its_own() {
        for (text, expected) in [("10.0.0.1", "10.0.0.1"), ("[2001:db8::1]", "2001:db8::1")] {
            assert_eq!(own_address(text).map(|it| it.to_string()), Ok(expected.to_owned()));
        }
        for bad in ["n1.city.example", "10.0.0.1:7600", ""] {
            assert!(own_address(bad).unwrap_err().contains("10.0.0.1"), "{bad}");
        }
    }
}
