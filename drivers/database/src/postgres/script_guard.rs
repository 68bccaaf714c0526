//! Keeps a tenant's objects from hijacking the installation script of an untrusted extension.
//!
//! The script runs as the superuser, with the extension's schema on its search path, and tenants own that schema. A function,
//! operator or type there could be a better match for a name in the script than the intended one. So the installation is refused
//! while such an object exists, and none can be created, renamed or moved between that check and the end of the transaction.
//! A script with dynamic SQL can compose any name, so it tolerates only tables whose types cannot run a tenant's code.

use std::{
    collections::{BTreeSet, HashSet},
    fs, io,
    path::Path,
    time::Duration,
};

use postgres_protocol::escape::escape_literal;
use tokio::time::{Instant, sleep};
use tokio_postgres::Client;

use super::column;

/// Statements that lock the system catalogs, so that tenants cannot create objects during an installation.
/// Revoking `CREATE` would not suffice, because the schema's owner can grant it again.
const LOCK: &str = "SET LOCAL lock_timeout = '1s';
    LOCK pg_namespace, pg_proc, pg_operator, pg_type, pg_attribute, pg_cast IN SHARE ROW EXCLUSIVE MODE";
const WRITERS: &str = "
    SELECT transactionid FROM pg_locks JOIN pg_stat_activity USING (pid)
    WHERE locktype = 'transactionid' AND granted AND datname = current_database() AND pid <> pg_backend_pid()";
/// Query for a tenant's function whose name marks it as deprecated by PostGIS. It would allow SQL injection: PostGIS's
/// update scripts find such functions in any schema, and paste their schemas and definitions into statements.
const REWRITTEN_BY_POSTGIS: &str = "
    SELECT p.oid::regprocedure FROM pg_proc p JOIN pg_roles r ON r.oid = proowner AND NOT rolsuper
    WHERE proname ~ 'deprecated.by.postgis' LIMIT 1";
/// Query for the objects that a name in a script can resolve to, and whether using each can run a tenant's
/// code. Types are included, because a call with one argument can resolve to a cast to the type of that name
/// (unless it is a row type). A row type or its array type can run code through casts and through column
/// types such as domains; in both cases the query lists the row type.
const OBJECTS: &str = "
    WITH casts AS (SELECT unnest(ARRAY[castsource, casttarget]) FROM pg_cast)
    SELECT proname, pronamespace, proowner, true FROM pg_proc
    UNION SELECT oprname, oprnamespace, oprowner, true FROM pg_operator
    UNION SELECT typname, typnamespace, typowner, typelem = 0 FROM pg_type WHERE typtype <> 'c'
    UNION SELECT typname, typnamespace, typowner, true FROM pg_type t WHERE typtype = 'c' AND (
        t.oid IN (TABLE casts) OR t.typarray IN (TABLE casts) OR t.typrelid IN (
            SELECT attrelid FROM pg_attribute JOIN pg_type c ON c.oid = atttypid
            JOIN pg_roles r ON r.oid = c.typowner AND NOT rolsuper
            WHERE c.typtype <> 'e' OR c.oid IN (TABLE casts)))";
const WRITERS_END_WITHIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of objects listed in the error message, so that its advice is not cut off when the message is truncated.
const NAMED_MAX: usize = 10;

/// Returns the start of a query that defines `needed`: the extension and all extensions that it requires.
fn with_needed(extension: &str) -> String {
    format!(
        "WITH RECURSIVE available AS (
            SELECT v.name, v.version, v.trusted, v.schema, v.requires, e.installed_version IS NOT NULL AS installed
            FROM pg_available_extension_versions v JOIN pg_available_extensions e
                ON e.name = v.name AND e.default_version = v.version
        ), needed AS (
            SELECT * FROM available WHERE name = {}
            UNION SELECT available.* FROM available JOIN needed ON available.name = ANY (needed.requires)
        )",
        escape_literal(extension)
    )
}

/// Keeps a tenant's objects from hijacking an extension's installation script. Call it in the installing
/// transaction, at `READ COMMITTED`, with only `pg_catalog` on the search path.
pub(super) async fn protect(
    client: &Client,
    scripts: &Path,
    extension: &str,
    schema: &str,
) -> io::Result<()> {
    let needed = with_needed(extension);
    // Only untrusted extensions need the guard, because tenants can install trusted ones themselves.
    let untrusted = format!("{needed} SELECT name FROM needed WHERE NOT trusted AND NOT installed");
    if column(client, &untrusted).await?.is_empty() {
        return Ok(());
    }

    // Check before locking, because a refused installation is retried until the tenant acts, and must not
    // take the locks each time.
    check_objects(client, scripts, extension, schema, Step::Install).await?;
    column(client, LOCK).await?;
    wait_for_writers(client).await?;
    check_objects(client, scripts, extension, schema, Step::Install).await
}

/// Waits for open transactions, which may have created objects that are not visible yet. Locking the catalogs
/// does not wait for them, because PostgreSQL releases a catalog's lock before the commit.
async fn wait_for_writers(client: &Client) -> io::Result<()> {
    let until = Instant::now() + WRITERS_END_WITHIN;
    let mut open = column(client, WRITERS).await?;
    while !open.is_empty() {
        if Instant::now() > until {
            return Err(io::Error::other("a transaction that has written is still open. End it"));
        }
        sleep(POLL_INTERVAL).await;
        let current = column(client, WRITERS).await?;
        open.retain(|id| current.contains(id));
    }

    Ok(())
}

/// Which of an extension's scripts will run.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    Install,
    Update,
}

/// Fails if one of the extension's scripts, which are in `scripts`, could call a tenant's object instead of
/// the intended one.
pub(super) async fn check_objects(
    client: &Client,
    scripts: &Path,
    extension: &str,
    schema: &str,
    step: Step,
) -> io::Result<()> {
    if extension.starts_with("postgis")
        && let Some(function) = column(client, REWRITTEN_BY_POSTGIS).await?.pop()
    {
        return Err(io::Error::other(format!(
            "its updates would rewrite the function {function} as the superuser. Rename that function"
        )));
    }

    let needed = with_needed(extension);
    let scripts = scripts.to_owned();

    let objects = format!(
        "{needed} SELECT object.name FROM ({OBJECTS}) object (name, namespace, owner, runs_code)
        JOIN pg_roles ON pg_roles.oid = owner AND NOT rolsuper JOIN pg_namespace n ON n.oid = namespace
        WHERE (nspname = {} OR nspname IN (SELECT schema FROM needed)
            OR n.oid IN (SELECT extnamespace FROM pg_extension JOIN needed ON extname = needed.name))",
        escape_literal(schema)
    );

    let names: BTreeSet<String> = column(client, &objects).await?.into_iter().collect();
    if names.is_empty() {
        return Ok(());
    }

    let composable = column(client, &format!("{objects} AND runs_code")).await?;

    // An update can run any of the extension's scripts, so check them all. An empty version does that,
    // because a version without its own script selects all scripts.
    let version = match step {
        Step::Install => "version",
        Step::Update => "''",
    };

    let versions = column(client, &format!("{needed} SELECT name || '--' || {version} FROM needed")).await?;
    let used = tokio::task::spawn_blocking(move || used_by_scripts(&scripts, &names, &composable, &versions));
    let used: Vec<String> = used.await.map_err(io::Error::other)??.into_iter().collect();
    if used.is_empty() {
        return Ok(());
    }

    Err(io::Error::other(format!(
        "its script runs as the superuser, and could use these functions, operators, types or tables of the database's users: {}. \
         Move them to another schema until the script has run",
        used[..used.len().min(NAMED_MAX)].join(", ")
    )))
}

/// Returns those of `names` that the extension scripts for `versions` (each `NAME--VERSION`) use. For a version without
/// its own script, all of the extension's scripts are searched, because it is installed through earlier versions. A
/// script with dynamic SQL can build any name, so it counts as using all of `composable`.
fn used_by_scripts(
    dir: &Path,
    names: &BTreeSet<String>,
    composable: &[String],
    versions: &[String],
) -> io::Result<BTreeSet<String>> {
    let mut used = BTreeSet::new();
    for version in versions {
        let own_script = format!("{version}.sql");
        let any_script = format!("{}--", version.split("--").next().unwrap_or_default());
        let prefix = if dir.join(&own_script).exists() { own_script } else { any_script };
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if !entry.file_name().to_string_lossy().starts_with(&prefix) {
                continue;
            }

            let script = String::from_utf8_lossy(&fs::read(entry.path())?).into_owned();
            used.extend(used_by(names, &script));
            if !composable.is_empty() && has_dynamic_sql(&script) {
                used.extend(composable.iter().cloned());
            }
        }
    }
    Ok(used)
}

/// Whether a script has an `EXECUTE` other than that of a grant or a trigger.
fn has_dynamic_sql(script: &str) -> bool {
    let is_static =
        |rest: &str| matches!(rest.split_whitespace().next(), Some("on" | "function" | "procedure"));
    !script.to_ascii_lowercase().split("execute").skip(1).all(is_static)
}

/// Returns those of `names` that occur as words in a script. An operator always counts, because `IN`, `CASE`
/// and others use one without naming it.
fn used_by(names: &BTreeSet<String>, script: &str) -> Vec<String> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let script = script.to_ascii_lowercase();
    let words: HashSet<&str> = script.split(|c| !is_word(c)).filter(|word| !word.is_empty()).collect();
    let is_used = |name: &&String| {
        let name = name.to_ascii_lowercase();
        if name.chars().all(is_word) {
            return words.contains(name.as_str());
        }
        let is_operator = name.chars().all(|c| c.is_ascii_punctuation());
        is_operator || script.contains(&name)
    };
    names.iter().filter(is_used).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_and_triggers_are_not_dynamic_sql() {
        assert!(has_dynamic_sql("DO $$ BEGIN EXECUTE'SELECT st_' || kind || '()'; END $$"));
        assert!(!has_dynamic_sql("GRANT EXECUTE ON FUNCTION f TO r; CREATE TRIGGER t EXECUTE FUNCTION f()"));
    }

    #[test]
    fn a_script_uses_its_words_and_any_operator() {
        let names = BTreeSet::from(["format", "form", "=", "odd name", "taxa_média"].map(String::from));
        assert_eq!(used_by(&names, r#"SELECT FORMAT('%s', "odd name"(1))"#), ["=", "format", "odd name"]);
    }
}
