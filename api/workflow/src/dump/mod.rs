//! Imports and exports dumps with the engines' own client programs.

mod definition;
mod exact;
mod export;
mod grants;
mod load;
mod programs;
mod record;
mod region;
mod roles;
mod send;

use std::time::Duration;

use scp_client::{
    client::collect,
    v1::{App, Database, DatabaseChange, DatabaseUser, ListQuery, Resource, ServiceState},
};
use scp_formats::{
    dump::Engine,
    push::{is_default_user, new_password},
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use utoipa::ToSchema;

pub(crate) use self::{export::write, programs::is_lost_connection};
pub use self::{
    load::{Load, Purpose, what_remains},
    programs::{Login, Target},
    region::DumpRegion,
    roles::DefaultOwner,
};
use crate::{
    Error, Host, Result,
    job::{Job, Outcome},
};

/// Interval at which a job's database is probed. One statement can legitimately be silent for hours, so a job
/// fails only if the database stops answering other clients.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);

/// A dump to import.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Dump {
    /// The id from `PUT /v1/files`.
    pub file: String,
    /// The file's name in messages; `-` is standard input.
    pub name: String,
    /// The database to take from a dump that has several.
    pub only: Option<String>,
    /// Accept a dump without its usual last lines.
    pub edited: bool,
    /// Drop all tables and other objects of the logical database before the import.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replace_data: bool,
}

/// A managed database, and how to log in to it.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DatabaseLogin {
    /// The database's id or name.
    pub name: String,
    pub project: Option<String>,
    /// The logical database to use. Default: the first, and in an export all that have contents.
    pub database: Option<String>,
    /// The user to log in as. Default: the first user.
    pub user: Option<String>,
    /// Without a user and a password, an operation logs in as a temporary user.
    pub password: Option<String>,
}

#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DumpImport {
    pub into: DatabaseLogin,
    pub dump: Dump,
}

/// The result's `file` is for `GET /v1/files`.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DumpExport {
    pub from: DatabaseLogin,
    /// The file to write if `scpctl` is the host.
    #[serde(skip)]
    pub path: String,
}

impl DatabaseLogin {
    pub fn of(database: &Resource<Database>, schema: &str, user: &DatabaseUser) -> Self {
        let DatabaseUser { name, password } = user.clone();
        let user = Some(name);
        let password = Some(password);
        Self { name: database.id.clone(), project: None, database: Some(schema.into()), user, password }
    }

    /// Creates a temporary database user if the operation was given no password, and returns that user's login.
    async fn add_temporary_user(&self, host: &dyn Host) -> Result<Option<Self>> {
        if self.password.is_some() {
            return Ok(None);
        }
        let Some(attempt) = host.attempt() else { return Ok(None) };

        let name = format!("dump-{:08x}", attempt.operation.as_u128() as u32);
        let password = new_password();
        let login = Self { user: Some(name.clone()), password: Some(password.clone()), ..self.clone() };
        let change = DatabaseChange { user: Some(DatabaseUser { name, password }), ..Default::default() };
        let client = host.client().await?;
        client.change_resource::<Database>(&self.name, None, &change).await?;
        if let Err(error) = crate::wait::ready_database(host, client, &self.name).await {
            remove_temporary_user(Some(login), host).await?;
            return Err(error);
        }
        Ok(Some(login))
    }

    pub async fn resolve(&self, host: &dyn Host) -> Result<Login> {
        Ok(Login::new(self, &host.client().await?.get_resource(&self.name, self.project.as_deref()).await?))
    }
}

/// Removes the temporary user. A failure is only a warning, because the dump's result is unaffected and
/// nobody knows the user's password.
async fn remove_temporary_user(login: Option<DatabaseLogin>, host: &dyn Host) -> Result<()> {
    let Some(DatabaseLogin { name, user: Some(user), .. }) = login else { return Ok(()) };
    let change = DatabaseChange { without_user: Some(user.clone()), ..Default::default() };
    if host.client().await?.change_resource::<Database>(&name, None, &change).await.is_err() {
        host.say(format!(
            "warning: a temporary user remains. Remove it: scpctl db user remove {name} {user}"
        ));
    }

    Ok(())
}

pub(crate) async fn import(request: &DumpImport, host: &dyn Host) -> Result<Outcome> {
    let temporary = request.into.add_temporary_user(host).await?;
    let outcome =
        load(temporary.as_ref().unwrap_or(&request.into), &request.dump, Purpose::Import, host).await;
    remove_temporary_user(temporary, host).await?;
    outcome
}

pub async fn load(into: &DatabaseLogin, dump: &Dump, purpose: Purpose, host: &dyn Host) -> Result<Outcome> {
    let login = into.resolve(host).await?;
    let may_gain_row_security =
        purpose == Purpose::Import && login.engine == Engine::Postgres && !login.has_row_security;
    let apps = if may_gain_row_security { apps_beside(&login, host).await? } else { Vec::new() };
    let default_owners = apps.iter().filter_map(|app| default_owner_of(app, &login)).collect();
    run_load(&login, Load::new(dump, purpose, default_owners), host).await
}

/// Describes an application that is bound to the logical database as its default user.
fn default_owner_of(app: &Resource<App>, login: &Login) -> Option<DefaultOwner> {
    let mut bindings = app.spec.databases.iter();
    let bound = bindings.find(|bound| bound.database.id == login.id && bound.schema == login.database)?;
    let former = app.spec.former_names.iter().flat_map(|names| &names.app);
    if !former.chain([&app.name]).any(|name| is_default_user(&bound.user, name)) {
        return None;
    }

    let stated_users = app.spec.logins.users.iter().cloned().collect();
    Some(DefaultOwner { app: app.name.clone(), user: bound.user.clone(), stated_users })
}

/// Imports the dump of a push.
pub(crate) async fn seed(
    into: &DatabaseLogin,
    dump: &Dump,
    default_owner: Option<DefaultOwner>,
    host: &dyn Host,
) -> Result<Outcome> {
    let load = Load::new(dump, Purpose::Seed, default_owner.into_iter().collect());
    run_load(&into.resolve(host).await?, load, host).await
}

/// The applications of the database's project.
async fn apps_beside(login: &Login, host: &dyn Host) -> Result<Vec<Resource<App>>> {
    let client = host.client().await?;
    let query = ListQuery { project: login.project.clone(), ..Default::default() };
    Ok(collect(query, |query| client.list_resources(query)).await?)
}

async fn run_load(login: &Login, mut load: Load, host: &dyn Host) -> Result<Outcome> {
    load.attempt = host.attempt();
    load.checkpoint = host.checkpoint(&login.checkpoint_name());
    if load.checkpoint.is_some() && host.has_created(&login.id) {
        let apps = apps_beside(login, host).await?;
        load.is_disposable =
            apps.iter().flat_map(|app| &app.spec.databases).all(|bound| bound.database.id != login.id);
    }

    let job = |load: &Load| Job::ImportDump(login.clone(), load.clone());
    let mut outcome = run_while_reachable(job(&load), login, &load.dump.file, host).await?;
    if let Some(order) = outcome.needed_sort_order.take() {
        region::request_sort_order(login, order, host).await?;
        load.has_requested_sort_order = true;
        outcome = run_while_reachable(job(&load), login, &load.dump.file, host).await?;
    }

    if !outcome.needed_extensions.is_empty() {
        install_extensions(login, &outcome.needed_extensions, host).await?;
        load.has_requested_extensions = true;
        outcome = run_while_reachable(job(&load), login, &load.dump.file, host).await?;
    }

    if load.purpose != Purpose::Restore {
        region::adopt_time_zone(login, &outcome.region, host).await?;
    }
    Ok(outcome)
}

async fn install_extensions(login: &Login, extensions: &[String], host: &dyn Host) -> Result<()> {
    let client = host.client().await?;
    for extension in extensions {
        host.say(crate::texts::dump_needs_extension_so_gets(extension, &login.name).period().into());
        let change = DatabaseChange { extension: Some(extension.clone()), ..DatabaseChange::default() };
        client.change_resource::<Database>(&login.id, None, &change).await?;
        crate::wait::database(host, client, &login.id).await?;
    }

    Ok(())
}

pub async fn export(request: &DumpExport, host: &dyn Host) -> Result<Outcome> {
    let temporary = request.from.add_temporary_user(host).await?;
    let outcome = match temporary.as_ref().unwrap_or(&request.from).resolve(host).await {
        Ok(login) => run_while_reachable(Job::ExportDump(login.clone()), &login, &request.path, host).await,
        Err(error) => Err(error),
    };
    remove_temporary_user(temporary, host).await?;
    outcome
}

/// Runs a job until it ends, or until its database has been unreachable for longer than the wait limit of `host`.
async fn run_while_reachable(job: Job, login: &Login, file: &str, host: &dyn Host) -> Result<Outcome> {
    let client = host.client().await?;
    if host.attempt().is_some_and(|attempt| attempt.number > 1) {
        // On a retry, wait for the database first. The lost server that ran the previous attempt may also
        // have hosted the database's primary.
        crate::wait::works(host, client, &client.get_resource::<Database>(&login.id, None).await?).await?;
    }

    let unresponsive = async {
        let mut answered_at = Instant::now();
        while answered_at.elapsed() < host.wait_limit().max(10 * PROBE_INTERVAL) {
            sleep(PROBE_INTERVAL).await;
            let is_down = match client.probe("databases", &login.id).await {
                Ok(probe) => probe.is_awaited() || probe.state == ServiceState::Stopped,
                Err(error) => error.problem().is_none(),
            };

            // A database that refuses its applications, as a read-only one does, still serves this job.
            let is_ready = async {
                client
                    .get_resource::<Database>(&login.id, None)
                    .await
                    .is_ok_and(|database| database.spec.ready)
            };
            if !is_down || is_ready.await {
                answered_at = Instant::now();
            }
        }

        let name = &login.name;
        let seconds = answered_at.elapsed().as_secs();
        Error::failed(format!("the database {name} has not answered for {seconds} s"))
            .remedy(format!("see why: scpctl db show {name}"))
    };

    tokio::select! {
        outcome = host.run_job(job, file) => outcome,
        error = unresponsive => Err(error),
    }
}
