//! `scpctl openstack`: the configuration with which OpenStack's clients reach the city.

use std::{
    fs::{self, File, Permissions},
    os::{fd::AsFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use scp_client::{
    client::{ClientError, collect},
    v1,
};
use serde::Serialize;

use super::user::ProjectRole;
use crate::{
    app::{App, address},
    contexts,
    error::{CliError, Result},
    output::{quoted, table},
    quantity,
};

/// How long to wait for a new server to get its TLS certificate. The server requests one every five seconds.
const CERTIFICATE_WAIT_S: u32 = 30;

/// Use the city with OpenStack's clients: openstack, Terraform, Ansible
///
/// Examples:
///   scpctl openstack config > clouds.yaml
///   scpctl openstack config --project library --role reader --expires 90d --openrc > openrc.sh
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    /// Print a clouds.yaml with a new API token for one project, and save the city's CA certificate
    Config(Config),
    /// List the services, roles, groups and other objects that administrators have registered in Keystone
    Directory,
}

#[derive(Debug, clap::Args)]
pub struct Config {
    /// Print a shell script that sets the OS_ variables instead
    #[arg(long)]
    openrc: bool,
    /// The API token's name; openstack and a random suffix when absent
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Restrict the token to the permissions of this role
    #[arg(long, value_enum)]
    role: Option<ProjectRole>,
    /// The token's owner; you when absent, or admin for root on a server
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// The token's lifetime, for example 90d; until it is revoked when absent
    #[arg(long, value_name = "TIME", value_parser = quantity::seconds)]
    expires: Option<u64>,
    /// Where to save the CA certificate; CITY-ca.pem beside scpctl's configuration when absent
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

#[derive(Serialize)]
struct Cloud {
    name: String,
    auth_url: String,
    application_credential_id: String,
    application_credential_secret: String,
    cacert: String,
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Config(config) => configure(config, app).await,
        Command::Directory => app.out.data(&app.client().await?.directory().await?, |directory| {
            let rows = directory
                .entries
                .iter()
                .map(|entry| [entry.kind.clone(), entry.summary.clone(), entry.id.clone()]);
            table(["KIND", "SUMMARY", "ID"], rows)
        }),
    }
}

/// Fetches the CA certificate, waiting if necessary: in a city's first seconds, its servers have no
/// certificate that OpenStack's clients could verify.
async fn fetch_authority(app: &App) -> Result<Vec<u8>> {
    let client = app.client().await?;
    for _ in 0..CERTIFICATE_WAIT_S {
        match client.router_authority().await {
            Err(ClientError::Problem(problem)) if problem.status == 404 => {}
            other => return Ok(other?.into()),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    Ok(client.router_authority().await?.into())
}

async fn configure(config: &Config, app: &App) -> Result<()> {
    let client = app.client().await?;
    let city = client.status().await?.city;
    let node = choose_node(app).await?;
    let project = choose_project(app).await?;
    let ca_file = match &config.ca_file {
        Some(file) => file.clone(),
        None => contexts::path()?.with_file_name(format!("{city}-ca.pem")),
    };
    let certificate = fetch_authority(app).await?;
    let cacert = save(&ca_file, &certificate)?;

    let is_root = client.whoami().await?.user.is_none();
    let default_user = if is_root { Some("admin".to_owned()) } else { None };
    let (suffix, ..) = uuid::Uuid::new_v4().as_fields();
    let request = v1::ApiTokenCreate {
        name: config.name.clone().unwrap_or_else(|| format!("openstack-{suffix:08x}")),
        user: config.user.clone().or(default_user),
        project: Some(project.clone()),
        role: config.role.map(Into::into),
        lifetime_s: config.expires,
        ..Default::default()
    };

    let token = client.create_api_token(&request).await?;
    let cloud = Cloud {
        name: city,
        auth_url: format!("https://{node}/identity/v3"),
        application_credential_id: token.id.replace('-', ""),
        application_credential_secret: token.token,
        cacert,
    };

    protect_stdout();
    app.out.data(&cloud, if config.openrc { openrc } else { clouds_yaml })?;

    if !config.openrc {
        app.out.talk(format!("Select this cloud in the clients: export OS_CLOUD={}", cloud.name));
    }
    app.out
        .talk(format!("It has a new API token for {project}. To end it: scpctl token revoke {}", token.name));
    Ok(())
}

/// The address of a node: from `--node`, or else from the saved context, or else the first node that the city lists.
async fn choose_node(app: &App) -> Result<String> {
    let store = app.store()?;
    let of_context =
        store.find(app.global.context.as_deref())?.and_then(|(_, stored)| stored.nodes.first().cloned());
    if let Some(node) = app.global.node.as_deref().map(address).or(of_context) {
        return Ok(node);
    }

    let nodes = app.client().await?.list_nodes(v1::ListQuery::default()).await?.items;
    let first = nodes.into_iter().next().map(|node| node.api_address);
    first.ok_or_else(|| CliError::usage("the city lists no node").remedy("name one: --node ADDRESS"))
}

/// The selected project, or else the only one, or else `default`.
async fn choose_project(app: &App) -> Result<String> {
    if let Some(project) = app.project() {
        return Ok(project);
    }

    let client = app.client().await?;
    let projects = collect(v1::ListQuery::default(), |query| client.list_projects(query)).await?;
    let chosen = projects.iter().find(|project| projects.len() == 1 || project.name == "default");
    chosen.map(|project| project.name.clone()).ok_or_else(|| {
        CliError::usage("an OpenStack configuration is for one project, and none is selected")
            .remedy("add --project NAME; list the projects: scpctl project list")
    })
}

/// Writes the CA certificate to a file, and returns the file's absolute path.
fn save(path: &Path, certificate: &[u8]) -> Result<String> {
    let write = || {
        let path = std::path::absolute(path)?;
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        fs::write(&path, certificate).map(|()| path.display().to_string())
    };
    write().map_err(|error| CliError::file(path, &error))
}

/// If standard output is redirected to a file, makes that file readable only by its owner. The output
/// contains a secret, and the usual umask lets other users read it.
fn protect_stdout() {
    let Ok(file) = std::io::stdout().as_fd().try_clone_to_owned().map(File::from) else { return };
    if file.metadata().is_ok_and(|metadata| metadata.is_file()) {
        // Ignore a failure, because some file systems have no permission modes.
        let _ = file.set_permissions(Permissions::from_mode(0o600));
    }
}

fn clouds_yaml(cloud: &Cloud) -> String {
    // Quote as JSON, because a JSON string is also a valid YAML string.
    let text = |text: &str| serde_json::Value::from(text).to_string();
    let lines = [
        "clouds:".to_owned(),
        format!("  {}:", text(&cloud.name)),
        "    auth_type: v3applicationcredential".to_owned(),
        "    auth:".to_owned(),
        format!("      auth_url: {}", text(&cloud.auth_url)),
        format!("      application_credential_id: {}", text(&cloud.application_credential_id)),
        format!("      application_credential_secret: {}", text(&cloud.application_credential_secret)),
        "    region_name: RegionOne".to_owned(),
        "    identity_api_version: \"3\"".to_owned(),
        format!("    cacert: {}", text(&cloud.cacert)),
    ];

    lines.join("\n") + "\n"
}

fn openrc(cloud: &Cloud) -> String {
    let variables = [
        ("AUTH_TYPE", "v3applicationcredential"),
        ("AUTH_URL", &cloud.auth_url),
        ("APPLICATION_CREDENTIAL_ID", &cloud.application_credential_id),
        ("APPLICATION_CREDENTIAL_SECRET", &cloud.application_credential_secret),
        ("REGION_NAME", "RegionOne"),
        ("IDENTITY_API_VERSION", "3"),
        ("CACERT", &cloud.cacert),
    ];
    variables.map(|(name, value)| format!("export OS_{name}={}\n", quoted(value))).concat()
}
