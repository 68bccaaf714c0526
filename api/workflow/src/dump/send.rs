//! Checks a complete dump first, then streams its adapted SQL to the engine's client.

use std::{
    collections::BTreeSet,
    io::{self, BufRead, BufReader, BufWriter, Read, Write},
    path::Path,
    process::{Command, ExitStatus, Stdio},
    sync::mpsc,
};

use scp_client::shell::quoted;
use scp_formats::dump::{self, DumpError, Engine, Options, Report};
use scp_model::{database::extensions, texts::nothing_imported};

use super::{
    Load, Purpose,
    programs::{self, Target},
    roles,
};
use crate::{Error, Result, text::count, texts};

/// Marker lines that the database client is made to print, so that its output shows how far the import got.
const STARTED: &str = "scp-import-started";
const COMMITTING: &str = "scp-import-committing";
const MISSING_EXTENSION: &str = "scp-import-needs ";
/// psql's exit code for an SQL error, as opposed to a lost connection.
const PSQL_SQL_ERROR: i32 = 3;
/// Codes of MariaDB's warnings that it stored a different value from the given one, which it does outside
/// strict mode.
const VALUE_WARNINGS: [u16; 6] = [1048, 1264, 1265, 1292, 1366, 1406];
const WARNINGS_SHOWN_MAX: usize = 5;
pub(super) const INCOMPLETE: &str =
    "the import is incomplete: MariaDB does not undo the statements that it has already committed";

pub(super) struct Import<'a> {
    pub(super) load: &'a Load,
    pub(super) target: &'a Target<'a>,
}

/// Progress as read from the client program's output.
#[derive(Default)]
struct Progress {
    has_started: bool,
    is_committing: bool,
    missing_extensions: Vec<String>,
    value_warnings: usize,
    /// MariaDB stored question marks for characters that a column's character set lacks.
    has_lost_characters: bool,
}

/// How sending a dump ended.
struct Sent {
    progress: Progress,
    status: ExitStatus,
    /// The result of the second pass over the dump, which can fail if the file has changed since the first.
    translated: std::result::Result<(), DumpError>,
}

impl Import<'_> {
    /// The dump's name in messages.
    pub(super) fn shown(&self) -> &str {
        match self.load.dump.name.as_str() {
            "-" => "standard input",
            "" => "the dump",
            name => name,
        }
    }

    /// `checked` is the report of the first pass, if this is the second.
    fn translate(
        &self,
        checked: Option<&Report>,
        output: &mut dyn Write,
    ) -> std::result::Result<Report, DumpError> {
        let dump = &self.load.dump;
        let context = self.target.context;
        let engine = self.target.login.engine;

        let owner = checked.and_then(|report| report.roles.owner()).map(str::to_owned);
        let options = Options { engine, only: dump.only.clone(), is_edited: dump.edited, owner };
        match context.directory() {
            Some(path) => dump::translate(path, &options, output),
            None => dump::unpack_from(context.input().map_err(DumpError::Read)?, engine, &mut |sql| {
                dump::translate_sql(sql, &options, output)
            }),
        }
    }

    /// Checks the whole dump without sending anything to the database.
    pub(super) fn check(&self) -> Result<Report> {
        self.target.context.say(&format!("Checking {}.", self.shown()));
        self.translate(None, &mut io::sink()).map_err(|error| self.refusal(error).because(nothing_imported()))
    }

    /// Loads the dump with psql in one transaction. `COMMIT` is sent only after the last statement has run
    /// and `may_commit` has succeeded, so the transaction rolls back if psql's input ends early.
    pub(super) fn send_to_postgres(
        &self,
        first: &str,
        report: &Report,
        may_commit: impl Fn() -> io::Result<()>,
    ) -> Result<()> {
        let mut psql = self.target.postgres("psql");
        psql.args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]);
        psql.args(["--command", &format!("BEGIN; SET client_min_messages = warning; {first}")]);

        // A project's description lacks the extensions that an application has installed, so its dump installs those.
        let mut checked = report.extensions.clone();
        if self.load.purpose == Purpose::Restore {
            checked.retain(|name| extensions::untrusted().all(|untrusted| untrusted != name.as_str()));
        }
        if !checked.is_empty() {
            psql.args(extension_checks(&checked).iter().flat_map(|sql| ["--command", sql]));
        }

        let commit = |input: &mut dyn Write, executed: &mpsc::Receiver<()>| {
            writeln!(input, "\n\\echo {COMMITTING}")?;
            input.flush()?;
            executed.recv().map_err(io::Error::other)?;
            may_commit()?;
            writeln!(input, "COMMIT;")
        };

        let Sent { progress, status, translated } =
            self.send(psql.arg("--file=-"), &roles::creation(report), report, commit)?;
        let name = &self.target.login.name;
        let error = match translated {
            Ok(()) if status.success() && progress.is_committing => return Ok(()),
            _ if !progress.missing_extensions.is_empty() => {
                missing_extensions_error(name, &progress.missing_extensions)
            }
            Ok(()) if progress.is_committing && status.code() != Some(PSQL_SQL_ERROR) => {
                return Err(Error::failed("the connection was lost during the final COMMIT")
                    .because("either all of the dump was imported or none of it")
                    .remedy(format!("see which: scpctl db connect {name}")));
            }
            Ok(()) | Err(DumpError::Write(_)) => {
                let mut remedy = "fix the error that psql printed above, then import again".to_owned();
                if self.load.purpose == Purpose::Import && !self.load.dump.replace_data {
                    remedy += ". If its objects exist already and the dump is to replace all present data, add --replace-data";
                }
                Error::failed(texts::program_ended_with_error(&"psql")).remedy(remedy)
            }
            Err(error) => self.refusal(error),
        };

        Err(error.because(nothing_imported()))
    }

    pub(super) fn send_to_mariadb(&self, first: &str, report: &Report) -> Result<()> {
        let mut client = self.target.mariadb("mariadb");
        client.args(["--binary-mode", "--comments", "--unbuffered", "--show-warnings", "--skip-reconnect"]);
        client.args(["--skip-force", "--max-allowed-packet=1G", "--default-character-set=utf8mb4"]);

        // The dump may come from a package or an export of somebody else, and must not read this machine's files.
        if self.load.purpose != Purpose::Import || self.load.attempt.is_some() {
            client.arg("--local-infile=0");
        }

        let start = format!("{first} SELECT '{STARTED}';");
        let Sent { progress, status, translated } =
            self.send(client.arg(&self.target.login.database), &start, report, |input, _| writeln!(input))?;
        if progress.value_warnings > 0 {
            self.target.context.say(&format!(
                "warning: MariaDB stored other values than the dump has ({}). Check the columns named above.",
                count(progress.value_warnings, "warning")
            ));
        }

        if progress.has_lost_characters {
            return Err(Error::failed("the imported text is damaged: MariaDB replaced characters with \"?\"")
                .because("a table's character set lacks them, or the dump is not in the encoding that it declares")
                .remedy(format!(
                    "if the dump is UTF-8, drop its tables and import again after: scpctl db connect {} --database {} -- -e 'ALTER DATABASE CHARACTER SET utf8mb4'",
                    self.target.login.name, self.target.login.database
                )));
        }

        let error = match translated {
            Ok(()) if status.success() => return Ok(()),
            Ok(()) | Err(DumpError::Write(_)) => Error::failed(texts::program_ended_with_error(&"mariadb"))
                .remedy("fix the error that mariadb printed above, then import again; mysqldump's dumps replace existing tables. LOAD DATA LOCAL needs --direct"),
            Err(error) => self.refusal(error),
        };

        Err(error.because(match progress.has_started {
            true => INCOMPLETE.into(),
            false => nothing_imported(),
        }))
    }

    /// Runs a database client, and writes `start` and then the dump to its input. Finally calls `end`, whose
    /// channel receives a message when the client prints [`COMMITTING`].
    fn send(
        &self,
        client: &mut Command,
        start: &str,
        report: &Report,
        end: impl Fn(&mut dyn Write, &mpsc::Receiver<()>) -> io::Result<()>,
    ) -> Result<Sent> {
        let mut child = self.target.spawn(client.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let stdin = child.stdin.take().expect("its input is a pipe");
        let stdout = child.stdout.take().expect("its output is a pipe");

        std::thread::scope(|scope| {
            let (reached_end, executed) = mpsc::channel();
            let watching = scope.spawn(move || self.watch(stdout, &reached_end));
            let mut input = BufWriter::new(stdin);
            let mut write_input = || -> std::result::Result<(), DumpError> {
                input.write_all(start.as_bytes()).map_err(DumpError::Write)?;
                self.translate(Some(report), &mut input)?;
                end(&mut input, &executed).map_err(DumpError::Write)?;
                input.flush().map_err(DumpError::Write)
            };
            let translated = write_input();
            drop(input);

            let status = programs::wait(&mut child)?;
            Ok(Sent { progress: watching.join().expect("watching does not panic"), status, translated })
        })
    }

    /// Reads the database client's output to track the import's progress. MariaDB's query results are shown
    /// to the user; the results of queries in a PostgreSQL dump are noise, and are dropped.
    fn watch(&self, output: impl Read, reached_end: &mpsc::Sender<()>) -> Progress {
        let mut progress = Progress::default();
        for bytes in BufReader::new(output).split(b'\n').map_while(io::Result::ok) {
            let line = String::from_utf8_lossy(&bytes);
            let warning = ["Warning (Code ", "Note (Code ", "Error (Code "]
                .iter()
                .find_map(|prefix| line.strip_prefix(prefix));
            if line == STARTED {
                progress.has_started = true;
            } else if line == COMMITTING {
                progress.is_committing = true;
                let _ = reached_end.send(());
            } else if let Some(name) = line.strip_prefix(MISSING_EXTENSION) {
                progress.missing_extensions.push(name.to_owned());
            } else if let Some(warning) = warning {
                let code = warning.split(')').next().and_then(|code| code.parse().ok());
                if code.is_some_and(|code| VALUE_WARNINGS.contains(&code)) {
                    progress.value_warnings += 1;
                    progress.has_lost_characters |= warning.contains("Incorrect string value");
                    if progress.value_warnings <= WARNINGS_SHOWN_MAX {
                        self.target.context.say(&line);
                    }
                }
            } else if self.target.login.engine == Engine::MariaDb && self.load.purpose == Purpose::Import {
                self.target.context.print(&[&bytes[..], b"\n"].concat());
            }
        }
        progress
    }

    /// The command-line options to repeat in a suggested command.
    fn flags(&self) -> String {
        let only = self.load.dump.only.iter().map(|name| format!(" --only {}", quoted(name)));
        self.place_flags() + &only.collect::<String>()
    }

    /// The options that select the project and the inner database.
    fn place_flags(&self) -> String {
        let login = self.target.login;
        let project = login.project.as_ref().filter(|project| *project != "default");
        let database = login.is_database_stated.then_some(&login.database);
        let options = [("--project", project), ("--database", database)];
        options.into_iter().filter_map(|(flag, value)| Some(format!(" {flag} {}", quoted(value?)))).collect()
    }

    fn refusal(&self, error: DumpError) -> Error {
        let shown = self.shown();
        let name = &self.target.login.name;
        let again = |file: &str| format!("scpctl db import {name} {file}") + &self.flags();
        let file = quoted(&self.load.dump.name);

        let truncated = |why: String| Error::failed(format!("{shown} is truncated or damaged")).because(why);
        let copy_again = "copy or create the dump again, and check that its disk has free space";
        match error {
            DumpError::Read(error) | DumpError::Write(error) if error.raw_os_error().is_some() => {
                Error::file(Path::new(shown), &error)
            }
            DumpError::Read(error) | DumpError::Write(error) => truncated(error.to_string()).remedy(copy_again),
            DumpError::Truncated { line, inside } => {
                truncated(format!("it ends within the {inside} starting at line {line}")).remedy(copy_again)
            }
            DumpError::MissingEnding { ending, line } => {
                truncated(format!("it ends without {ending} (see line {line})"))
                    .remedy(format!("{copy_again}. If you have edited or written it: {} --edited", again(&file)))
            }
            DumpError::Empty => Error::failed(format!("{shown} has nothing to import")).remedy(copy_again),
            DumpError::TooLong { line } => {
                Error::failed(format!("the statement at line {line} of {shown} is longer than 2 GiB"))
            }
            DumpError::Command { line, name: command } => {
                Error::failed(format!("line {line} of {shown} has the client command {command}"))
                    .because("an import runs only SQL, because client commands can read files and run programs")
                    .remedy(format!("if you trust this script, run it yourself: scpctl db connect {name} < {file}"))
            }
            DumpError::OtherEngine(engine) => {
                let made_for = engine.name();
                let actual = self.target.login.engine.name();
                Error::failed(format!("{shown} is a dump for {made_for}, but {name} is {actual}"))
                    .remedy(format!("create a {made_for} database: scpctl db create NEW --engine {}", made_for.to_lowercase()))
            }
            DumpError::Databases(names) => match names.first() {
                Some(first) => Error::usage(format!("{shown} has these databases: {}", names.join(", "))).remedy(
                    format!("import one at a time: scpctl db import {name} {file}{} --only {}", self.place_flags(), quoted(first)),
                ),
                None => Error::usage(format!("{shown} names no database"))
                    .remedy(format!("import all of it: scpctl db import {name} {file}{}", self.place_flags())),
            },
            DumpError::SeveralFiles(names) => {
                let first = quoted(names.first().map_or("FILE", String::as_str));
                Error::usage(format!("{shown} has these files: {}", names.join(", ")))
                    .remedy(format!("import one at a time: unzip {file} && {}", again(&first)))
            }
            DumpError::Packed { format, unpack } => Error::usage(format!("{shown} is a {format} archive"))
                .remedy(format!("unpack it first: {unpack} {file} > dump.sql && {}", again("dump.sql"))),
            DumpError::NoPgRestore(error) => Error::failed(format!("pg_restore cannot be started: {error}"))
                .remedy("install it, as root: apt install postgresql-client"),
            DumpError::Archive(why) if why.contains("unsupported version") || why.contains("compression") => {
                Error::failed(format!("{shown} needs a newer pg_restore than is installed")).because(why).remedy(
                    format!("convert it where it was made, and import that file: pg_restore --file dump.sql {file}"),
                )
            }
            DumpError::Archive(why) => truncated(why).remedy(copy_again),
        }
    }
}

fn missing_extensions_error(database: &str, missing: &[String]) -> Error {
    let commands: Vec<String> = missing
        .iter()
        .map(|extension| format!("scpctl db extension {database} {} --wait", quoted(extension)))
        .collect();
    Error::failed(format!("the dump needs extensions that {database} does not have: {}", missing.join(", ")))
        .remedy(format!("add them, then import again: {}", commands.join(" && ")))
}

/// Returns two statements: one lists the needed extensions that only the platform can install, and the other
/// fails if there are any.
fn extension_checks(extensions: &BTreeSet<String>) -> [String; 2] {
    // Check only plain names, which need no quoting here. `CREATE EXTENSION` deals with any others.
    let is_plain = |name: &&String| name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    let names: Vec<&str> = extensions.iter().filter(is_plain).map(String::as_str).collect();
    let missing = format!(
        "FROM unnest('{{{}}}'::text[]) AS needed WHERE needed NOT IN (
             SELECT name FROM pg_available_extension_versions WHERE installed OR trusted OR NOT superuser)",
        names.join(",")
    );

    [
        format!("SELECT '{MISSING_EXTENSION}' || needed {missing}"),
        format!("DO $$BEGIN IF EXISTS (SELECT {missing}) THEN RAISE 'extensions are missing'; END IF; END$$"),
    ]
}
