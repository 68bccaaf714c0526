//! Imports a dump into a database that has no tables, for `scpctl app push`.

use std::{path::Path, process::Stdio};

use scp_client::v1::{Database, DatabaseUser, Resource};

use super::{
    import,
    programs::{self, Target, Who},
};
use crate::{
    app::App,
    dump::Engine,
    error::{CliError, Result},
    files,
};

/// MariaDB cannot import in one transaction. This table exists meanwhile, so a part is never taken for the whole.
const MARKER: &str = "scp_import_incomplete";
const MARIADB_TABLES: &str =
    "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()";
/// Without those of extensions.
const POSTGRES_TABLES: &str = "SELECT relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p') AND nspname !~ '^(pg_|information_schema$)'
    AND pg_class.oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e')";

pub struct Seed<'a> {
    pub database: &'a Resource<Database>,
    pub schema: &'a str,
    pub user: &'a DatabaseUser,
    pub file: &'a Path,
}

pub async fn seed(seed: Seed<'_>, app: &App) -> Result<()> {
    let Seed { database, schema, user, file } = seed;
    let who = Who { name: &database.id, user: Some(&user.name), database: Some(schema) };
    let args = import::Args::of(&database.name, schema, file);
    let (name, password) = (database.name.clone(), user.password.clone());
    let (owned, out, flags) = (args.clone(), app.out, args.flags(app));
    let report = programs::through_tunnel(who, app, move |target| {
        let target = &Target { name, password: Some(password), ..target.clone() };
        into_empty(target, || {
            out.talk(format!("Importing the dump into {}.", target.name));
            import::import(&owned, flags, target, out)
        })
    });
    match report.await? {
        Some(report) => import::summarise(&args, &report, app),
        None => {
            app.out.talk(format!("{} is not imported: {} has tables.", files::shown(file), database.name))
        }
    }
    Ok(())
}

/// Runs `import` unless there are tables. If it fails, there are none afterwards.
fn into_empty<T>(target: &Target, import: impl FnOnce() -> Result<T>) -> Result<Option<T>> {
    if target.engine == Engine::Postgres {
        return query(target, POSTGRES_TABLES)?.is_empty().then(import).transpose();
    }
    let (name, schema, tables) = (&target.name, &target.database, query(target, MARIADB_TABLES)?);
    if tables.lines().any(|table| table == MARKER) && tables.lines().count() > 1 {
        return Err(CliError::failed(format!("an earlier import into {name} was interrupted"))
            .because(format!("its database {schema} has a part of the dump, and the table {MARKER}"))
            .remedy(format!(
                "drop all its tables and push again. If it holds nothing else, delete it instead: scpctl db delete {name}"
            )));
    }
    if tables.lines().any(|table| table != MARKER) {
        return Ok(None);
    }
    query(target, &format!("CREATE TABLE IF NOT EXISTS {MARKER} (id INT PRIMARY KEY)"))?;
    let imported = import().map_err(|mut error| {
        let clear = format!(
            "SET @collation = @@collation_database; DROP DATABASE `{schema}`;
             EXECUTE IMMEDIATE CONCAT('CREATE DATABASE IF NOT EXISTS `{schema}` COLLATE ', @collation)"
        );
        if query(target, &clear).is_ok() {
            error.why.retain(|why| why != import::INCOMPLETE);
            error.why.push(format!("{name} is empty again, so the push can be repeated"));
        }
        error
    })?;
    query(target, &format!("DROP TABLE IF EXISTS {MARKER}")).map(|_| Some(imported))
}

fn query(target: &Target, sql: &str) -> Result<String> {
    let mut client = match target.engine {
        Engine::Postgres => target.postgres("psql"),
        Engine::MariaDb => target.mariadb("mariadb"),
    };
    match target.engine {
        Engine::Postgres => client.args(["--no-psqlrc", "--no-align", "--tuples-only", "--command", sql]),
        Engine::MariaDb => {
            client.args(["--batch", "--skip-column-names", "--execute", sql, &target.database])
        }
    };
    let child = target.spawn(client.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    let failed = |why: &str| {
        CliError::failed(format!("the database {} cannot be queried", target.name))
            .because(why.trim())
            .remedy(format!("push again when it is ready: scpctl db show {}", target.name))
    };
    let output = child.wait_with_output().map_err(|error| failed(&error.to_string()))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(failed(&String::from_utf8_lossy(&output.stderr))),
    }
}
