//! Writes a dump that an import reads back exactly.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Write},
    net::Ipv4Addr,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
};

use scp_formats::dump::{Engine, GRANT_COMMENT};
use tokio::{net::TcpListener, runtime::Handle};

use super::{
    exact,
    load::{SETTING_COMMENT, postgres_settings},
    programs::{self, Login, Target},
};
use crate::{Error, Result, texts};

/// Query for the tables with `FORCE ROW LEVEL SECURITY`, which hides rows even from the owner. For each it
/// returns `table (columns)` for use in `COPY`, and the table's name.
const FORCED_TABLES: &str = "
    SELECT oid::regclass || coalesce((
        SELECT ' (' || string_agg(quote_ident(attname), ', ' ORDER BY attnum) || ')' FROM pg_attribute
        WHERE attrelid = pg_class.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''), ''), oid::regclass
    FROM pg_class WHERE relkind = 'r' AND relrowsecurity AND relforcerowsecurity
        AND NOT (SELECT rolbypassrls FROM pg_roles WHERE rolname = current_user)";
/// Query for what `pg_dump` does not write about the restricted roles: their attributes, which are members of others, and which
/// have no grant in this database. Those would become owners in an import.
const MEMBERSHIPS: &str = "
    SELECT format('GRANT %s TO %s;', roleid::regrole, member::regrole) FROM pg_auth_members
    WHERE member IN (SELECT member FROM pg_auth_members WHERE roleid = to_regrole('scp_restricted'))
        AND pg_get_userbyid(member) !~ '^scp(_|$)'
        AND (roleid <> to_regrole('scp_restricted') OR member NOT IN (
            SELECT refobjid FROM pg_shdepend JOIN pg_database ON pg_database.oid = dbid AND datname = current_database()))
    UNION ALL SELECT format('ALTER ROLE %I %sINHERIT %sBYPASSRLS;', rolname,
        CASE WHEN NOT rolinherit THEN 'NO' END, CASE WHEN NOT rolbypassrls THEN 'NO' END)
    FROM pg_roles WHERE (NOT rolinherit OR rolbypassrls) AND rolname !~ '^scp(_|$)'
    AND pg_has_role(oid, to_regrole('scp_readers'), 'MEMBER') IS NOT TRUE
    AND oid IN (SELECT member FROM pg_auth_members WHERE roleid = to_regrole('scp_restricted'))
    ORDER BY 1";
/// The settings with which `pg_dump` sets up its own session.
const DUMP_SETTINGS: &str = "
    SET client_encoding = 'UTF8'; SET search_path = ''; SET DateStyle = ISO; SET IntervalStyle = postgres;
    SET extra_float_digits = 3; SET row_security = off; SET statement_timeout = 0; SET lock_timeout = 0;
    SET idle_in_transaction_session_timeout = 0; SET ROLE NONE";

pub(crate) fn write(target: &Target) -> Result<()> {
    let output = &target.context.output().map_err(io_failed)?;
    let has_choice = !target.login.is_database_stated && target.login.databases.len() > 1;
    let logins = if has_choice { target.databases_with_contents()? } else { Vec::new() };
    if logins.len() > 1 {
        return export_several(target, &logins, output);
    }

    let target = &Target { login: logins.first().unwrap_or(target.login), ..*target };
    match target.login.engine {
        Engine::Postgres => export_postgres(target, output),
        Engine::MariaDb => export_mariadb(target, output),
    }
}

/// Writes several logical databases as plain SQL. One more header and trailer let an import detect a dump that was truncated between two of them.
fn export_several(target: &Target, logins: &[Login], mut output: &File) -> Result<()> {
    let engine = target.login.engine;
    let (header, trailer) = match engine {
        Engine::Postgres => ("PostgreSQL database cluster dump", "PostgreSQL database cluster dump complete"),
        Engine::MariaDb => ("MariaDB dump 10.19 of several databases", "Dump completed"),
    };

    writeln!(output, "-- {header}").map_err(io_failed)?;
    for login in logins {
        let target = &Target { login, ..*target };
        let name = &login.database;
        match engine {
            Engine::Postgres => {
                let definition = database_definition(target, output)?;
                writeln!(output, "{}\n\\connect \"{name}\"", creation(&definition)).map_err(io_failed)?;
                export_as_sql(target, &definition, output)?;
            }
            Engine::MariaDb => {
                let collation = target.query("SELECT @@collation_database")?;
                writeln!(
                    output,
                    "CREATE DATABASE IF NOT EXISTS `{name}` COLLATE {collation};\nUSE `{name}`;"
                )
                .map_err(io_failed)?;
                export_mariadb(target, output)?;
            }
        }
    }
    writeln!(output, "-- {trailer}").map_err(io_failed)?;

    let names: Vec<&str> = logins.iter().map(|login| login.database.as_str()).collect();
    target.context.say(&format!(
        "The dump has the databases {}. An import selects one of them with --only.",
        names.join(", ")
    ));
    Ok(())
}

/// The `CREATE DATABASE` statement of a [`database_definition`].
fn creation(definition: &str) -> &str {
    definition.lines().find(|line| line.starts_with("CREATE DATABASE ")).unwrap_or_default()
}

fn io_failed(error: io::Error) -> Error {
    Error::failed(format!("the export failed: {error}"))
}

fn stdio(file: &File) -> Result<Stdio> {
    file.try_clone().map(Stdio::from).map_err(io_failed)
}

fn export_mariadb(target: &Target, mut output: &File) -> Result<()> {
    let collation = target.query("SELECT @@collation_database")?;
    writeln!(output, "{SETTING_COMMENT}COLLATE {collation}").map_err(io_failed)?;
    writeln!(output, "-- CREATE DATABASE `{}` COLLATE {collation};", target.login.database)
        .map_err(io_failed)?;
    for grant in target.mariadb_grants()?.lines() {
        writeln!(output, "{GRANT_COMMENT}{grant}").map_err(io_failed)?;
    }

    // Run mariadb-dump through a relay on this machine.
    let runtime = Handle::current();
    let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).map_err(io_failed)?;
    let port = listener.local_addr().map_err(io_failed)?.port();
    let (found, findings) = std::sync::mpsc::channel();
    let relay = runtime.spawn(exact::relay(listener, target.port, found));

    let mut dump = Target { port, ..*target }.mariadb("mariadb-dump");
    // Disable TLS and compression, because the relay has to read the queries. The tunnel has its own
    // encryption.
    dump.args(["--skip-ssl", "--skip-compress"]);
    dump.args(["--single-transaction", "--routines", "--hex-blob"]);
    // MariaDB shows triggers and events only to those who may change them.
    if target.login.is_read_only {
        dump.arg("--skip-triggers");
        target.context.say("warning: the dump has no triggers and events, because its user is read-only");
    } else {
        dump.args(["--triggers", "--events"]);
    }
    dump.args(["--max-allowed-packet=1G", "--default-character-set=utf8mb4"]);
    // Also dump the old rows of system-versioned tables. Clients before 10.11 ignore the option.
    dump.arg("--loose-dump-history");

    let dumped =
        target.spawn(dump.arg(&target.login.database).stdout(Stdio::piped())).and_then(|mut child| {
            let text = BufReader::new(child.stdout.take().expect("its output is a pipe"));
            let copied = exact::copy(text, BufWriter::new(output), &findings);
            let status = programs::wait(&mut child)?;
            for warning in copied.map_err(io_failed)? {
                target.context.say(&format!("warning: {warning}"));
            }
            if !status.success() {
                return Err(Error::failed(texts::program_ended_with_error(&"mariadb-dump")));
            }
            Ok(())
        });

    relay.abort();
    match runtime.block_on(relay) {
        Ok(Err(cause)) => dumped.map_err(|error| error.because(cause.to_string())),
        Ok(Ok(())) | Err(_) => dumped,
    }
}

/// Builds the `pg_dump` command. With `--role=none`, the user has its own privileges as well as those of the
/// role that all users share.
fn pg_dump(target: &Target, output: &File) -> Result<Command> {
    let mut command = target.postgres("pg_dump");
    command.arg("--role=none").stdout(stdio(output)?);
    Ok(command)
}

fn export_postgres(target: &Target, output: &File) -> Result<()> {
    match target.query(FORCED_TABLES)?.is_empty() && target.query(MEMBERSHIPS)?.is_empty() {
        true => target.run(pg_dump(target, output)?.arg("--format=custom")),
        false => export_as_sql(target, &database_definition(target, output)?, output),
    }
}

/// Exports a database as plain SQL, also if it has tables with `FORCE ROW LEVEL SECURITY`. `pg_dump` cannot read them, and
/// `--enable-row-security` would silently omit rows. The owner can turn the setting off within a savepoint,
/// which no other session ever sees. The rows are written between `pg_dump`'s sections, all from one
/// snapshot.
fn export_as_sql(target: &Target, definition: &str, mut output: &File) -> Result<()> {
    let mut session = Session::open(target)?;
    session.query(&format!("{DUMP_SETTINGS}; BEGIN ISOLATION LEVEL REPEATABLE READ"))?;
    let snapshot = session.query("SELECT pg_export_snapshot()")?;

    let tables = session.query(FORCED_TABLES)?;
    let tables: Vec<(&str, &str)> = tables.lines().filter_map(|line| line.split_once('\t')).collect();
    let dump = |sections: &[&str]| {
        let mut command = pg_dump(target, output)?;
        command.args(["--encoding=UTF8", "--snapshot", snapshot.trim()]).args(sections);
        target.run(command.args(tables.iter().map(|(_, name)| format!("--exclude-table-data={name}"))))
    };

    // Wrap the sections in one more header and trailer, so that an import detects a dump that was truncated
    // between sections.
    writeln!(output, "-- PostgreSQL database dump").map_err(io_failed)?;
    writeln!(output, "-- {}", creation(definition)).map_err(io_failed)?;

    // Cut each setting at a carriage return, which would end the SQL comment.
    for setting in postgres_settings(definition).filter_map(|setting| setting.split('\r').next()) {
        writeln!(output, "{SETTING_COMMENT}{setting}").map_err(io_failed)?;
    }

    dump(&["--section=pre-data", "--section=data"])?;

    // Copy the rows of the tables that `pg_dump` was told to leave out.
    for (columns, name) in &tables {
        writeln!(output, "COPY {columns} FROM stdin;").map_err(io_failed)?;
        let copy = format!(
            "SAVEPOINT unforced; ALTER TABLE ONLY {name} NO FORCE ROW LEVEL SECURITY;
             COPY {columns} TO stdout; ROLLBACK TO unforced"
        );
        session.run(&copy, &mut BufWriter::new(output))?;
        writeln!(output, "\\.").map_err(io_failed)?;
    }

    dump(&["--section=post-data"])?;
    session.run(MEMBERSHIPS, &mut BufWriter::new(output))?;
    writeln!(output, "-- PostgreSQL database dump complete").map_err(io_failed)
}

/// SQL that creates the database with its settings, and without its tables.
fn database_definition(target: &Target, output: &File) -> Result<String> {
    let mut command = pg_dump(target, output)?;
    command.args(["--encoding=UTF8", "--create", "--schema-only", "--exclude-schema=*"]);
    let dumped = target.spawn(command.stdout(Stdio::piped()))?.wait_with_output().map_err(io_failed)?;
    match dumped.status.success() {
        true => Ok(String::from_utf8_lossy(&dumped.stdout).into_owned()),
        false => Err(Error::failed("pg_dump cannot read the database's settings")),
    }
}

/// A running psql. Dropping it rolls its transaction back.
struct Session {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// Marker line that ends the output of each query. It is random, so that no row equals it.
    end: String,
}

impl Session {
    fn open(target: &Target) -> Result<Self> {
        let mut psql = target.postgres("psql");
        psql.args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--field-separator=\t"]);
        let mut child =
            target.spawn(psql.arg("--set=ON_ERROR_STOP=1").stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let input = child.stdin.take().expect("its input is a pipe");
        let output = child.stdout.take().expect("its output is a pipe");
        Ok(Self { child, input, output: BufReader::new(output), end: format!("{}\n", uuid::Uuid::new_v4()) })
    }

    fn run(&mut self, sql: &str, answer: &mut dyn Write) -> Result<()> {
        write!(self.input, "{sql};\n\\echo {}", self.end).map_err(io_failed)?;

        let mut line = Vec::new();
        while self.output.read_until(b'\n', &mut line).map_err(io_failed)? > 0 {
            if line == self.end.as_bytes() {
                return answer.flush().map_err(io_failed);
            }
            answer.write_all(&line).map_err(io_failed)?;
            line.clear();
        }

        Err(Error::failed(texts::program_ended_with_error(&"psql")))
    }

    fn query(&mut self, sql: &str) -> Result<String> {
        let mut answer = Vec::new();
        self.run(sql, &mut answer)?;
        Ok(String::from_utf8_lossy(&answer).into_owned())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
