//! `scpctl directory`: logins through LDAP and OpenID Connect.

use std::path::PathBuf;

use scp_client::v1;

use crate::{
    app::App,
    error::{CliError, Result},
    files,
    output::{fields, table},
    terminal,
};

const CA_FILE_BYTES_MAX: usize = 32 << 10;

/// Logins through Active Directory, LDAP or OpenID Connect
///
/// Examples:
///   scpctl directory add town --url ldaps://dc1.town.example --ca town.pem --account cloud@town.example
///   scpctl directory set town --map it=admin --map librarians=library:member
///   scpctl directory test town --user ana
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    /// Test and add a directory; its secret is asked for at the terminal
    #[command(visible_alias = "create")]
    Add(Settings),
    /// Change the given settings, or the roles of groups
    Set(Settings),
    /// All directories
    #[command(visible_alias = "ls")]
    List,
    /// The settings of a directory
    #[command(visible_aliases = ["get", "info"])]
    Show {
        /// The directory's name
        name: String,
    },
    /// Test a directory step by step
    Test {
        /// The directory's name
        name: String,
        /// LDAP: also look up this person's groups and roles
        #[arg(long)]
        user: Option<String>,
    },
    /// Remove a directory, and disable its users
    #[command(visible_aliases = ["rm", "delete"])]
    Remove {
        /// The directory's name
        name: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct Settings {
    /// The directory's name
    name: String,
    /// An ldaps:// or ldap:// (StartTLS) server, up to three times; or the https:// URL of an OpenID issuer
    #[arg(long)]
    url: Vec<String>,
    /// The CA of the server's certificate (PEM); the system's CAs when absent
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// The LDAP service account (a DN or NAME@DOMAIN), or the OpenID client id
    #[arg(long, visible_aliases = ["bind-dn", "client-id"])]
    account: Option<String>,
    /// The account's password or client secret from this file (- for stdin) instead of the terminal
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Give a group a role: it=admin, or in a project staff=library:member; may be repeated
    #[arg(long, value_name = "GROUP=ROLE", value_parser = group_role)]
    map: Vec<v1::GroupRole>,
    /// Remove all roles of a group; may be repeated
    #[arg(long, value_name = "GROUP")]
    unmap: Vec<String>,
    /// LDAP: the subtree of people; the whole directory when absent
    #[arg(long, value_name = "DN")]
    base: Option<String>,
    /// LDAP: the subtree of groups; the whole directory when absent
    #[arg(long, value_name = "DN")]
    group_base: Option<String>,
    /// LDAP: a filter that people must also match
    #[arg(long, value_name = "FILTER")]
    user_filter: Option<String>,
    /// OpenID: the console's URL, to which the provider returns browsers
    #[arg(long, value_name = "URL")]
    console_url: Option<String>,
    /// OpenID: the claim that lists groups; groups and roles when absent
    #[arg(long, value_name = "CLAIM")]
    groups_claim: Option<String>,
    /// OpenID: whether the provider enforces a second factor
    #[arg(long, value_name = "BOOL")]
    has_second_factor: Option<bool>,
    /// Store the settings without contacting the server
    #[arg(long)]
    skip_test: bool,
}

fn group_role(text: &str) -> std::result::Result<v1::GroupRole, &'static str> {
    let (group, role) = text.rsplit_once('=').ok_or("write GROUP=ROLE, or GROUP=PROJECT:ROLE")?;
    if group.to_lowercase().starts_with("cn=") {
        return Err("give the group's name instead of its DN");
    }
    let (project, role) =
        role.split_once(':').map_or((None, role), |(project, role)| (Some(project.to_owned()), role));
    Ok(v1::GroupRole { group: group.to_owned(), project, role: role.to_lowercase() })
}

fn request(settings: &Settings, app: &App) -> Result<v1::DirectorySettings> {
    let needs_secret = !settings.url.is_empty()
        || settings.ca.is_some()
        || settings.account.is_some()
        || settings.password_file.is_some();

    let secret = || {
        terminal::password(
            "Service account's password, or client secret",
            settings.password_file.as_deref(),
            app.out,
        )
    };

    Ok(v1::DirectorySettings {
        urls: settings.url.clone(),
        ca: settings.ca.as_deref().map(|path| files::certificates(path, CA_FILE_BYTES_MAX)).transpose()?,
        account: settings.account.clone(),
        secret: if needs_secret { Some(secret()?) } else { None },
        base: settings.base.clone(),
        group_base: settings.group_base.clone(),
        user_filter: settings.user_filter.clone(),
        groups_claim: settings.groups_claim.clone(),
        console_url: settings.console_url.clone(),
        has_second_factor: settings.has_second_factor,
        map: settings.map.clone(),
        unmap: settings.unmap.clone(),
        skip_test: settings.skip_test,
    })
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    let client = app.slow_client().await?;
    match command {
        Command::Add(settings) => {
            app.out.data(&client.add_login_directory(&settings.name, &request(settings, app)?).await?, show)
        }
        Command::Set(settings) => {
            let changed = client.change_login_directory(&settings.name, &request(settings, app)?).await?;
            app.out.data(&changed, show)
        }
        Command::Show { name } => app.out.data(&client.login_directory(name).await?, show),
        Command::List => app.out.data(&client.login_directories().await?.items, |all| {
            table(
                ["NAME", "URLS", "USERS"],
                all.iter().map(|directory| {
                    [directory.name.clone(), directory.urls.join(" "), directory.users.to_string()]
                }),
            )
        }),
        Command::Test { name, user } => {
            let test =
                client.test_login_directory(name, &v1::DirectoryTestRequest { user: user.clone() }).await?;
            app.out.data(&test, |test| fields(test.steps.iter().map(|step| ("ok", step.clone()))))?;
            let remedy = format!("see the settings: scpctl directory show {name}");
            test.failure.map_or(Ok(()), |failure| Err(CliError::failed(failure).remedy(remedy)))
        }
        Command::Remove { name, yes } => {
            let question = format!("Remove the directory {name}?");
            app.confirm_change(&question, *yes, async |client| client.remove_login_directory(name).await)
                .await?;
            app.out.talk(format!("The directory {name} is removed."));
            Ok(())
        }
    }
}

fn show(directory: &v1::LoginDirectory) -> String {
    let roles = directory.roles.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
    let rows = [
        ("name", directory.name.clone()),
        ("urls", directory.urls.join("\n")),
        ("ca", if directory.ca.is_empty() { "the system's" } else { "its own" }.into()),
        ("account", directory.account.clone()),
        ("base", directory.base.clone()),
        ("group base", directory.group_base.clone()),
        ("user filter", directory.user_filter.clone()),
        ("groups claim", directory.groups_claim.clone()),
        ("redirect uri", directory.redirect_uri.clone().unwrap_or_default()),
        ("second factor", if directory.has_second_factor { "at the provider" } else { "" }.into()),
        ("roles", if roles.is_empty() { "none; give some with --map".into() } else { roles }),
        ("users", directory.users.to_string()),
    ];

    fields(rows.into_iter().filter(|(_, value)| !value.is_empty()))
}
