//! Loads a dump at most once, whatever became of earlier attempts.
//!
//! | engine | checkpoint | the next attempt |
//! |---|---|---|
//! | PostgreSQL | none, `committing` | repeats the import, unless the marker schema of its transaction exists |
//! | MariaDB | `empty` | repeats the import if the database is still empty, or empties a disposable one first; otherwise fails |
//! | MariaDB | `started` | fails: the database had other contents, and no transaction separates them from the dump |
//! | both | `done` | only removes the marker |
//!
//! It first ends the sessions of earlier attempts, which outlive a server that has lost power.

use std::{
    io::{self, BufRead, BufReader, Read},
    process::Stdio,
};

use scp_formats::dump::{Engine, Report, postgres_program};
use scp_model::{database::extensions, texts::nothing_imported};
use serde::{Deserialize, Serialize};

use super::{
    DefaultOwner, Dump, Login, Target,
    send::{INCOMPLETE, Import},
};
use crate::{
    Attempt, Error, Result,
    job::{Checkpoint, Outcome},
    text::count,
    texts,
};

const EMPTY: &str = "empty";
const STARTED: &str = "started";
const COMMITTING: &str = "committing";
const DONE: &str = "done";
/// Without this setting, the running statement of a cancelled import would keep its locks until it ends.
const ENDS_WITH_CLIENT: &str = "SET client_connection_check_interval = '2s'";
/// Magic bytes at the start of an archive in `pg_dump`'s custom format.
const ARCHIVE_MAGIC: &[u8; 5] = b"PGDMP";
/// Prefix of the comments at the start of an exported SQL dump that record the database's settings.
pub(super) const SETTING_COMMENT: &str = "-- Setting of the database: ";
/// Maximum bytes read while looking for the settings comments, to bound memory.
const COMMENTS_BYTES_MAX: u64 = 1 << 20;
/// Name of a table that exists while an import runs. MariaDB cannot import in one transaction, so this keeps
/// a partial import from being taken for a complete one.
const MARKER: &str = "scp_import_incomplete";
const MARIADB_TABLES: &str =
    "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()";
/// Query for the tables that belong to no extension.
const POSTGRES_TABLES: &str = "SELECT relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p') AND nspname !~ '^(pg_|information_schema$)'
    AND pg_class.oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e')";
/// Query for the extensions that the server has, and that only the platform can still install.
const UNINSTALLED_EXTENSIONS: &str = "SELECT name FROM pg_available_extension_versions
    GROUP BY name HAVING NOT bool_or(installed OR trusted OR NOT superuser) ORDER BY name";
const MARIADB_PROGRAMS: &str = "SELECT 1 FROM information_schema.routines WHERE routine_schema = DATABASE()
    UNION SELECT 1 FROM information_schema.events WHERE event_schema = DATABASE()";

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// `scpctl db import`, into any database.
    Import,
    /// The initial import by a push. If the database has tables, only the [recorded](super::record) dump is accepted, and changes nothing.
    Seed,
    /// The dump is part of a project import. The database was created for it, and also gets the database
    /// settings that the dump records.
    Restore,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Load {
    pub dump: Dump,
    pub purpose: Purpose,
    pub attempt: Option<Attempt>,
    /// The last checkpoint that an earlier attempt saved.
    pub checkpoint: Option<String>,
    /// Whether the database may be emptied: the operation created it, and no application is bound to it. Any
    /// other database may hold users' writes.
    pub is_disposable: bool,
    /// The applications that the dump's row security may not bind.
    pub default_owners: Vec<DefaultOwner>,
    /// Whether an earlier job has ended with [`Outcome::needed_sort_order`].
    pub has_requested_sort_order: bool,
    /// Whether an earlier job has ended with [`Outcome::needed_extensions`].
    pub has_requested_extensions: bool,
}

/// What the logical database had before a successful import.
#[derive(PartialEq, Eq)]
enum Loaded {
    /// It had this dump, and is unchanged.
    Already,
    IntoEmpty,
    /// It had, or may have had, other contents.
    BesideOthers,
}

impl Load {
    pub(super) fn new(dump: &Dump, purpose: Purpose, default_owners: Vec<DefaultOwner>) -> Self {
        Self {
            dump: dump.clone(),
            purpose,
            attempt: None,
            checkpoint: None,
            is_disposable: false,
            default_owners,
            has_requested_sort_order: false,
            has_requested_extensions: false,
        }
    }

    pub(crate) fn run(&self, target: &Target) -> Result<Outcome> {
        let import = Import { load: self, target };
        let context = target.context;
        let report = import.check()?;
        import.check_grants_are_kept(&report)?;
        import.check_role_is_stated(&report.roles)?;
        if let Some(order) = import.needed_sort_order(&report.region)? {
            return Ok(Outcome { needed_sort_order: Some(order), ..Outcome::default() });
        }

        let needed_extensions = import.needed_extensions(&report)?;
        if !needed_extensions.is_empty() {
            return Ok(Outcome { needed_extensions, ..Outcome::default() });
        }

        let loaded = match target.login.engine {
            Engine::Postgres => import.load_postgres(&report)?,
            Engine::MariaDb => import.load_mariadb(&report)?,
        };

        if loaded == Loaded::Already {
            context.say(&format!("{} was already imported into {}.", import.shown(), target.login.title()));
        } else {
            context.say(&format!("Imported {} into {}.", import.shown(), target.login.title()));
            for (note, times) in &report.notes {
                context.say(&format!("  adapted: {note} ({})", count(*times, "time")));
            }
            import.say_restricted(&report);
        }

        if loaded == Loaded::IntoEmpty && self.purpose != Purpose::Restore {
            import.adopt_settings(&report)?;
        }
        let region = import.dump_region(&report.region, loaded == Loaded::IntoEmpty)?;
        let refused_settings =
            if self.purpose == Purpose::Restore { apply_settings(target)? } else { Vec::new() };
        Ok(Outcome { refused_settings, region, ..Outcome::default() })
    }

    fn needs_empty_database(&self) -> bool {
        self.purpose != Purpose::Import && !self.dump.replace_data
    }

    fn has_reached(&self, checkpoint: &str) -> bool {
        self.checkpoint.as_deref() == Some(checkpoint)
    }
}

/// Describes what an import that ended at this checkpoint left in its database.
pub fn what_remains(checkpoint: &str, attempt: Attempt) -> String {
    match checkpoint {
        DONE => "all of the dump was imported, so do not import it again".into(),
        COMMITTING => format!(
            "do not import again if the schema {} exists: then all of the dump was imported",
            marker(attempt)
        ),
        _ => INCOMPLETE.into(),
    }
}

fn marker(attempt: Attempt) -> String {
    format!("scp_import_{}", attempt.operation.simple())
}

/// The session name by which later attempts find this attempt's database session.
fn session(attempt: Attempt) -> String {
    format!("{}_{}", marker(attempt), attempt.number)
}

fn io_failed(error: io::Error) -> Error {
    Error::failed(format!("the import failed: {error}"))
}

impl Import<'_> {
    fn save(&self, value: &str) -> io::Result<()> {
        let publishes = self.load.purpose == Purpose::Import && [COMMITTING, DONE].contains(&value);
        self.target.context.save(Checkpoint { value: value.into(), publishes })
    }

    fn earlier_sessions(&self) -> impl Iterator<Item = String> {
        let earlier = |attempt: Attempt| (1..attempt.number).map(move |number| Attempt { number, ..attempt });
        self.load.attempt.into_iter().flat_map(earlier).map(session)
    }

    fn announce(&self) {
        self.target.context.say(&format!("Importing the dump into {}.", self.target.login.title()));
    }

    /// The allowed extensions that a push has to install before its dump. A dump that will not be imported needs none.
    fn needed_extensions(&self, report: &Report) -> Result<Vec<String>> {
        let Self { load, target } = self;
        if load.purpose != Purpose::Seed || load.has_requested_extensions || report.extensions.is_empty() {
            return Ok(Vec::new());
        }
        if load.needs_empty_database() && !target.query(POSTGRES_TABLES)?.is_empty() {
            return Ok(Vec::new());
        }

        let is_needed = |name: &&str| {
            report.extensions.contains(*name) && extensions::built_in().any(|allowed| allowed == *name)
        };
        let uninstalled = target.query(UNINSTALLED_EXTENSIONS)?;
        Ok(uninstalled.lines().filter(is_needed).map(str::to_owned).collect())
    }

    fn load_postgres(&self, report: &Report) -> Result<Loaded> {
        let Self { load, target } = self;
        let marker = self.load.attempt.map(marker).unwrap_or_default();

        for session in self.earlier_sessions() {
            target.query(&format!(
                "SET ROLE NONE; SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = '{session}'"
            ))?;
        }

        let mut is_empty = load.purpose != Purpose::Import || load.dump.replace_data;
        let was_committed = load.has_reached(COMMITTING)
            && !target.query(&format!("SELECT to_regnamespace('{marker}')"))?.is_empty();
        if was_committed {
            // The marker schema shows that an earlier attempt committed the import, but that commit may not
            // have reached a replica. Commit a trivial change, which waits for replication.
            target.query(&format!("COMMENT ON SCHEMA {marker} IS 'complete'"))?;
        } else if !load.has_reached(DONE) {
            if load.needs_empty_database() && !target.query(POSTGRES_TABLES)?.is_empty() {
                return self.check_is_recorded(report).map(|()| Loaded::Already);
            }

            self.announce();
            if !target.has_contents().map_err(|error| error.because(nothing_imported()))? {
                is_empty = true;
                self.adopt_sort_order(&report.region)?;
            }

            let mut statements = Vec::new();
            if let Some(attempt) = load.attempt {
                statements.push(format!("{ENDS_WITH_CLIENT}; SET application_name = {}", session(attempt)));
            }
            if load.dump.replace_data {
                statements.push("DROP OWNED BY CURRENT_USER".to_owned());
            }
            if load.attempt.is_some() {
                statements.push(format!("CREATE SCHEMA {marker}"));
            }
            if let Some(statement) = self.record_statement(report)? {
                statements.push(statement);
            }

            let preamble = statements.join("; ");
            self.send_to_postgres(&preamble, report, || self.save(COMMITTING))?;
        }

        self.save(DONE).map_err(io_failed)?;
        if !report.roles.restricted().is_empty() {
            target.query("SELECT pg_catalog.scp_end_application_sessions()")?;
        }
        if load.attempt.is_some() && target.query(&format!("DROP SCHEMA IF EXISTS {marker}")).is_err() {
            target.context.say(&format!("warning: the empty schema {marker} remains, and can be dropped"));
        }

        Ok(if is_empty { Loaded::IntoEmpty } else { Loaded::BesideOthers })
    }

    fn load_mariadb(&self, report: &Report) -> Result<Loaded> {
        let Self { load, target } = self;
        let name = &self.target.login.name;

        for session in self.earlier_sessions() {
            // Tolerate an SQL error, because `KILL` fails if the earlier attempt's session has already ended.
            target.attempt(&format!("KILL CONNECTION (IS_USED_LOCK('{session}'))"))?;
        }

        let contents = format!("{MARIADB_TABLES}; {MARIADB_PROGRAMS}");
        match load.checkpoint.as_deref() {
            Some(DONE) => return Ok(Loaded::BesideOthers),
            Some(EMPTY) if load.is_disposable => {
                self.clear()?;
                target.context.say(&format!("warning: {} was emptied to repeat the import. Any other writes since its start are only in its backups", target.login.title()));
            }
            Some(EMPTY) if target.query(&contents)?.lines().all(|line| line == MARKER) => {}
            Some(_) => {
                return Err(Error::failed(format!("the import into {name} was interrupted by a failure of a server"))
                    .because(INCOMPLETE)
                    .remedy("import again if the dump replaces its tables, as those of mysqldump do; otherwise drop them first"));
            }
            None => {}
        }

        let is_seed = load.purpose != Purpose::Import;
        if load.needs_empty_database() && !self.has_no_tables()? {
            return self.check_is_recorded(report).map(|()| Loaded::Already);
        }

        self.announce();
        self.restrict_accounts(&report.accounts).map_err(|error| error.because(nothing_imported()))?;

        if load.dump.replace_data {
            self.clear()?;
        }

        let is_empty =
            is_seed || !target.has_contents().map_err(|error| error.because(nothing_imported()))?;
        if is_empty {
            self.adopt_sort_order(&report.region)?;
        }
        self.save(if is_empty { EMPTY } else { STARTED }).map_err(io_failed)?;

        let preamble = load
            .attempt
            .map(|attempt| format!("DO GET_LOCK('{}', 0);", session(attempt)))
            .unwrap_or_default();
        if is_seed {
            self.seed_mariadb(&preamble, report)?;
        } else {
            self.fill_mariadb(&preamble, report)?;
        }

        self.save(DONE).map_err(io_failed)?;
        Ok(if is_empty { Loaded::IntoEmpty } else { Loaded::BesideOthers })
    }

    /// Whether the database has no tables other than the import marker. If an interrupted import left tables,
    /// a restore drops them first, and any other import fails.
    fn has_no_tables(&self) -> Result<bool> {
        let Login { name, database, .. } = self.target.login;
        let tables = self.target.query(MARIADB_TABLES)?;
        let is_partial = tables.lines().any(|table| table == MARKER) && tables.lines().count() > 1;
        if !is_partial {
            return Ok(tables.lines().all(|table| table == MARKER));
        }

        if self.load.purpose == Purpose::Restore {
            self.clear()?;
            return Ok(true);
        }

        // Do not clear the partial import, because users may have written to the database since.
        Err(Error::failed(format!("an earlier import into {name} was interrupted"))
            .because(format!("its database {database} has a part of the dump, and the table {MARKER}"))
            .remedy(texts::import_again_replacing()))
    }

    fn fill_mariadb(&self, preamble: &str, report: &Report) -> Result<()> {
        self.send_to_mariadb(preamble, report)?;
        self.grant_privileges(&report.accounts)?;
        if let Some(sql) = self.record_statement(report)? {
            self.target.query(&sql)?;
        }
        Ok(())
    }

    /// Loads an application's initial dump into a MariaDB database. A failed load leaves the database without tables.
    fn seed_mariadb(&self, preamble: &str, report: &Report) -> Result<()> {
        self.target.query(&format!("CREATE TABLE IF NOT EXISTS {MARKER} (id INT PRIMARY KEY)"))?;
        if let Err(mut error) = self.fill_mariadb(preamble, report) {
            if self.clear().is_ok() {
                error.why.retain(|why| why != INCOMPLETE);
                error.why.push("nothing of the dump remains, so the command can be repeated".into());
            }
            return Err(error);
        }

        self.target.query(&format!("DROP TABLE IF EXISTS {MARKER}")).map(drop)
    }

    fn clear(&self) -> Result<()> {
        let schema = &self.target.login.database;
        let sql = format!(
            "SET @collation = @@collation_database; DROP DATABASE `{schema}`;
             EXECUTE IMMEDIATE CONCAT('CREATE DATABASE IF NOT EXISTS `{schema}` COLLATE ', @collation)"
        );
        self.target.query(&sql).map(drop)
    }
}

/// Applies the settings of the exported database, which a restore into an existing database leaves out.
/// Returns the settings that the engine refused.
fn apply_settings(target: &Target) -> Result<Vec<String>> {
    let mut dump = target.context.input().map_err(io_failed)?;
    let mut magic = [0; ARCHIVE_MAGIC.len()];
    if dump.read_exact(&mut magic).is_err() {
        return Ok(Vec::new());
    }

    let dump = io::Cursor::new(magic).chain(dump);
    let settings = if magic == *ARCHIVE_MAGIC {
        archived_settings(target, dump)?
    } else {
        commented_settings(dump, target.login.engine).map_err(io_failed)?
    };

    let name = &target.login.database;
    let mut refused = Vec::new();
    for setting in settings {
        let is_set = match target.login.engine {
            Engine::Postgres => set_default(target, &setting)?,
            Engine::MariaDb => target.attempt(&format!("ALTER DATABASE `{name}` {setting}"))?,
        };
        if !is_set {
            refused.push(setting.trim_end_matches(';').to_owned());
        }
    }

    Ok(refused)
}

/// Sets a default of a PostgreSQL database, given as `NAME TO VALUE`. Returns whether the engine has accepted it.
pub(super) fn set_default(target: &Target, setting: &str) -> Result<bool> {
    if target.attempt(&format!("ALTER DATABASE \"{}\" SET {setting}", target.login.database))? {
        return Ok(true);
    }

    // An application's own settings, whose names have a dot, need a routine of the platform.
    let name = setting.split(' ').next().unwrap_or_default().trim_matches('"');
    let is_own = name.contains('.') && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.".contains(c));
    let setting = setting.trim_end_matches(';');
    Ok(is_own && target.attempt(&format!("SET {setting}; SELECT pg_catalog.scp_keep_setting('{name}')"))?)
}

fn archived_settings(target: &Target, mut archive: impl Read + Send + 'static) -> Result<Vec<String>> {
    // With an empty list of objects to restore, `pg_restore` prints only the database's own properties, and
    // stops reading after the table of contents.
    let mut restore = postgres_program("pg_restore", None);
    restore
        .args(["--create", "--use-list=/dev/null", "--file=-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());

    let mut child = target.spawn(&mut restore)?;
    let mut input = child.stdin.take().expect("its input is a pipe");
    std::thread::spawn(move || io::copy(&mut archive, &mut input));

    let output = child.wait_with_output().ok().filter(|output| output.status.success());
    let output = output.ok_or_else(|| Error::failed("pg_restore cannot read the database's settings"))?;
    Ok(postgres_settings(&String::from_utf8_lossy(&output.stdout)).map(str::to_owned).collect())
}

/// What follows `SET` in each `ALTER DATABASE … SET`.
pub(super) fn postgres_settings(sql: &str) -> impl Iterator<Item = &str> {
    sql.lines().filter_map(|line| {
        let (_, setting) = line.strip_prefix("ALTER DATABASE ")?.split_once(" SET ")?;
        Some(setting)
    })
}

/// Reads the database's settings from a dump's leading comments. Stops at the first statement, because row
/// data could look like such a comment.
fn commented_settings(dump: impl Read, engine: Engine) -> io::Result<Vec<String>> {
    // Accept only a plain collation name, because MariaDB's client would also execute client commands
    // embedded in the statement.
    let is_collation = |text: &str| {
        text.strip_prefix("COLLATE ")
            .is_some_and(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'))
    };

    let mut settings = Vec::new();
    for line in BufReader::new(dump.take(COMMENTS_BYTES_MAX)).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        if !line.starts_with("-- ") {
            break;
        }
        if let Some(setting) = line.strip_prefix(SETTING_COMMENT)
            && (engine == Engine::Postgres || is_collation(setting))
        {
            settings.push(setting.to_owned());
        }
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_come_only_from_the_first_comments_and_mariadb_gets_only_a_collation() {
        let dump = format!(
            "-- Header\n{SETTING_COMMENT}COLLATE latin1_bin\n{SETTING_COMMENT}work_mem TO '8MB';\n\
             {SETTING_COMMENT}COLLATE x; SELECT 1\nCOPY t FROM stdin;\n{SETTING_COMMENT}COLLATE of_a_row\n"
        );
        let read = |engine| commented_settings(dump.as_bytes(), engine).unwrap();
        assert_eq!(read(Engine::MariaDb), ["COLLATE latin1_bin"]);
        assert_eq!(read(Engine::Postgres)[1..], ["work_mem TO '8MB';", "COLLATE x; SELECT 1"]);
    }
}
