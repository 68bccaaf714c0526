//! Decides which services become managed databases.
//!
//! A change between container and managed database would leave the data behind. So the first decision is recorded as
//! `database.SERVICE`, and binds all later pushes, also after the service was renamed or absent.

mod image;
mod init;
mod options;

use std::collections::BTreeMap;

use scp_client::v1::{self, ComposeOptions};
use scp_model::{Name, Text, database::Engine};

pub use self::image::{ImageConfig, Lookups};
pub(super) use self::init::DIRECTORY as INIT_DIRECTORY;
use self::{image::StockImage, options::Options};
use super::{
    Project, ReadFile, Service,
    mounts::{PACKAGE, TMPFS},
    scalars::split_tag,
};
use crate::{Database, path, texts};

const DATA_DIRECTORIES: [&str; 2] = ["/var/lib/postgresql", "/var/lib/mysql"];
/// Where a server can have its socket.
const SOCKET_DIRECTORIES: [&str; 3] = ["/run", "/var/run", "/tmp"];
/// Mounts in these directories can change the server's configuration or programs.
const SYSTEM_DIRECTORIES: [&str; 5] = ["/bin", "/etc", "/lib", "/opt", "/usr"];
/// Images of software that gives its users PostgreSQL roles, which only a superuser can create here.
const CLIENTS_WITH_ROLES: [&str; 3] = ["postgraphile", "postgrest", "tooljet"];

/// The files of the project's folder.
#[derive(Clone, Copy)]
pub(super) struct Folder<'a> {
    pub(super) read_file: ReadFile<'a>,
    /// Whether a path has content.
    pub(super) has_files: &'a dyn Fn(&str) -> bool,
    /// The paths of the files directly in a directory.
    pub(super) list: &'a dyn Fn(&str) -> Vec<String>,
}

/// The settings with which a managed database replaces a database container.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct StockDatabase {
    pub schema: Option<String>,
    pub version: Option<String>,
    pub extension: Option<String>,
    pub locale: Option<String>,
    pub settings: Vec<(String, String)>,
    pub logins: Vec<v1::StatedLogin>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Databases {
    pub managed: Vec<Database>,
    pub hosts: Vec<String>,
    pub record: BTreeMap<String, String>,
}

#[derive(Clone, Copy, PartialEq)]
enum Form {
    Managed,
    Container,
}

impl Form {
    fn recorded(self, engine: Engine) -> String {
        let form = match self {
            Self::Managed => "managed",
            Self::Container => "container",
        };
        format!("{form} {}", engine.word())
    }

    fn parse(recorded: &str) -> Option<(Self, Engine)> {
        let (form, engine) = recorded.split_once(' ')?;
        let form = if form == "managed" { Self::Managed } else { Self::Container };
        Some((form, Engine::from_word(engine)?))
    }
}

impl Service {
    /// The database engine that the service runs. Returns `None` for a service that only uses the image's
    /// client, as a backup job does.
    pub(super) fn engine(&self) -> Option<Engine> {
        let program = self.spec.entrypoint.iter().chain(&self.spec.command).flatten().next();
        let is_server = program.is_none_or(|program| {
            program.starts_with('-') || matches!(program.as_str(), "postgres" | "mysqld" | "mariadbd")
        });
        let (repository, _) = split_tag(self.spec.image.as_deref().unwrap_or_default());
        match path::file_name(repository) {
            "postgres" | "postgresql" | "postgis" | "pgvector" | "timescaledb" if is_server => {
                Some(Engine::Postgres)
            }
            "mariadb" | "mysql" | "mysql-server" | "percona" if is_server => Some(Engine::Mysql),
            _ => None,
        }
    }

    fn needs_own_roles(&self) -> bool {
        let (repository, _) = split_tag(self.spec.image.as_deref().unwrap_or_default());
        CLIENTS_WITH_ROLES.iter().any(|client| path::file_name(repository).starts_with(client))
    }

    fn variable(&self, names: &[&str]) -> Option<&String> {
        names.iter().find_map(|name| self.env.get(*name).filter(|value| !value.is_empty()))
    }

    /// The name of the database that the container image creates, unless it is a system database of the engine.
    fn schema(&self, engine: Engine) -> Option<&String> {
        let names = match engine {
            Engine::Postgres => ["POSTGRES_DB", "POSTGRES_USER"],
            Engine::Mysql => ["MARIADB_DATABASE", "MYSQL_DATABASE"],
        };
        self.variable(&names)
            .filter(|name| Name::new(name.as_str()).is_ok() && !scp_model::database::names::is_reserved(name))
    }

    /// The value of a variable, or the contents of the mounted file that its `_FILE` variant names.
    fn secret(&self, names: &[&str], read_file: ReadFile<'_>) -> Option<String> {
        let from_file = |name: &&str| {
            let mount = self.spec.mounts.get(self.env.get(&format!("{name}_FILE"))?)?;
            let bytes = read_file(&mount.source).ok()??;
            Some(String::from_utf8_lossy(&bytes).trim_end_matches('\n').to_owned())
        };
        self.variable(names).cloned().or_else(|| names.iter().find_map(from_file))
    }

    /// The logins that the container image creates.
    fn logins(&self, engine: Engine, read_file: ReadFile<'_>) -> Vec<v1::StatedLogin> {
        match engine {
            Engine::Postgres => self.postgres_login(read_file).into_iter().collect(),
            Engine::Mysql => self.mysql_logins(read_file),
        }
    }

    fn postgres_login(&self, read_file: ReadFile<'_>) -> Option<v1::StatedLogin> {
        let secret = |names: &[&str]| self.secret(names, read_file);
        let user = secret(&["POSTGRES_USER"]).unwrap_or_else(|| "postgres".into());
        let is_trusted =
            self.variable(&["POSTGRES_HOST_AUTH_METHOD"]).is_some_and(|method| method == "trust");
        let password = if is_trusted { Some(String::new()) } else { secret(&["POSTGRES_PASSWORD"]) };
        let database = secret(&["POSTGRES_DB"]).or_else(|| Some(user.clone()));
        Some(v1::StatedLogin { user, password: password?, database, fingerprint: None })
    }

    fn mysql_logins(&self, read_file: ReadFile<'_>) -> Vec<v1::StatedLogin> {
        let secret = |names: &[&str]| self.secret(names, read_file);
        let allows_empty =
            self.variable(&["MARIADB_ALLOW_EMPTY_ROOT_PASSWORD", "MYSQL_ALLOW_EMPTY_PASSWORD"]);
        let root_password =
            secret(&["MARIADB_ROOT_PASSWORD", "MYSQL_ROOT_PASSWORD"]).or(allows_empty.map(|_| String::new()));
        let user = secret(&["MARIADB_USER", "MYSQL_USER"]);
        let password = secret(&["MARIADB_PASSWORD", "MYSQL_PASSWORD"]);
        let database = secret(&["MARIADB_DATABASE", "MYSQL_DATABASE"]);

        let mut logins = Vec::new();
        if let (Some(user), Some(password)) = (user, password) {
            logins.push(v1::StatedLogin { user, password, database: database.clone(), fingerprint: None });
        }
        if let Some(password) = root_password {
            logins.push(v1::StatedLogin { user: "root".to_owned(), password, database, fingerprint: None });
        }
        logins
    }

    /// Whether the server has its data at this path, or below it.
    fn has_data_at(&self, target: &str) -> bool {
        let stated = self.variable(&["PGDATA"]).map(String::as_str);
        let mut directories = DATA_DIRECTORIES.into_iter().chain(stated);
        directories.any(|directory| path::is_within(target, directory) || path::is_within(directory, target))
    }

    /// Whether `other` mounts a volume or folder that this service can write to, at a path for which `counts` holds.
    fn shares_data(&self, other: &v1::AppService, counts: impl Fn(&str) -> bool) -> bool {
        let mounts = self.spec.mounts.iter().filter(|(target, _)| counts(target)).map(|(_, mount)| mount);
        let mut own = mounts.filter(|mount| !mount.read_only && !mount.source.is_empty());
        own.any(|own| other.mounts.values().any(|mount| mount.kind == own.kind && mount.source == own.source))
    }

    /// Why a mount keeps a managed database from replacing the service.
    fn mount_obstacle(&self, folder: Folder<'_>) -> Option<Text> {
        for (target, mount) in self.spec.mounts.iter().filter(|(_, mount)| mount.kind != TMPFS) {
            let is_system = SYSTEM_DIRECTORIES.iter().any(|directory| path::is_within(target, directory))
                && !matches!(target.as_str(), "/etc/localtime" | "/etc/timezone");
            // Only the scripts of the project's folder can be checked.
            if is_system || path::is_within(target, init::DIRECTORY) && mount.kind != PACKAGE {
                return Some(texts::mounts_target(&target));
            }
            if mount.kind == PACKAGE && self.has_data_at(target) && (folder.has_files)(&mount.source) {
                return Some(texts::has_data_already(&mount.source));
            }
        }
        None
    }
}

/// The decision about a database service.
struct Decision {
    form: Form,
    engine: Engine,
    image: StockImage,
}

impl Project {
    /// Removes the services that become managed databases.
    pub(super) fn replace_databases(
        &mut self,
        options: &ComposeOptions,
        before: Option<&v1::App>,
        folder: Folder<'_>,
        lookups: Lookups<'_>,
    ) -> Databases {
        let mut all = Databases {
            record: before.map(|before| before.stated.clone()).unwrap_or_default(),
            ..Databases::default()
        };
        all.record.retain(|key, _| key.starts_with("database."));
        for name in options.managed.iter().chain(&options.containers) {
            if self.services.get(name).and_then(Service::engine).is_none() {
                let message = texts::not_service_runs_postgresql_mariadb(&name);
                self.report.refuse(&self.place, message, texts::correct_managed_db_or_container());
            }
        }
        let names: Vec<String> = self.services.keys().cloned().collect();
        let mut managed_ports = BTreeMap::new();
        let mut initialisers = BTreeMap::new();
        for name in &names {
            let Some(decision) = self.decide(name, options, before, folder, lookups) else { continue };
            let Decision { form, engine, image } = decision;
            all.record.insert(format!("database.{name}"), form.recorded(engine));

            let service = &self.services[name];
            if form == Form::Container {
                continue;
            }

            if all.managed.iter().any(|database| database.engine == Some(engine)) {
                let message = texts::application_has_only_one_managed(&engine.product());
                self.report.refuse(&service.place, message, texts::name_other_service_with_container());
            }
            all.managed.push(managed(service, engine, &image, before, folder.read_file));
            all.hosts.extend(service.spec.aliases.iter().chain([name]).cloned());
            managed_ports.insert(name.clone(), engine.port());
            if !service.ports.is_empty() {
                let command = "scpctl db public NAME --allow CIDR";
                self.report
                    .note(&service.place, texts::managed_database_not_published(&name).colon(&command));
            }
            initialisers.extend(self.initialiser(name, engine, folder));
        }

        for service in self.services.values_mut() {
            let completed = |name: &String| (name.clone(), "service_completed_successfully".to_owned());
            service.spec.depends_on.extend(initialisers.keys().map(completed));
        }
        self.services.append(&mut initialisers);

        super::service::separate(&mut self.services, &managed_ports);
        self.services.retain(|name, _| !all.hosts.contains(name));
        for service in self.services.values_mut() {
            service.spec.depends_on.retain(|name, _| !all.hosts.contains(name));
        }
        all
    }

    /// The service, with its name, that does for a managed database what the image would do at its first start.
    fn initialiser(&mut self, name: &str, engine: Engine, folder: Folder<'_>) -> Option<(String, Service)> {
        let service = &self.services[name];
        let has_scripts = matches!(service.check_init_scripts(engine, folder), Ok(true));
        let collation = Options::of(service, engine).and_then(|options| options.collation);
        if service.engine().is_none() || !has_scripts && collation.is_none() {
            return None;
        }

        let login = service.logins(engine, folder.read_file).pop()?;
        let is_kept = |target: &str| has_scripts && !service.has_data_at(target);
        let initialiser = service.initialiser(name, engine, login, collation, is_kept);

        let mut own_name = format!("{name}-init");
        while self.services.contains_key(&own_name) {
            own_name.push_str("-db");
        }
        self.report.note(&service.place, texts::service_initialises_database(&own_name));
        Some((own_name, initialiser))
    }

    /// Decides whether a service is replaced, and reports the decision. Returns `None` if it is not a
    /// database.
    fn decide(
        &mut self,
        name: &str,
        options: &ComposeOptions,
        before: Option<&v1::App>,
        folder: Folder<'_>,
        lookups: Lookups<'_>,
    ) -> Option<Decision> {
        let service = &self.services[name];
        let earlier = before.and_then(|before| self.earlier(name, before));
        let engine = service.engine().or(earlier.map(|(_, engine)| engine))?;
        let stated = if options.containers.iter().any(|listed| listed == name) {
            Some(Form::Container)
        } else if options.managed.iter().any(|listed| listed == name) {
            Some(Form::Managed)
        } else {
            None
        };
        // Only the first decision reads the image, because a tag such as `latest` moves.
        let is_open = earlier.is_none() && stated != Some(Form::Container);
        let image = StockImage::of(service, engine, is_open.then_some(lookups));
        let obstacle = image.obstacle.clone().or_else(|| self.obstacle(name, engine, folder));
        let detected = if obstacle.is_some() { Form::Container } else { Form::Managed };
        let form = earlier.map(|(form, _)| form).or(stated).unwrap_or(detected);

        let place = &service.place;
        let report = &mut self.report;
        let changes_form = stated.is_some_and(|stated| stated != form);
        let changes_engine =
            matches!(earlier, Some((Form::Managed, earlier_engine)) if earlier_engine != engine);
        if changes_form || changes_engine {
            let remedy = texts::push_file_under_another_name();
            report.refuse(place, texts::data_in_another_kind_database(), remedy);
        } else if form == Form::Managed {
            let product = engine.product();
            let message = texts::managed_database_with_failover_pitr(&product);
            report.note(place, message);
            if Options::of(service, engine).is_some_and(|options| options.has_tuning) {
                report.note(place, texts::options_that_tune_ignored());
            }

            if let Some(obstacle) = obstacle {
                report.warn(
                    place,
                    texts::managed_database_although(&obstacle),
                    texts::check_application_works(),
                );
            }
        } else {
            let (why, remedy) = match (earlier, stated, obstacle) {
                (None, None, Some(why)) => (why, texts::for_managed_database_add_managed(&name)),
                (None, ..) => (texts::container_db_names(), Text::default()),
                (Some(_), ..) => (texts::data_there(), Text::default()),
            };

            report.warn(place, texts::stays_container_without_pitr_or(&why), remedy);
        }

        Some(Decision { form, engine, image })
    }

    /// Returns whether earlier pushes ran this database service as a container or as a managed database, and with which engine.
    fn earlier(&self, name: &str, before: &v1::App) -> Option<(Form, Engine)> {
        if let Some(recorded) = before.stated.get(&format!("database.{name}")) {
            return Form::parse(recorded);
        }

        let service = &self.services[name];
        let program = &before.program;
        // Other API clients do not record the choice between container and managed database, so infer it from
        // the deployed application.
        if program.database_hosts.iter().any(|host| host == name) {
            let bound = || before.databases.iter().filter_map(|database| Engine::from_word(&database.engine));
            let engine =
                bound().find(|engine| Some(*engine) == service.engine()).or_else(|| bound().next())?;
            return Some((Form::Managed, engine));
        }

        let engine = service.engine()?;
        let was_container = program.services.iter().any(|(other, spec)| {
            // An initialiser has some of its database's mounts too, but writes to none.
            let writes = spec.mounts.values().any(|mount| !mount.read_only);
            other == name
                || (!self.services.contains_key(other) && writes && service.shares_data(spec, |_| true))
        });
        if was_container {
            return Some((Form::Container, engine));
        }

        // A database service that is no longer in the file is assumed to be renamed to this one, unless
        // another service has already taken it over.
        let records = before
            .stated
            .iter()
            .filter_map(|(key, text)| Some((key.strip_prefix("database.")?, Form::parse(text)?)));
        let (present, gone): (Vec<_>, Vec<_>) =
            records.partition(|(recorded, _)| self.services.contains_key(*recorded));
        let is_taken = |choice: (Form, Engine)| present.iter().any(|(_, taken)| *taken == choice);
        let mut choices = gone.into_iter().map(|(_, choice)| choice);
        choices.find(|&(form, old_engine)| old_engine == engine && !is_taken((form, old_engine)))
    }

    /// Returns a reason, other than its image, why a managed database might not be able to replace the container.
    fn obstacle(&self, name: &str, engine: Engine, folder: Folder<'_>) -> Option<Text> {
        let service = &self.services[name];
        if let Some(variable) = service.unsupported_variable(engine) {
            return Some(texts::sets_variable(&variable));
        }
        if let Some(why) = service.mount_obstacle(folder).or(service.check_init_scripts(engine, folder).err())
        {
            return Some(why);
        }

        let others = || self.services.iter().filter(|(other, _)| *other != name).map(|(_, other)| other);
        let is_servers_own = |target: &str| {
            service.has_data_at(target)
                || SOCKET_DIRECTORIES.iter().any(|directory| path::is_within(target, directory))
        };

        let has_own_command = service.spec.entrypoint.is_some() || Options::of(service, engine).is_none();
        // An application that gets only the engine's root creates its users too.
        let has_only_root = engine == Engine::Mysql && service.schema(engine).is_none();
        let is_data_shared = others().any(|other| service.shares_data(&other.spec, is_servers_own));
        let has_client_with_roles = engine == Engine::Postgres && others().any(Service::needs_own_roles);
        let has_second_server = others().any(|other| other.engine() == Some(engine));

        let obstacles = [
            (has_own_command, texts::command_has_options_managed_database()),
            (has_only_root, texts::names_no_database_may_create_users()),
            (has_client_with_roles, texts::another_service_needs_roles()),
            (is_data_shared, texts::another_service_mounts_data()),
            (has_second_server, texts::file_has_several_databases_engine()),
        ];
        obstacles.into_iter().find_map(|(applies, why)| applies.then_some(why))
    }
}

fn managed(
    service: &Service,
    engine: Engine,
    image: &StockImage,
    before: Option<&v1::App>,
    read_file: ReadFile<'_>,
) -> Database {
    let is_bound =
        before.is_some_and(|before| before.databases.iter().any(|database| database.engine == engine.word()));
    let options = Options::of(service, engine).unwrap_or_default();

    let stock = StockDatabase {
        // Set the schema's name only if the database does not exist yet, as the official container image does.
        schema: if is_bound { None } else { service.schema(engine).cloned() },
        version: image.recipe.map(|recipe| recipe.version.to_owned()),
        extension: image.extension.map(str::to_owned),
        locale: if engine == Engine::Postgres { service.postgres_locale().ok() } else { None },
        settings: service.time_zone(engine).into_iter().chain(options.settings).collect(),
        logins: service.logins(engine, read_file),
    };
    Database { engine: Some(engine), stock, ..Database::default() }
}
