//! Runs an engine's client programs, such as psql and `mariadb-dump`, through a tunnel to a database.

use std::process::{Child, Command, ExitStatus};

use scp_client::v1::{Database, Resource};
use scp_package::dump::{Engine, postgres_program, program_name};

use super::find;
use crate::{
    app::App,
    commands::tunnel,
    error::{CliError, Result},
};

/// To which database, and as whom.
#[derive(Debug, Clone, Copy)]
pub struct Who<'a> {
    pub name: &'a str,
    pub user: Option<&'a str>,
    /// Of those in it.
    pub database: Option<&'a str>,
    /// The connection only loads a dump, so the city does not record an export.
    pub imports: bool,
}

/// What a client program needs to connect through the tunnel.
#[derive(Clone)]
pub struct Target {
    /// The name of the managed database.
    pub name: String,
    pub engine: Engine,
    /// The engine's major version.
    pub version: Option<String>,
    /// The database within it.
    pub database: String,
    pub user: String,
    /// None: the program asks for it, or finds it in its environment.
    pub password: Option<String>,
    pub port: u16,
}

impl Target {
    pub fn postgres(&self, program: &str) -> Command {
        let mut command = postgres_program(program, self.version.as_deref());
        command.args(["--host=127.0.0.1", "--port", &self.port.to_string(), "--username", &self.user]);
        command.args(["--dbname", &self.database]);
        command.envs(self.password.iter().map(|password| ("PGPASSWORD", password)));
        command
    }

    /// The caller adds the database's name, after its own options.
    pub fn mariadb(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        // A password in ~/.my.cnf would win over ours.
        command.args(self.password.as_ref().map(|_| "--no-defaults"));
        command.args(["--host=127.0.0.1", "--port", &self.port.to_string(), "--user", &self.user]);
        // The tunnel has verified the city. The client of MariaDB 11 would warn that it cannot.
        command.arg("--skip-ssl-verify-server-cert");
        if let Some(password) = &self.password {
            command.env("MYSQL_PWD", password);
        } else if std::env::var_os("MYSQL_PWD").is_none() {
            command.arg("--password");
        }
        command
    }

    pub fn spawn(&self, command: &mut Command) -> Result<Child> {
        let package = match self.engine {
            Engine::Postgres => "postgresql-client",
            Engine::MariaDb => "mariadb-client",
        };
        command.spawn().map_err(|error| {
            CliError::failed(format!("{} cannot be started: {error}", program_name(command))).remedy(format!(
                "install it, as root: apt install {package}; or use another program: scpctl db connect {} --listen {}",
                self.name, self.port
            ))
        })
    }

    /// Runs a program to its end. It prints its own errors.
    pub fn run(&self, command: &mut Command) -> Result<()> {
        let status = wait(&mut self.spawn(command)?)?;
        match status.success() {
            true => Ok(()),
            false => Err(CliError::failed(format!("{} ended with an error", program_name(command)))),
        }
    }
}

pub fn wait(child: &mut Child) -> Result<ExitStatus> {
    child.wait().map_err(|error| CliError::failed(format!("cannot wait for the client program: {error}")))
}

/// Runs blocking `work` while a tunnel to the database is open.
pub async fn through_tunnel<T: Send + 'static>(
    who: Who<'_>,
    app: &App,
    work: impl FnOnce(&Target) -> Result<T> + Send + 'static,
) -> Result<T> {
    let database = find(who.name, app).await?;
    let tunnel = tunnel::Tunnel::open(0).await?;
    let spec = &database.spec;
    let target = Target {
        name: who.name.to_owned(),
        engine: if spec.engine == "mysql" { Engine::MariaDb } else { Engine::Postgres },
        version: spec.version.clone(),
        database: who.database.unwrap_or_else(|| spec.main(&database.name, &spec.databases)).to_owned(),
        user: who.user.unwrap_or_else(|| spec.main(&database.name, &spec.users)).to_owned(),
        password: None,
        port: tunnel.port,
    };
    let mut working = tokio::task::spawn_blocking(move || work(&target));
    let ended = tokio::select! {
        ended = &mut working => ended,
        () = carry(&database, tunnel, who.imports, app) => working.await,
    };
    ended.expect("the work does not panic")
}

async fn carry(database: &Resource<Database>, tunnel: tunnel::Tunnel, imports: bool, app: &App) {
    let Ok(client) = app.client().await else { return };
    let (client, id) = (client.clone(), database.id.clone());
    tunnel
        .serve(move || {
            let (client, id) = (client.clone(), id.clone());
            async move {
                if imports {
                    client.connect_for_import(&id).await
                } else {
                    client.connect_database(&id, None).await
                }
            }
        })
        .await;
}

fn is_utf8_locale() -> bool {
    let set = |name| std::env::var(name).ok().filter(|locale| !locale.is_empty());
    let locale = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().find_map(set).unwrap_or_default();
    locale.to_lowercase().replace('-', "").contains("utf8")
}

pub async fn connect(who: Who<'_>, listen: Option<u16>, arguments: &[String], app: &App) -> Result<()> {
    let Some(port) = listen else {
        let arguments = arguments.to_vec();
        let shell = move |target: &Target| match target.engine {
            Engine::Postgres => target.run(target.postgres("psql").args(arguments)),
            Engine::MariaDb => {
                let mut client = target.mariadb("mariadb");
                // The client takes a UTF-8 locale for utf8mb3, which lacks emoji.
                client.args(is_utf8_locale().then_some("--default-character-set=utf8mb4"));
                target.run(client.arg(&target.database).args(arguments))
            }
        };
        return through_tunnel(who, app, shell).await;
    };
    let database = find(who.name, app).await?;
    let tunnel = tunnel::Tunnel::open(port).await?;
    app.out.talk(format!("{} is at 127.0.0.1:{} until Ctrl-C.", database.name, tunnel.port));
    carry(&database, tunnel, false, app).await;
    Ok(())
}
