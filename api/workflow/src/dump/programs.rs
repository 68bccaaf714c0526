//! Runs an engine's client programs, such as psql and `mariadb-dump`, through a tunnel to a database.

use std::process::{Child, Command, ExitStatus, Stdio};

use scp_client::v1::{Database, Resource};
use scp_formats::dump::{Engine, postgres_program, program_name};
use serde::{Deserialize, Serialize};

use super::DatabaseLogin;
use crate::{Error, Exit, Result, job::Context, texts};

/// Messages with which the client programs report a lost session, for example in a failover.
const LOST_CONNECTION: [&str; 6] = [
    "connection to server was lost",
    "server closed the connection unexpectedly",
    "SSL SYSCALL error",
    "terminating connection",
    "Lost connection to",
    "has gone away",
];

/// Queries that return a row if the logical database has any object of its users.
const POSTGRES_CONTENTS: &str = "
    SELECT 1 FROM (SELECT oid, relnamespace FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'S', 'f')
        UNION ALL SELECT oid, pronamespace FROM pg_proc) object
    JOIN pg_namespace n ON n.oid = relnamespace AND nspname !~ '^(pg_|information_schema$)'
    WHERE object.oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e')
    UNION ALL SELECT 1 FROM pg_largeobject_metadata LIMIT 1";
const MARIADB_CONTENTS: &str = "SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE()
    UNION SELECT 1 FROM information_schema.routines WHERE routine_schema = DATABASE()
    UNION SELECT 1 FROM information_schema.events WHERE event_schema = DATABASE()";

pub(crate) fn is_lost_connection(message: &str) -> bool {
    LOST_CONNECTION.iter().any(|phrase| message.contains(phrase))
}

/// A [`DatabaseLogin`] with its defaults filled in.
#[derive(Clone, Serialize, Deserialize)]
pub struct Login {
    /// The managed database's id, name and project.
    pub id: String,
    pub name: String,
    pub project: Option<String>,
    pub engine: Engine,
    /// The engine's major version.
    pub version: Option<String>,
    /// The logical database, and whether the request named it.
    pub database: String,
    pub is_database_stated: bool,
    /// All logical databases of the managed database.
    #[serde(default)]
    pub databases: Vec<String>,
    /// Whether the owner has chosen the locale, which then overrides a dump's.
    #[serde(default)]
    pub is_locale_stated: bool,
    /// See [`Database::keeps_grants`].
    #[serde(default)]
    pub keeps_grants: bool,
    /// Whether the logical database is known to have row security and restricted roles.
    #[serde(default)]
    pub has_row_security: bool,
    pub user: String,
    #[serde(default)]
    pub is_read_only: bool,
    /// If `None`, the program prompts for the password, or finds it in its environment.
    pub password: Option<String>,
}

impl Login {
    pub fn new(request: &DatabaseLogin, found: &Resource<Database>) -> Self {
        let Resource { id, name, spec, project, .. } = found.clone();
        let request = request.clone();
        let is_database_stated = request.database.is_some();
        let database = request.database.unwrap_or_else(|| spec.main(&name, &spec.databases).into());
        let user = request.user.unwrap_or_else(|| spec.main_user(&name).into());
        Self {
            project: project.map(|project| project.name),
            engine: if spec.engine == "mysql" { Engine::MariaDb } else { Engine::Postgres },
            keeps_grants: spec.keeps_grants,
            has_row_security: spec.row_security.contains_key(&database),
            is_database_stated,
            database,
            is_read_only: spec.read_only_users.contains(&user),
            user,
            password: request.password,
            is_locale_stated: spec.locale.is_some(),
            databases: spec.databases,
            version: spec.version,
            id,
            name,
        }
    }

    /// The database's name for messages: `shop`, or `database orders of shop`.
    pub fn title(&self) -> String {
        let Self { name, database, .. } = self;
        if self.is_database_stated { format!("database {database} of {name}") } else { name.clone() }
    }

    /// The same login for another logical database.
    pub(super) fn in_database(&self, database: &str) -> Self {
        Self { database: database.into(), is_database_stated: true, ..self.clone() }
    }

    pub fn checkpoint_name(&self) -> String {
        format!("{}/{}", self.id, self.database)
    }
}

/// What a client program needs to connect.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub login: &'a Login,
    pub(super) context: &'a dyn Context,
    pub(super) port: u16,
}

impl<'a> Target<'a> {
    pub fn new(login: &'a Login, context: &'a dyn Context) -> Self {
        Self { login, context, port: context.port() }
    }

    pub fn postgres(&self, program: &str) -> Command {
        let mut command = postgres_program(program, self.login.version.as_deref());
        command.args(["--host=127.0.0.1", "--port", &self.port.to_string(), "--username", &self.login.user]);
        command.args(["--dbname", &self.login.database]).stderr(self.context.errors());
        command.envs(self.login.password.iter().map(|password| ("PGPASSWORD", password)));
        command
    }

    /// Builds a command for a MariaDB client program. The caller adds the database's name, after its own
    /// options.
    pub fn mariadb(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        // Skip option files, because a password in `~/.my.cnf` would override ours.
        command.args(self.login.password.as_ref().map(|_| "--no-defaults"));
        command.args(["--host=127.0.0.1", "--port", &self.port.to_string(), "--user", &self.login.user]);
        // The tunnel has already verified the city's certificate. Without this option, MariaDB 11's client
        // would warn that it cannot verify the server.
        command.arg("--skip-ssl-verify-server-cert").stderr(self.context.errors());

        if let Some(password) = &self.login.password {
            command.env("MYSQL_PWD", password);
        } else if std::env::var_os("MYSQL_PWD").is_none() {
            command.arg("--password");
        }

        command
    }

    pub fn spawn(&self, command: &mut Command) -> Result<Child> {
        let package = match self.login.engine {
            Engine::Postgres => "postgresql-client",
            Engine::MariaDb => "mariadb-client",
        };

        command.spawn().map_err(|error| {
            Error::failed(format!("{} cannot be started: {error}", program_name(command))).remedy(format!(
                "install it, as root: apt install {package}; or use another program: scpctl db connect {} --listen {}",
                self.login.name, self.port
            ))
        })
    }

    /// Returns the rows of a query, from a session of its own.
    pub(super) fn query(&self, sql: &str) -> Result<String> {
        let Login { name, engine, database, .. } = self.login;
        let mut client = match engine {
            Engine::Postgres => self.postgres("psql"),
            Engine::MariaDb => self.mariadb("mariadb"),
        };
        match engine {
            Engine::Postgres => {
                client.args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--command", sql])
            }
            Engine::MariaDb => client.args(["--batch", "--skip-column-names", "--execute", sql, database]),
        };

        let child = self.spawn(client.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()))?;
        let failed = |why: &str| {
            let exit = if is_lost_connection(why) { Exit::Unavailable } else { Exit::Failed };
            Error::new(exit, "failed", format!("the database {name} cannot be queried"))
                .because(why.trim())
                .remedy(format!("check the password, and that the database is ready: scpctl db show {name}"))
        };

        let output = child.wait_with_output().map_err(|error| failed(&error.to_string()))?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
            false => Err(failed(&String::from_utf8_lossy(&output.stderr))),
        }
    }

    pub(super) fn has_contents(&self) -> Result<bool> {
        let rows = self.query(match self.login.engine {
            Engine::Postgres => POSTGRES_CONTENTS,
            Engine::MariaDb => MARIADB_CONTENTS,
        })?;
        Ok(!rows.is_empty())
    }

    /// The logins for those logical databases that have contents.
    pub(super) fn databases_with_contents(&self) -> Result<Vec<Login>> {
        let mut found = Vec::new();
        for database in &self.login.databases {
            let login = self.login.in_database(database);
            if (Target { login: &login, ..*self }).has_contents()? {
                found.push(login);
            }
        }
        Ok(found)
    }

    /// Returns whether the engine has accepted a statement. Only a lost connection is an error.
    pub(super) fn attempt(&self, sql: &str) -> Result<bool> {
        match self.query(sql) {
            Err(error) if error.exit == Exit::Unavailable => Err(error),
            outcome => Ok(outcome.is_ok()),
        }
    }

    /// Runs a program to its end. It prints its own errors.
    pub fn run(&self, command: &mut Command) -> Result<()> {
        let status = wait(&mut self.spawn(command)?)?;
        match status.success() {
            true => Ok(()),
            false => Err(Error::failed(texts::program_ended_with_error(&program_name(command)))),
        }
    }
}

pub fn wait(child: &mut Child) -> Result<ExitStatus> {
    child.wait().map_err(|error| Error::failed(format!("cannot wait for the client program: {error}")))
}
