//! Decides which services become managed databases.
//!
//! A change between container and managed database would leave the data behind. So the first decision is recorded as
//! `database.SERVICE`, and binds all later pushes, also after the service was renamed or absent.

use std::collections::BTreeMap;

use scp_client::v1::{self, ComposeOptions};
use scp_model::{
    Name, Text,
    app::DATABASE_MEMORY_MIB,
    database::{Engine, settings},
    login_url::LoginUrl,
    unit::root::Software,
};

use super::{
    Project, ReadFile, Service,
    mounts::{PACKAGE, TMPFS},
    scalars::split_tag,
};
use crate::{Database, path, texts};

/// Variables of the official database images, without their prefixes, that do not prevent replacement by a
/// managed database.
const PLAIN_VARIABLES: &str = "DB DATABASE USER USER_FILE PASSWORD PASSWORD_FILE HOST HOST_AUTH_METHOD ROOT_PASSWORD \
    ROOT_PASSWORD_FILE ROOT_HOST RANDOM_ROOT_PASSWORD ALLOW_EMPTY_PASSWORD ALLOW_EMPTY_ROOT_PASSWORD AUTO_UPGRADE \
    DISABLE_UPGRADE_BACKUP INITDB_SKIP_TZINFO DATA";
/// Command-line arguments that a managed database can replace, in lower case and without their leading
/// dashes.
const PLAIN_ARGUMENTS: &str = "postgres mysqld mariadbd c character-set-server=utf8mb4 collation-server=utf8mb4-general-ci \
    innodb-file-per-table=1 lower-case-table-names=0 binlog-format=row log-bin log-bin=binlog";
const DATA_DIRECTORIES: [&str; 3] = ["/var/lib/postgresql", "/var/lib/mysql", "/run/secrets"];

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
    fn image(&self) -> (&str, &str) {
        split_tag(self.spec.image.as_deref().unwrap_or_default())
    }

    /// The database engine that the service runs. Returns `None` for a service that only uses the image's
    /// client, as a backup job does.
    pub(super) fn engine(&self) -> Option<Engine> {
        let program = self.spec.entrypoint.iter().chain(&self.spec.command).flatten().next();
        let is_server = program.is_none_or(|program| {
            program.starts_with('-') || matches!(program.as_str(), "postgres" | "mysqld" | "mariadbd")
        });
        let (repository, _) = self.image();
        match path::file_name(repository) {
            "postgres" | "postgresql" | "postgis" | "pgvector" | "timescaledb" if is_server => {
                Some(Engine::Postgres)
            }
            "mariadb" | "mysql" | "mysql-server" | "percona" if is_server => Some(Engine::Mysql),
            _ => None,
        }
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

    /// The oldest managed version that can replace the image's version. Software for PostgreSQL 11 may read
    /// catalogs that 12 dropped.
    fn version(&self, engine: Engine) -> Option<&'static str> {
        let numbers = |text: &str| text.split('.').map_while(|part| part.parse().ok()).collect::<Vec<u32>>();
        let (_, tag) = self.image();
        let mut wanted = numbers(tag.split('-').next()?);
        let (series_length, oldest_major) = if engine == Engine::Postgres { (1, 12) } else { (2, 10) };
        wanted.truncate(series_length);
        if *wanted.first()? < oldest_major {
            return None;
        }

        Software::Engine(engine)
            .recipes()
            .map(|recipe| recipe.version)
            .find(|version| numbers(version) >= wanted)
    }

    /// Translates the service's `TZ` variable, which determines what `NOW()` returns, into an engine setting.
    fn time_zone(&self, engine: Engine) -> Option<(String, String)> {
        let zone = self.variable(&["TZ"]).filter(|zone| settings::is_zone_name(zone))?;
        Some((settings::find(engine, "timezone")?.name.to_owned(), zone.clone()))
    }

    /// The engine's settings for the service's arguments, or `None` if an argument has no equivalent.
    fn settings(&self, engine: Engine) -> Option<Vec<(String, String)>> {
        let arguments = self.spec.command.iter().flatten().map(|argument| argument.trim_start_matches('-'));
        let setting = |argument: &str| {
            let (name, value) = argument.split_once('=')?;
            let setting = settings::find(engine, name)
                .or_else(|| settings::find(engine, &name.replace("transaction", "tx")))?;
            Some((setting.name.to_owned(), setting.values.parse(value, DATABASE_MEMORY_MIB)?))
        };
        arguments
            .filter(|argument| !is_listed(PLAIN_ARGUMENTS, &argument.to_lowercase().replace('_', "-")))
            .map(setting)
            .collect()
    }

    /// Whether `other` mounts a volume or folder that this service can write to.
    fn shares_data(&self, other: &v1::AppService) -> bool {
        let mut own = self.spec.mounts.values().filter(|mount| !mount.read_only && !mount.source.is_empty());
        own.any(|own| other.mounts.values().any(|mount| mount.kind == own.kind && mount.source == own.source))
    }
}

fn is_listed(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed == word)
}

/// The database in a URL such as `postgres://user@HOST:5432/NAME?options`.
fn database_in<'a>(url: &'a str, host: &str) -> Option<&'a str> {
    if !url.contains("://") {
        return None;
    }
    let (authority, rest) = LoginUrl::read(url).place().split_once('/')?;
    let database = rest.split('?').next()?;
    let is_on_host = authority.split(':').next() == Some(host);
    (is_on_host && !database.is_empty()).then_some(database)
}

impl Project {
    /// Removes the services that become managed databases. `has_files` reports whether a path of the folder has content.
    pub(super) fn replace_databases(
        &mut self,
        options: &ComposeOptions,
        before: Option<&v1::App>,
        has_files: &dyn Fn(&str) -> bool,
        read_file: ReadFile<'_>,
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
        for name in &names {
            let Some((form, engine)) = self.decide(name, options, before, has_files) else { continue };
            all.record.insert(format!("database.{name}"), form.recorded(engine));

            let service = &self.services[name];
            if form == Form::Container {
                continue;
            }

            if all.managed.iter().any(|database| database.engine == Some(engine)) {
                let message = texts::application_has_only_one_managed(&engine.product());
                self.report.refuse(&service.place, message, texts::name_other_service_with_container());
            }
            all.managed.push(managed(service, engine, before, read_file));
            all.hosts.extend(service.spec.aliases.iter().chain([name]).cloned());
            managed_ports.insert(name.clone(), engine.port());
            if !service.ports.is_empty() {
                let command = "scpctl db public NAME --allow CIDR";
                self.report
                    .note(&service.place, texts::managed_database_not_published(&name).colon(&command));
            }
        }

        super::service::separate(&mut self.services, &managed_ports);
        self.services.retain(|name, _| !all.hosts.contains(name));
        for service in self.services.values_mut() {
            service.spec.depends_on.retain(|name, _| !all.hosts.contains(name));
        }
        all
    }

    /// Decides whether a service is replaced, and reports the decision. Returns `None` if it is not a
    /// database.
    fn decide(
        &mut self,
        name: &str,
        options: &ComposeOptions,
        before: Option<&v1::App>,
        has_files: &dyn Fn(&str) -> bool,
    ) -> Option<(Form, Engine)> {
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
        let obstacle = self.obstacle(name, engine, has_files);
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

        Some((form, engine))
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
            other == name || (!self.services.contains_key(other) && service.shares_data(spec))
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

    /// Returns a reason why a managed database might not be able to replace the container, if there is one.
    fn obstacle(&self, name: &str, engine: Engine, has_files: &dyn Fn(&str) -> bool) -> Option<Text> {
        let service = &self.services[name];
        let (repository, tag) = service.image();
        let schema = service.schema(engine);
        if !["/library/postgres", "/library/mariadb", "/postgis/postgis"]
            .iter()
            .any(|suffix| format!("/{repository}").ends_with(suffix))
        {
            return Some(texts::image_not_stock_postgresql_postgis());
        }

        if service.version(engine).is_none() {
            return Some(texts::no_managed_version_matches_tag(&format!("{tag:?}")));
        }

        for (variable, value) in &service.env {
            let rest = ["POSTGRES_", "MARIADB_", "MYSQL_", "PG"]
                .iter()
                .find_map(|prefix| variable.strip_prefix(prefix));

            // Skip names that start with `PG_`. PostgreSQL reads variables such as `PGOPTIONS`, but not an
            // application's own `PG_PASS`.
            let rest = rest.filter(|rest| !rest.starts_with('_'));
            let is_default = value.is_empty() || *value == engine.port().to_string();
            let is_locale = variable == "LANG" || variable == "TZ" && service.time_zone(engine).is_none();
            if !is_default && (is_locale || rest.is_some_and(|rest| !is_listed(PLAIN_VARIABLES, rest))) {
                return Some(texts::sets_variable(&variable));
            }
        }

        for (target, mount) in service.spec.mounts.iter().filter(|(_, mount)| mount.kind != TMPFS) {
            if !DATA_DIRECTORIES.iter().any(|directory| path::is_within(target, directory)) {
                return Some(texts::mounts_target(&target));
            }
            if mount.kind == PACKAGE && !target.starts_with("/run/") && has_files(&mount.source) {
                return Some(texts::has_data_already(&mount.source));
            }
        }

        let others = || self.services.iter().filter(|(other, _)| *other != name).map(|(_, other)| other);
        let values = || others().flat_map(|other| other.env.values());
        let hosts = || service.spec.aliases.iter().map(String::as_str).chain([name]);
        let names_other_database = |url: &String| {
            hosts()
                .filter_map(|host| database_in(url, host))
                .any(|named| schema.is_none_or(|own| own != named))
        };

        let has_user = service
            .variable(&["MARIADB_USER", "MYSQL_USER", "MARIADB_USER_FILE", "MYSQL_USER_FILE"])
            .is_some();

        let has_own_command = service.spec.entrypoint.is_some() || service.settings(engine).is_none();
        let logs_in_as_root = engine == Engine::Mysql && (!has_user || values().any(|value| value == "root"));
        let has_second_database = values().any(names_other_database);
        let is_data_shared = others().any(|other| service.shares_data(&other.spec));
        let has_second_server = others().any(|other| other.engine() == Some(engine));

        let obstacles = [
            (has_own_command, texts::command_has_options_managed_database()),
            (schema.is_none(), texts::names_no_database_own_so()),
            (logs_in_as_root, texts::application_logs_in_as_root()),
            (has_second_database, texts::another_service_uses_second_database()),
            (is_data_shared, texts::another_service_mounts_data()),
            (has_second_server, texts::file_has_several_databases_engine()),
        ];
        obstacles.into_iter().find_map(|(applies, why)| applies.then_some(why))
    }
}

fn managed(service: &Service, engine: Engine, before: Option<&v1::App>, read_file: ReadFile<'_>) -> Database {
    let is_bound =
        before.is_some_and(|before| before.databases.iter().any(|database| database.engine == engine.word()));
    let settings = service.time_zone(engine).into_iter().chain(service.settings(engine).unwrap_or_default());

    let (repository, _) = service.image();
    let stock = StockDatabase {
        // Set the schema's name only if the database does not exist yet, as the official container image does.
        schema: if is_bound { None } else { service.schema(engine).cloned() },
        version: service.version(engine).map(str::to_owned),
        extension: repository.ends_with("/postgis").then(|| "postgis".to_owned()),
        // Match the official image, which sorts by en_US.utf8.
        locale: (engine == Engine::Postgres).then(|| "en-US".to_owned()),
        settings: settings.collect(),
        logins: service.logins(engine, read_file),
    };
    Database { engine: Some(engine), stock, ..Database::default() }
}
