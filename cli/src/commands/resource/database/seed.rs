//! Imports a dump into a database that has no tables, for `scpctl app push` and `scpctl project import`.

use std::{
    io::{Read, Seek},
    path::Path,
    process::{Command, Stdio},
};

use scp_client::v1::{Database, DatabaseUser, Resource};
use scp_package::dump::Engine;

use super::{
    import,
    programs::{self, Target, Who},
};
use crate::{
    app::App,
    error::{CliError, Result},
    files,
};

/// Of the custom format of `pg_dump`.
const ARCHIVE_MAGIC: &[u8; 5] = b"PGDMP";
/// MariaDB cannot import in one transaction. This table exists meanwhile, so a part is never taken for the whole.
const MARKER: &str = "scp_import_incomplete";
const MARIADB_TABLES: &str =
    "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()";
/// Without those of extensions.
const POSTGRES_TABLES: &str = "SELECT relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p') AND nspname !~ '^(pg_|information_schema$)'
    AND pg_class.oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e')";

#[derive(Clone, Copy)]
pub struct Seed<'a> {
    pub database: &'a Resource<Database>,
    pub schema: &'a str,
    pub user: &'a DatabaseUser,
    pub file: &'a Path,
    pub interrupted: Interrupted,
}

/// What to do with the tables of an import into MariaDB that was interrupted.
#[derive(Clone, Copy)]
pub enum Interrupted {
    /// Somebody may have written to the database since.
    Refuse,
    /// The database was created for this dump, and nothing uses it yet.
    Replace,
}

pub async fn seed(seed: Seed<'_>, app: &App) -> Result<()> {
    let Seed { database, schema, user, file, interrupted } = seed;
    let who = Who { name: &database.id, user: Some(&user.name), database: Some(schema), imports: true };
    let args = import::Args::of(&database.name, schema, file);
    let (name, password) = (database.name.clone(), user.password.clone());
    let (owned, out, flags) = (args.clone(), app.out, args.flags(app));
    let report = programs::through_tunnel(who, app, move |target| {
        let target = &Target { name, password: Some(password), ..target.clone() };
        into_empty(target, interrupted, || {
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

/// Applies the `ALTER DATABASE … SET` of a PostgreSQL archive, which a restore into an existing database leaves out.
/// Returns the settings that the engine refused.
pub async fn seed_settings(seed: Seed<'_>, app: &App) -> Result<Vec<String>> {
    let Seed { database, schema, user, file, .. } = seed;
    let who = Who { name: &database.id, user: Some(&user.name), database: Some(schema), imports: true };
    let (name, password) = (database.name.clone(), user.password.clone());
    let mut archive = std::fs::File::open(file).map_err(|error| CliError::file(file, &error))?;
    let mut magic = [0; ARCHIVE_MAGIC.len()];
    if archive.read_exact(&mut magic).and_then(|()| archive.rewind()).is_err() || magic != *ARCHIVE_MAGIC {
        return Ok(Vec::new());
    }
    programs::through_tunnel(who, app, move |target| {
        let target = &Target { name, password: Some(password), ..target.clone() };
        // With an empty list it prints only the database's own properties.
        let mut restore = Command::new("pg_restore");
        restore.args(["--create", "--use-list=/dev/null", "--file=-"]).stdin(archive).stdout(Stdio::piped());
        let output = target.spawn(&mut restore)?.wait_with_output().ok().filter(|it| it.status.success());
        let output =
            output.ok_or_else(|| CliError::failed("pg_restore cannot read the database's settings"))?;
        let sql = String::from_utf8_lossy(&output.stdout);
        let settings =
            sql.lines().filter_map(|it| Some(it.strip_prefix("ALTER DATABASE ")?.split_once(" SET ")?.1));
        let is_refused =
            |it: &&str| query(target, &format!("ALTER DATABASE \"{}\" SET {it}", target.database)).is_err();
        Ok(settings.filter(is_refused).map(|it| it.trim_end_matches(';').to_owned()).collect())
    })
    .await
}

/// Runs `import` unless there are tables. If it fails, there are none afterwards.
fn into_empty<T>(
    target: &Target,
    interrupted: Interrupted,
    import: impl FnOnce() -> Result<T>,
) -> Result<Option<T>> {
    if target.engine == Engine::Postgres {
        return query(target, POSTGRES_TABLES)?.is_empty().then(import).transpose();
    }
    let (name, schema, tables) = (&target.name, &target.database, query(target, MARIADB_TABLES)?);
    let clear = format!(
        "SET @collation = @@collation_database; DROP DATABASE `{schema}`;
         EXECUTE IMMEDIATE CONCAT('CREATE DATABASE IF NOT EXISTS `{schema}` COLLATE ', @collation)"
    );
    let is_partial = tables.lines().any(|table| table == MARKER) && tables.lines().count() > 1;
    match interrupted {
        Interrupted::Replace if is_partial => drop(query(target, &clear)?),
        Interrupted::Refuse if is_partial => {
            return Err(CliError::failed(format!("an earlier import into {name} was interrupted"))
                .because(format!("its database {schema} has a part of the dump, and the table {MARKER}"))
                .remedy(format!(
                    "drop all its tables and push again. If it holds nothing else, delete it instead: scpctl db delete {name}"
                )));
        }
        _ if tables.lines().any(|table| table != MARKER) => return Ok(None),
        Interrupted::Replace | Interrupted::Refuse => {}
    }
    query(target, &format!("CREATE TABLE IF NOT EXISTS {MARKER} (id INT PRIMARY KEY)"))?;
    let imported = import().map_err(|mut error| {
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
