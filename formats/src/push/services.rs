//! The databases and shares of an application.

use rand::RngExt;
use scp_client::v1::{
    self, AppBind, AppMount, Database, DatabaseChange, DatabaseCreate, DatabaseUser, Resource, Volume,
    VolumeChange, VolumeCreate,
};
pub use scp_model::app::SHARE_SIZE_MIB;
use scp_model::{
    app::{
        DATABASE_MEMORY_MIB, Runtime,
        persistence::{DIRECTORY, directory_of},
    },
    database::Engine,
    name::NAME_BYTES_MAX,
};

use super::Refusal;
use crate::{SharedDirectory, texts};

const DATABASE_STORAGE_MIB: u64 = 2048;

/// The application that needs the databases and shares. It may not exist yet.
pub struct Owner<'a> {
    pub name: &'a str,
    pub project: Option<String>,
    pub network: Option<String>,
    is_new: bool,
    pub is_php: bool,
    /// The name of the share for the application's own files.
    pub share: String,
    /// The share of a persistent application, and whether it runs an image.
    persistent: Option<(&'a str, bool)>,
    pub bound: &'a [v1::AppDatabase],
    /// The users of the logins that its bindings accept.
    pub login_users: &'a [String],
    former_names: v1::FormerNames,
    /// The response to [`Owner::capacity_query`].
    pub city: v1::AppCapacity,
}

/// A database to bind.
#[derive(Debug, Clone, Default)]
pub struct WantedDatabase {
    pub name: String,
    /// If an engine is given, the database is created if it does not exist.
    pub engine: Option<Engine>,
    /// The logical database, which is created if necessary.
    pub schema: Option<String>,
    /// The application's database user. Default: one that is named after the application.
    pub user: Option<String>,
    pub any_login: Option<bool>,
    /// See [`AppBind::until_logins_found`].
    pub until_logins_found: bool,
    /// The logins of the Compose service that the database replaces.
    pub logins: Vec<v1::StatedLogin>,
    pub scheme: Option<String>,
    /// Memory of a newly created database.
    pub memory_mib: Option<u64>,
    pub storage_mib: Option<u64>,
    pub version: Option<String>,
    pub locale: Option<String>,
    /// An extension, which is installed if necessary.
    pub extension: Option<String>,
    /// Settings of the database's engine.
    pub settings: Vec<(String, String)>,
    /// Whether a dump will be imported, which needs a database user.
    pub has_dump: bool,
}

/// The steps that bind a database.
pub struct Binding {
    /// The database must be ready with this change before the application gets `bind`.
    pub change: Option<DatabaseChange>,
    /// The database user that `change` adds. If `bind` does not name this user, it is only used to import the dump.
    pub user: Option<DatabaseUser>,
    pub schema: String,
    pub bind: AppBind,
}

pub enum ShareStep {
    Create(VolumeCreate),
    Grow(VolumeChange),
    Keep,
}

/// Generates a password of 139 bits for a database's user. No two of its characters look alike, and none
/// needs quoting.
pub fn new_password() -> String {
    const LETTERS: &[u8] = b"ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz23456789";
    let mut random = rand::rng();
    (0..24).map(|_| char::from(LETTERS[random.random_range(0..LETTERS.len())])).collect()
}

/// Joins `start` and `end`, shortened to the maximum length of a name.
fn joined(start: &str, end: &str) -> String {
    format!("{start:.0$}-{end}", NAME_BYTES_MAX - 1 - end.len())
}

/// The name of a share or database whose usual name is taken.
pub fn numbered(usual: &str, number: usize) -> String {
    joined(usual, &number.to_string())
}

/// Whether [`numbered`] gives this name for `usual`.
pub fn is_numbered(name: &str, usual: &str) -> bool {
    let number = name.rsplit_once('-').and_then(|(_, number)| number.parse().ok());
    number.is_some_and(|number| numbered(usual, number) == name)
}

/// Whether an application's database user has the name that it gets when nobody states one.
pub fn is_default_user(user: &str, app: &str) -> bool {
    let usual = joined(app, "app");
    user == usual || is_numbered(user, &usual)
}

fn own_share(name: &str, app: Option<&v1::App>) -> String {
    let usual = joined(name, "files");
    let mut mounted = app.iter().flat_map(|app| &app.mounts).map(|mount| &mount.share);
    let persistent = app.and_then(|app| app.persistent_share.as_ref());
    let existing = persistent.or_else(|| mounted.find(|share| is_numbered(share, &usual)));
    existing.cloned().unwrap_or(usual)
}

impl<'a> Owner<'a> {
    /// Creates the owner. `project` is used only if the application is new.
    pub fn new(
        name: &'a str,
        existing: Option<&'a Resource<v1::App>>,
        project: Option<String>,
        program: &v1::AppProgram,
    ) -> Self {
        Self {
            name,
            project: existing.and_then(|existing| Some(existing.project.as_ref()?.id.clone())).or(project),
            network: existing.and_then(|existing| Some(existing.spec.network.as_ref()?.id.clone())),
            is_new: existing.is_none(),
            is_php: program.runtime == Runtime::Php.word(),
            share: own_share(name, existing.map(|existing| &existing.spec)),
            persistent: existing
                .and_then(|existing| existing.spec.persistent_share.as_deref())
                .map(|share| (share, program.runtime == Runtime::Oci.word())),
            bound: existing.map_or(&[], |existing| &existing.spec.databases),
            login_users: existing.map_or(&[], |app| &app.spec.logins.users),
            former_names: existing.and_then(|app| app.spec.former_names.clone()).unwrap_or_default(),
            city: v1::AppCapacity::default(),
        }
    }

    /// Chooses the name of a database for which the user has stated only the engine.
    pub fn database_name(&self, engine: Engine, is_first: bool) -> String {
        match self.bound.iter().find(|binding| binding.engine == engine.word()) {
            Some(bound) => bound.database.name.clone(),
            None if is_first && self.bound.is_empty() => self.name.to_owned(),
            None => joined(self.name, engine.word()),
        }
    }

    /// Returns the database that is actually bound for a stated name. A rollback with data binds a copy such
    /// as `NAME-r7`, while the settings still state `NAME`, which has the abandoned data. They also still state
    /// the former name of a renamed database, and a push must not create an empty one for it.
    fn after_rollbacks(&self, stated: &str) -> String {
        let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let is_restored = |name: &&str| {
            let numbers = name.strip_prefix(stated).and_then(|rest| rest.strip_prefix("-r"));
            numbers.is_some_and(|numbers| numbers.split("-r").all(is_number))
        };
        let mut bound = self.bound.iter().map(|binding| binding.database.name.as_str());
        if let Some(name) = bound.find(|name| *name == stated || is_restored(name)) {
            return name.to_owned();
        }

        let mut renamed = self.former_names.databases.iter();
        let present = renamed.find(|(former, _)| former.as_str() == stated || is_restored(&former.as_str()));
        present.map_or(stated, |(_, present)| present.as_str()).to_owned()
    }

    /// Whether a database user has the name that the application's user gets when nobody states one.
    pub fn is_default_user(&self, user: &str) -> bool {
        is_default_user(user, self.name)
            || self.former_names.app.iter().any(|name| is_default_user(user, name))
    }

    /// The database that a dump or another option means if the settings state none: the only bound one.
    pub fn only_database(&self) -> Option<crate::Database> {
        let [bound] = self.bound else { return None };
        Some(crate::Database { name: bound.database.name.parse().ok(), ..Default::default() })
    }

    /// The databases that the settings state, each with a name.
    pub fn databases(&self, stated: &[crate::Database]) -> Vec<WantedDatabase> {
        let wanted = stated.iter().enumerate().map(|(at, database)| {
            let named = database.name.as_ref().map(|name| self.after_rollbacks(name.as_str()));
            let unnamed = || database.engine.map(|engine| self.database_name(engine, at == 0));
            WantedDatabase {
                name: named.or_else(unnamed).unwrap_or_default(),
                engine: database.engine,
                any_login: database.any_login,
                logins: database.stock.logins.clone(),
                scheme: database.scheme.clone(),
                schema: database.stock.schema.clone(),
                version: database.stock.version.clone(),
                locale: database.stock.locale.clone(),
                extension: database.stock.extension.clone(),
                settings: database.stock.settings.clone(),
                ..WantedDatabase::default()
            }
        });
        wanted.collect()
    }

    /// The check to make before an application or its `missing` databases are created, or `None` if nothing
    /// needs capacity.
    pub fn capacity_query<'w>(
        &self,
        missing: impl Iterator<Item = &'w WantedDatabase>,
        demand: v1::CapacityQuery,
    ) -> Option<v1::CapacityQuery> {
        let mut query = v1::CapacityQuery { project: self.project.clone(), ..demand };
        for new in missing.filter(|wanted| wanted.engine.is_some()) {
            let memory_mib = new.memory_mib.unwrap_or(DATABASE_MEMORY_MIB);
            let storage_mib = new.storage_mib.unwrap_or(DATABASE_STORAGE_MIB);
            query.database_memory_mib = query.database_memory_mib.saturating_add(memory_mib);
            query.database_storage_mib = query.database_storage_mib.saturating_add(storage_mib);
        }

        (query.database_memory_mib > 0 || query.instances > 0 || query.resized_app.is_some()).then_some(query)
    }

    /// Builds the request that creates the wanted database, or returns `None` if none has to be created.
    /// `found` is the existing database of that name, if any.
    pub fn database_order(
        &self,
        wanted: &WantedDatabase,
        found: Option<&Database>,
    ) -> Result<Option<DatabaseCreate>, Refusal> {
        let Some(engine) = wanted.engine.map(Engine::word) else { return Ok(None) };
        let name = &wanted.name;

        match found {
            Some(found) if found.engine == engine => Ok(None),
            Some(found) => Err(Refusal {
                what: texts::database_exists_instead(&name, &found.engine, &engine).into(),
                remedy: format!(
                    "create another, and name it with --db: scpctl db create {name}-{engine} --engine {engine}"
                ),
            }),
            None => Ok(Some(DatabaseCreate {
                id: Some(uuid::Uuid::now_v7().to_string()),
                name: name.clone(),
                project: self.project.clone(),
                engine: engine.into(),
                version: wanted.version.clone(),
                locale: wanted.locale.clone(),
                memory_mib: wanted.memory_mib.or(Some(DATABASE_MEMORY_MIB)),
                storage_mib: wanted.storage_mib.or(Some(DATABASE_STORAGE_MIB)),
                // On a single server, let the database run without replicas. It gets them when further servers join.
                durability: if self.city.single_server {
                    v1::Durability::Degrading
                } else {
                    v1::Durability::Replicated
                },
                network: self.network.clone(),
                password: new_password(),
                ..DatabaseCreate::default()
            })),
        }
    }

    /// Plans a binding. The application gets its own user, so a new password for the database's first user
    /// does not lock it out. A user may do everything with all tables, unless a dump has restricted it.
    pub fn binding(&self, wanted: &WantedDatabase, database: &Resource<Database>) -> Binding {
        let spec = &database.spec;
        let bound = self
            .bound
            .iter()
            .find(|binding| binding.database.id == database.id && spec.users.contains(&binding.user));
        let schema = wanted.schema.clone().or_else(|| bound.map(|binding| binding.schema.clone()));
        let schema = schema.unwrap_or_else(|| spec.main(&database.name, &spec.databases).to_owned());
        let bound = bound.filter(|bound| wanted.user.as_ref().is_none_or(|user| *user == bound.user));
        let name = wanted.user.clone().unwrap_or_else(|| self.user_name(spec));

        // The password of an existing binding cannot be read, so an import needs a temporary user.
        let user = if bound.is_none() {
            Some(DatabaseUser { name, password: new_password() })
        } else {
            wanted.has_dump.then(|| self.import_user())
        };

        let change = DatabaseChange {
            user: user.clone(),
            extension: wanted.extension.clone().filter(|extension| !spec.extensions.contains(extension)),
            database: Some(schema.clone()).filter(|schema| !spec.databases.contains(schema)),
            settings: wanted.settings.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect(),
            ..DatabaseChange::default()
        };

        // A temporary user for an import is not bound.
        let new_user = if bound.is_none() { user.as_ref() } else { None };
        let bind = AppBind {
            database: database.id.clone(),
            user: new_user.map(|user| user.name.clone()),
            password: new_user.map(|user| user.password.clone()),
            schema: Some(schema.clone()),
            any_login: wanted.any_login,
            until_logins_found: wanted.until_logins_found,
            logins: wanted.logins.clone(),
            scheme: wanted.scheme.clone(),
        };

        let change = if change == DatabaseChange::default() { None } else { Some(change) };
        Binding { change, user, schema, bind }
    }

    /// The name of the application's own database user. A new application does not take the user of an earlier
    /// namesake, which may have been restored, or may be later. No application takes a read-only user.
    fn user_name(&self, database: &Database) -> String {
        let usual = joined(self.name, "app");
        let is_taken = |name: &String| {
            database.read_only_users.contains(name)
                || self.is_new && database.last_app.is_some() && database.users.contains(name)
        };
        let others = (2..=database.users.len() + 1).map(|number| numbered(&usual, number));
        let mut names = std::iter::once(usual.clone()).chain(others);
        names.find(|name| !is_taken(name)).expect("there are more names than users")
    }

    /// A temporary database user that imports the application's dump.
    pub fn import_user(&self) -> DatabaseUser {
        DatabaseUser { name: joined(self.name, "import"), password: new_password() }
    }

    /// Plans the mounts of shared directories. One that is already mounted stays on its share, unless another
    /// share is named for it.
    pub fn mounts(&self, shared: &[SharedDirectory], before: &[AppMount]) -> Vec<AppMount> {
        let mount = |directory: &SharedDirectory| {
            let named = directory.share.as_ref().map(ToString::to_string);
            let named = named.map(|name| self.former_names.shares.get(&name).cloned().unwrap_or(name));
            let is_same =
                |old: &&AppMount| old.path == directory.path && named.iter().all(|name| *name == old.share);
            let is_alone =
                named.is_some() && shared.iter().filter(|other| other.share == directory.share).count() == 1;

            if let Some(kept) = before.iter().find(is_same) {
                return kept.clone();
            }
            if named.is_none()
                && let Some(in_place) = self.mount_in_place(&directory.path)
            {
                return in_place;
            }

            AppMount {
                path: directory.path.clone(),
                share: named.unwrap_or_else(|| self.own_share()),
                directory: if is_alone { "" } else { directory.path.trim_start_matches('/') }.into(),
            }
        };
        shared.iter().map(mount).collect()
    }

    /// Mounts a persistent application's directory from where it already is on the share, so that no file has
    /// to move in either mode.
    fn mount_in_place(&self, path: &str) -> Option<AppMount> {
        let (share, is_image) = self.persistent?;
        let directory = if is_image {
            format!("{DIRECTORY}/paths/{}", path.trim_start_matches('/'))
        } else {
            directory_of(path)
        };
        Some(AppMount { path: path.into(), share: share.into(), directory })
    }

    pub fn own_share(&self) -> String {
        self.share.clone()
    }

    /// Creates a share that does not exist, and grows the application's own to `size_mib`.
    pub fn share_step(&self, name: &str, found: Option<&Volume>, size_mib: Option<u64>) -> ShareStep {
        let size_mib = if name == self.own_share() { size_mib } else { None };
        match found {
            Some(found) if size_mib > Some(found.size_mib) && found.share.is_some() => {
                ShareStep::Grow(VolumeChange { size_mib, ..VolumeChange::default() })
            }
            Some(_) => ShareStep::Keep,
            None => ShareStep::Create(VolumeCreate {
                name: name.into(),
                project: self.project.clone(),
                size_mib: size_mib.or(Some(SHARE_SIZE_MIB)),
                share: true,
                network: self.network.clone(),
                ..VolumeCreate::default()
            }),
        }
    }
}
