//! `scpctl app settings` and `scpctl app runtime`: what holds for all applications of the city.

use std::path::{Path, PathBuf};

use scp_client::v1::{self, AppRuntime, AppRuntimeAdd, AppSettings, AppSettingsChange, CertificateFiles};
use scp_model::Name;
use scp_package::ROOTS;

use super::{
    super::certificate::{Files, PEM_BYTES_MAX},
    push,
};
use crate::{
    app::App,
    error::{CliError, Result},
    files,
    output::{fields, table},
    quantity,
};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Each application has a host name below it; --certificate and --key are for *.DOMAIN
    #[arg(long)]
    domain: Option<String>,
    #[command(flatten)]
    wildcard: Files,
    /// Remove that certificate, so that the city's CA signs again
    #[arg(long, conflicts_with = "certificate")]
    no_certificate: bool,
    /// The router's port for plain HTTP
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
    /// The router's port for HTTPS
    #[arg(long, value_name = "PORT")]
    https_port: Option<u16>,
    /// The router's floating IP: an address of an external network, auto or none
    #[arg(long)]
    address: Option<String>,
    /// The server that takes the mail of applications and alerts: smtp://HOST or smtps://USER:PASSWORD@HOST (- for stdin)
    #[arg(long, value_name = "URL")]
    mail_relay: Option<String>,
    /// The sender address of that mail
    #[arg(long, value_name = "ADDRESS")]
    mail_sender: Option<String>,
    /// The ACME server that issues certificates for routes
    #[arg(long, value_name = "URL")]
    acme_directory: Option<String>,
    /// The mail address of the ACME account
    #[arg(long, value_name = "ADDRESS")]
    acme_contact: Option<String>,
    /// PEM of the CA that signed a private ACME server's own certificate
    #[arg(long, value_name = "FILE")]
    acme_root: Option<String>,
    /// Where builds get dependencies from: pypi=URL, npm=URL or composer=URL
    #[arg(long, value_name = "MANAGER=URL", value_parser = quantity::assignment)]
    registry: Vec<(String, String)>,
}

#[derive(Debug, clap::Subcommand)]
pub enum RuntimeCommand {
    /// The runtimes, and the nodes that have them
    #[command(visible_alias = "ls")]
    List,
    /// Add a runtime, or replace it for later releases; php7.4 is built here with mmdebstrap, in some minutes
    Add {
        /// Its name, for example php7.4
        name: Name,
        /// Its root file system, instead of building it
        #[arg(long, value_name = "TAR.ZST")]
        file: Option<PathBuf>,
        /// The Debian mirror to build it from
        #[arg(long, value_name = "URL", conflicts_with = "file")]
        mirror: Option<String>,
        /// It gets no security updates, which the city then warns of [default: for php7.4]
        #[arg(long)]
        end_of_life: bool,
    },
    /// Build a runtime's root file system on this machine, for a city whose servers reach no mirror
    Build {
        /// Its name: php7.4
        name: Name,
        /// The file to write, for `app runtime add --file`
        #[arg(value_name = "TAR.ZST")]
        file: PathBuf,
        /// The Debian mirror to build it from
        #[arg(long, value_name = "URL")]
        mirror: Option<String>,
    },
    /// Remove a runtime that was added
    #[command(visible_aliases = ["delete", "rm"])]
    Remove {
        /// Its name
        name: String,
    },
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let read = |path: &str| files::text(Path::new(path), PEM_BYTES_MAX);
    let change = AppSettingsChange {
        domain: args.domain.clone(),
        wildcard: args.wildcard.read()?.or(args.no_certificate.then(CertificateFiles::default)),
        http_port: args.http_port,
        https_port: args.https_port,
        address: args.address.clone(),
        mail_relay: match args.mail_relay.as_deref() {
            Some("-") => Some(read("-")?.trim().into()),
            url => url.map(Into::into),
        },
        mail_sender: args.mail_sender.clone(),
        acme_directory: args.acme_directory.clone(),
        acme_contact: args.acme_contact.clone(),
        acme_root: match args.acme_root.as_deref() {
            None | Some("") => args.acme_root.clone(),
            Some(file) => Some(read(file)?),
        },
        registries: args.registry.iter().cloned().collect(),
        ..AppSettingsChange::default()
    };
    app.out.data(&changed(&change, app).await?, show)
}

async fn changed(change: &AppSettingsChange, app: &App) -> Result<AppSettings> {
    let client = app.client().await?;
    Ok(match *change == AppSettingsChange::default() {
        true => client.app_settings().await?,
        false => client.change_app_settings(change).await?,
    })
}

fn show(it: &AppSettings) -> String {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let wildcard = it.wildcard.as_ref().map(|it| format!("by {}, until {}", it.issuer, it.expires_at));
    let holder = it.address_on.as_ref().map(|node| format!(" (floating, on {})", node.name));
    let registries = it.registries.iter().map(|(manager, url)| format!("{manager}={url}"));
    let runtimes = it.runtimes.iter().filter(|it| !it.nodes.is_empty()).map(|it| it.name.as_str());
    fields([
        ("domain", it.domain.clone()),
        ("certificate", wildcard.unwrap_or_else(|| "by the city's CA".into())),
        ("router addresses", it.router_addresses.join(", ") + &text(&holder)),
        ("http port", it.http_port.to_string()),
        ("https port", it.https_port.to_string()),
        ("mail relay", text(&it.mail_relay)),
        ("mail sender", text(&it.mail_sender)),
        ("acme directory", text(&it.acme_directory)),
        ("acme contact", text(&it.acme_contact)),
        ("registries", registries.collect::<Vec<_>>().join("\n")),
        ("runtimes", runtimes.collect::<Vec<_>>().join(", ")),
    ])
}

pub async fn runtime(command: &RuntimeCommand, app: &App) -> Result<()> {
    let mut change = AppSettingsChange::default();
    match command {
        RuntimeCommand::List => {}
        RuntimeCommand::Add { name, file, mirror, end_of_life } => {
            let package = upload_root(name, file.as_deref(), mirror.clone(), app).await?.id;
            let end_of_life = *end_of_life || ROOTS.contains(&name.as_str());
            change.runtimes.insert(name.to_string(), AppRuntimeAdd { package, end_of_life });
        }
        RuntimeCommand::Build { name, file, mirror } => {
            build_root(name, mirror.clone(), file, app).await?;
            app.out.talk(format!(
                "Add it to a city with: scpctl app runtime add {name} --file {}",
                file.display()
            ));
            return Ok(());
        }
        RuntimeCommand::Remove { name } => change.remove_runtimes.push(name.clone()),
    }
    let row = |it: &AppRuntime| {
        let source = if it.added { "added" } else { "the servers' packages" };
        let mut nodes = it.nodes.clone();
        nodes.sort();
        let warning = if it.end_of_life { "end of life: no security updates" } else { "" };
        [
            it.name.clone(),
            it.version.clone().unwrap_or_default(),
            source.into(),
            nodes.join(", "),
            warning.into(),
        ]
    };
    let headers = ["NAME", "VERSION", "SOURCE", "NODES", "WARNING"];
    app.out.data(&changed(&change, app).await?.runtimes, |all| table(headers, all.iter().map(row)))
}

async fn upload_root(
    name: &Name,
    file: Option<&Path>,
    mirror: Option<String>,
    app: &App,
) -> Result<v1::Package> {
    let about = v1::PackageUpload { name: name.to_string(), project: app.project(), runtime: true };
    if let Some(file) = file {
        let mut start = [0; 4];
        let read =
            std::fs::File::open(file).and_then(|mut it| std::io::Read::read_exact(&mut it, &mut start));
        read.map_err(|error| CliError::file(file, &error))?;
        if u32::from_le_bytes(start) != zstd::zstd_safe::MAGICNUMBER {
            return Err(CliError::usage(format!("{} is not compressed with zstd", file.display()))
                .remedy("pack the root file system: tar --zstd -cf root.tar.zst -C DIRECTORY ."));
        }
        return push::upload(file, &about, app).await;
    }
    // Before minutes of work: the city must answer.
    app.client().await?.app_settings().await?;
    let file = push::temporary_file()?;
    build_root(name, mirror, file.path(), app).await?;
    push::upload(file.path(), &about, app).await
}

async fn build_root(name: &Name, mirror: Option<String>, file: &Path, app: &App) -> Result<()> {
    if !ROOTS.contains(&name.as_str()) {
        return Err(CliError::usage(format!("{name} cannot be built; only {} can", ROOTS.join(", ")))
            .remedy(format!(
                "give its root file system: scpctl app runtime add {name} --file root.tar.zst"
            )));
    }
    app.out.talk(format!("Building {name}, which takes some minutes."));
    let (file, name) = (file.to_owned(), name.to_string());
    let build = move || scp_package::make_root(&name, mirror.as_deref(), &file);
    let built = tokio::task::spawn_blocking(build).await.expect("building does not panic");
    built.map_err(|error| CliError::failed(error.to_string()))
}

pub async fn authority(is_for_browsers: bool, domains: &[String], app: &App) -> Result<()> {
    let client = app.client().await?;
    let pem = match is_for_browsers {
        true => client.browser_authority(domains).await?,
        false => {
            app.out
                .talk("This CA can vouch for any site. For browsers and PCs use: scpctl app ca --browsers");
            client.router_authority().await?
        }
    };
    app.out.data(&String::from_utf8_lossy(&pem).into_owned(), Clone::clone)
}
