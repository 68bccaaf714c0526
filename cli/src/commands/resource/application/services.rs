//! The databases and shares of an application. Each step reuses what exists, so a push can be repeated after any failure.

use std::{collections::BTreeSet, path::Path};

use scp_client::v1::{
    self, AppBind, AppMount, Database, DatabaseChange, DatabaseCreate, DatabaseUser, Resource, Volume,
    VolumeCreate,
};
use scp_model::{database::Engine, name::NAME_BYTES_MAX};
use scp_package::SharedDirectory;

use super::super::{
    database::{Seed, new_password, seed},
    find_if_any, share,
};
use crate::{
    app::App,
    commands::explain,
    error::{CliError, Exit, Result},
    output::mib,
    quantity, wait,
};

const DATABASE_MEMORY_MIB: u64 = 512;
const DATABASE_STORAGE_MIB: u64 = 2048;

/// What both `push` and `bind` can say about a binding.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct BindOptions {
    /// The database within it, which is created if necessary; for a name that is hard-coded in the package
    #[arg(long, value_name = "NAME")]
    pub db_name: Option<String>,
    /// Accept any user and password at localhost, for a hard-coded login [default: true for PHP with MySQL]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub any_login: Option<bool>,
    /// Scheme of DATABASE_URL, for example mysql+pymysql
    #[arg(long)]
    pub scheme: Option<String>,
}

#[derive(Debug, Clone, Default, clap::Args)]
pub struct DatabaseOptions {
    /// Memory of each member of a new database [default: 512MiB]
    #[arg(long, value_name = "SIZE", value_parser = quantity::mib)]
    pub db_memory: Option<u64>,
    /// Disk of each member of a new database [default: 2GiB]
    #[arg(long, value_name = "SIZE", value_parser = quantity::mib)]
    pub db_storage: Option<u64>,
    /// A setting of the database's engine; old PHP applications often need sql_mode= (empty)
    #[arg(long, value_name = "KEY=VALUE", value_parser = quantity::assignment)]
    pub db_setting: Vec<(String, String)>,
}

/// The application that needs them, which may not exist yet.
pub struct Owner<'a> {
    pub name: &'a str,
    pub project: Option<String>,
    pub network: Option<String>,
    pub is_php: bool,
    pub bound: &'a [v1::AppDatabase],
}

/// A database to bind.
pub struct BindingSpec<'a> {
    pub name: String,
    /// With an engine, it is created if it does not exist.
    pub engine: Option<Engine>,
    pub binding: BindOptions,
    pub options: DatabaseOptions,
    pub dump: Option<&'a Path>,
}

/// `start` and `end` joined, within the length of a name.
fn joined(start: &str, end: &str) -> String {
    format!("{start:.0$}-{end}", NAME_BYTES_MAX - 1 - end.len())
}

impl Owner<'_> {
    /// The database of an engine for which no name is stated.
    pub fn database_name(&self, engine: Engine, is_first: bool) -> String {
        match self.bound.iter().find(|it| it.engine == engine.word()) {
            Some(bound) => bound.database.name.clone(),
            None if is_first && self.bound.is_empty() => self.name.to_owned(),
            None => joined(self.name, engine.word()),
        }
    }

    /// Returns when the database accepts the binding's login and has the dump.
    ///
    /// The application gets a user of its own, so a new password for the database's first user does not lock it out. In
    /// both engines all users may do everything with all tables.
    pub async fn bind(&self, wanted: &BindingSpec<'_>, app: &App) -> Result<AppBind> {
        let (client, database) = (app.client().await?, self.database(wanted, app).await?);
        let (spec, BindOptions { db_name, any_login, scheme }) = (&database.spec, wanted.binding.clone());
        let bound =
            self.bound.iter().find(|it| it.database.id == database.id && spec.users.contains(&it.user));
        let schema = db_name.or_else(|| bound.map(|it| it.schema.clone()));
        let schema = schema.unwrap_or_else(|| spec.main(&database.name, &spec.databases).to_owned());
        let login = |purpose| DatabaseUser { name: joined(self.name, purpose), password: new_password() };
        // The password of an existing binding cannot be read, so an import needs a temporary user.
        let user = if bound.is_none() { Some(login("app")) } else { wanted.dump.map(|_| login("import")) };
        let settings =
            wanted.options.db_setting.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
        let change = DatabaseChange {
            user: user.clone(),
            database: Some(schema.clone()).filter(|schema| !spec.databases.contains(schema)),
            settings: settings.collect(),
            ..DatabaseChange::default()
        };
        if change != DatabaseChange::default() {
            client.change_resource::<Database>(&database.id, None, &change).await?;
            wait::database(app, client, &database.id).await?;
        }
        if let Some((file, user)) = wanted.dump.zip(user.as_ref()) {
            let seeded = seed(Seed { database: &database, schema: &schema, user, file }, app).await;
            if bound.is_some() {
                let change = DatabaseChange { without_user: Some(user.name.clone()), ..Default::default() };
                client.change_resource::<Database>(&database.id, None, &change).await?;
            }
            seeded?;
        }
        let is_legacy = self.is_php && spec.engine == Engine::Mysql.word();
        let (user, password) = user.filter(|_| bound.is_none()).map(|it| (it.name, it.password)).unzip();
        let any_login = any_login.or(bound.is_none().then_some(is_legacy));
        Ok(AppBind { database: database.id, user, password, schema: Some(schema), any_login, scheme })
    }

    async fn database(&self, wanted: &BindingSpec<'_>, app: &App) -> Result<Resource<Database>> {
        let (client, name, project) = (app.client().await?, &wanted.name, self.project.as_deref());
        let Some(engine) = wanted.engine else { return Ok(client.get_resource(name, project).await?) };
        match find_if_any::<Database>(app, name, project).await? {
            Some(found) if found.spec.engine == engine.word() => return Ok(found),
            Some(found) => {
                let (is, engine) = (found.spec.engine, engine.word());
                let what = format!("the database {name} exists, and is {is} instead of {engine}");
                return Err(CliError::new(Exit::Refused, "name_taken", what).remedy(format!(
                    "create another, and name it with --db: scpctl db create {name}-{engine} --engine {engine}"
                )));
            }
            None => {}
        }
        let order = DatabaseCreate {
            id: Some(uuid::Uuid::now_v7().to_string()),
            name: name.clone(),
            project: self.project.clone(),
            engine: engine.word().into(),
            memory_mib: wanted.options.db_memory.or(Some(DATABASE_MEMORY_MIB)),
            storage_mib: wanted.options.db_storage.or(Some(DATABASE_STORAGE_MIB)),
            network: self.network.clone(),
            password: new_password(),
            ..DatabaseCreate::default()
        };
        let made = client.create_resource::<Database>(&order).await?;
        app.out.talk(format!("Created the {} database {name}.", engine.product()));
        explain::warn_if_unplaceable::<Database>(&made.id, app).await;
        Ok(made)
    }

    /// A directory that is mounted already stays where its files are, unless another share is named for it.
    pub fn mounts(&self, shared: &[SharedDirectory], before: &[AppMount]) -> Vec<AppMount> {
        let mount = |it: &SharedDirectory| {
            let named = it.share.as_ref().map(ToString::to_string);
            let is_same = |old: &&AppMount| old.path == it.path && named.iter().all(|it| *it == old.share);
            let is_alone =
                named.is_some() && shared.iter().filter(|other| other.share == it.share).count() == 1;
            before.iter().find(is_same).cloned().unwrap_or_else(|| AppMount {
                path: it.path.clone(),
                share: named.clone().unwrap_or_else(|| self.own_share()),
                directory: if is_alone { "" } else { it.path.trim_start_matches('/') }.into(),
            })
        };
        shared.iter().map(mount).collect()
    }

    pub fn own_share(&self) -> String {
        joined(self.name, "files")
    }

    /// Creates the shares that do not exist, and grows the application's own to `size_mib`.
    pub async fn create_shares(&self, mounts: &[AppMount], size_mib: Option<u64>, app: &App) -> Result<()> {
        let client = app.client().await?;
        for name in mounts.iter().map(|it| &it.share).collect::<BTreeSet<_>>() {
            let size_mib = size_mib.filter(|_| *name == self.own_share());
            if let Some(found) = find_if_any::<Volume>(app, name, self.project.as_deref()).await? {
                if size_mib > Some(found.spec.size_mib) && found.spec.share.is_some() {
                    let change = v1::VolumeChange { size_mib, ..Default::default() };
                    client.change_resource::<Volume>(&found.id, None, &change).await?;
                }
                continue;
            }
            let order = VolumeCreate {
                name: name.clone(),
                project: self.project.clone(),
                size_mib: size_mib.or(Some(share::SIZE_MIB)),
                share: true,
                network: self.network.clone(),
                ..VolumeCreate::default()
            };
            let made = client.create_resource::<Volume>(&order).await?;
            app.out.talk(format!("Created the share {name} ({}).", mib(made.spec.size_mib)));
            explain::warn_if_unplaceable::<Volume>(&made.id, app).await;
        }
        Ok(())
    }
}
