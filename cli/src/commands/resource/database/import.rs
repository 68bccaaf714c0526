//! `scpctl db import`: checks the complete dump first, then streams its adapted SQL to the engine's client.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, BufWriter, Read, Write},
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
};

use scp_package::dump::{self, DumpError, Engine, Options, Report};

use super::programs::{self, Target, Who};
use crate::{
    app::App,
    error::{CliError, Result},
    files,
    output::{Out, count, quoted},
};

/// Lines of the client's output that show how far it got.
const STARTED: &str = "scp-import-started";
const COMMITTING: &str = "scp-import-committing";
const MISSING_EXTENSION: &str = "scp-import-needs ";
/// psql's exit code for an SQL error, as opposed to a lost connection.
const PSQL_SQL_ERROR: i32 = 3;
/// MariaDB's warnings that it stored another value than the given one, which it does outside strict mode.
const VALUE_WARNINGS: [u16; 6] = [1048, 1264, 1265, 1292, 1366, 1406];
const WARNINGS_SHOWN_MAX: usize = 5;
pub(super) const INCOMPLETE: &str =
    "the import is incomplete: MariaDB does not undo the statements that it has already committed";

#[derive(Debug, Clone, clap::Args)]
pub struct Args {
    /// Name or id of the database
    name: String,
    /// The file to read (- for stdin)
    file: PathBuf,
    /// Which of its databases [default: the one that it was created with]
    #[arg(long, short = 'd')]
    database: Option<String>,
    /// Which database to take from a dump that has several
    #[arg(long, value_name = "OLD_NAME")]
    only: Option<String>,
    /// Accept a dump without its usual last lines, because you have edited or written it
    #[arg(long)]
    edited: bool,
    /// Standard output belongs to another command.
    #[arg(skip)]
    is_step: bool,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let who = Who { name: &args.name, user: None, database: args.database.as_deref(), imports: true };
    let (owned, out, flags) = (args.clone(), app.out, args.flags(app));
    let report = programs::through_tunnel(who, app, move |target| import(&owned, flags, target, out)).await?;
    summarise(args, &report, app);
    Ok(())
}

pub(super) fn import(args: &Args, flags: String, target: &Target, out: Out) -> Result<Report> {
    let (file, _spooled) = files::whole(&args.file)?;
    let options = Options { engine: target.engine, only: args.only.clone(), is_edited: args.edited };
    Import { args, flags, file: &file, options, target, out }.run()
}

pub(super) fn summarise(args: &Args, report: &Report, app: &App) {
    let inner = args.database.as_ref().map(|database| format!("database {database} of ")).unwrap_or_default();
    app.out.talk(format!("Imported {} into {inner}{}.", files::shown(&args.file), args.name));
    for (note, times) in &report.notes {
        app.out.talk(format!("  adapted: {note} ({})", count(*times, "time")));
    }
}

impl Args {
    /// For an import that is a step of another command.
    pub(super) fn of(name: &str, database: &str, file: &Path) -> Self {
        let database = Some(database.into());
        Self { name: name.into(), file: file.into(), database, only: None, edited: false, is_step: true }
    }

    /// The options to repeat in a remedy.
    pub(super) fn flags(&self, app: &App) -> String {
        let options =
            [("--project", &app.global.project), ("--database", &self.database), ("--only", &self.only)];
        let options = options
            .into_iter()
            .filter_map(|(flag, value)| Some(format!(" {flag} {}", quoted(value.as_ref()?))));
        options.collect()
    }
}

struct Import<'a> {
    args: &'a Args,
    flags: String,
    /// The given file, or the copy of standard input.
    file: &'a Path,
    options: Options,
    target: &'a Target,
    out: Out,
}

/// What the client printed.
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
    /// The second reading of the dump, which can fail if the file has changed.
    translated: std::result::Result<(), DumpError>,
}

impl Import<'_> {
    fn run(&self) -> Result<Report> {
        std::fs::metadata(self.file).map_err(|error| CliError::file(self.file, &error))?;
        let report = dump::translate(self.file, &self.options, &mut std::io::sink());
        let report = report.map_err(|error| self.refusal(error).because("nothing was imported"))?;
        match self.target.engine {
            Engine::Postgres => self.send_to_postgres(&report.extensions)?,
            Engine::MariaDb => self.send_to_mariadb()?,
        }
        Ok(report)
    }

    /// `COMMIT` is sent only after the last statement, so psql rolls back if its input ends for any other reason.
    fn send_to_postgres(&self, extensions: &BTreeSet<String>) -> Result<()> {
        let mut psql = self.target.postgres("psql");
        psql.args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]);
        psql.args(["--command", "BEGIN; SET client_min_messages = warning"]);
        if !extensions.is_empty() {
            psql.args(extension_checks(extensions).iter().flat_map(|sql| ["--command", sql]));
        }
        let commit = format!("\n\\echo {COMMITTING}\nCOMMIT;\n");
        let Sent { progress, status, translated } = self.send(psql.arg("--file=-"), "", &commit)?;
        let name = &self.args.name;
        let error = match translated {
            Ok(()) if status.success() && progress.is_committing => return Ok(()),
            _ if !progress.missing_extensions.is_empty() => {
                let missing = &progress.missing_extensions;
                let add = |it: &String| format!("scpctl db extension {name} {} --wait", quoted(it));
                CliError::failed(format!(
                    "the dump needs extensions that {name} does not have: {}",
                    missing.join(", ")
                ))
                .remedy(format!(
                    "add them, then import again: {}",
                    missing.iter().map(add).collect::<Vec<_>>().join(" && ")
                ))
            }
            Ok(()) if progress.is_committing && status.code() != Some(PSQL_SQL_ERROR) => {
                return Err(CliError::failed("the connection was lost during the final COMMIT")
                    .because("either all of the dump was imported or none of it")
                    .remedy(format!("see which: scpctl db connect {name}")));
            }
            Ok(()) | Err(DumpError::Write(_)) => CliError::failed("psql ended with an error")
                .remedy("fix the error that psql printed above, then import again"),
            Err(error) => self.refusal(error),
        };
        Err(error.because("nothing was imported"))
    }

    fn send_to_mariadb(&self) -> Result<()> {
        let mut client = self.target.mariadb("mariadb");
        client.args(["--binary-mode", "--comments", "--unbuffered", "--show-warnings", "--skip-reconnect"]);
        client.args(["--skip-force", "--max-allowed-packet=1G", "--default-character-set=utf8mb4"]);
        // The dump may come from a package or an export of somebody else, and must not read this machine's files.
        client.args(self.args.is_step.then_some("--local-infile=0"));
        let start = format!("SELECT '{STARTED}';");
        let Sent { progress, status, translated } =
            self.send(client.arg(&self.target.database), &start, "\n")?;
        if progress.value_warnings > 0 {
            self.out.talk(format!(
                "warning: MariaDB stored other values than the dump has ({}). Check the columns named above.",
                count(progress.value_warnings, "warning")
            ));
        }
        if progress.has_lost_characters {
            return Err(CliError::failed("the imported text is damaged: MariaDB replaced characters with \"?\"")
                .because("a table's character set lacks them, or the dump is not in the encoding that it declares")
                .remedy(format!(
                    "if the dump is UTF-8, drop its tables and import again after: scpctl db connect {} --database {} -- -e 'ALTER DATABASE CHARACTER SET utf8mb4'",
                    self.args.name, self.target.database
                )));
        }
        let error = match translated {
            Ok(()) if status.success() => return Ok(()),
            Ok(()) | Err(DumpError::Write(_)) => CliError::failed("mariadb ended with an error")
                .remedy("fix the error that mariadb printed above, then import again; mysqldump's dumps replace existing tables"),
            Err(error) => self.refusal(error),
        };
        Err(error.because(match progress.has_started {
            true => INCOMPLETE,
            false => "nothing was imported",
        }))
    }

    /// Streams the dump to a client, between two texts of our own.
    fn send(&self, client: &mut Command, start: &str, end: &str) -> Result<Sent> {
        let mut child = self.target.spawn(client.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let (stdin, stdout) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
        std::thread::scope(|scope| {
            let watching = scope.spawn(|| self.watch(stdout));
            let mut input = BufWriter::new(stdin);
            let translated = (input.write_all(start.as_bytes()).map_err(DumpError::Write))
                .and_then(|()| dump::translate(self.file, &self.options, &mut input))
                .and_then(|_| {
                    input.write_all(end.as_bytes()).and_then(|()| input.flush()).map_err(DumpError::Write)
                });
            drop(input);
            let status = programs::wait(&mut child)?;
            Ok(Sent { progress: watching.join().expect("watching does not panic"), status, translated })
        })
    }

    /// Reads the client's output. Results of MariaDB's queries are passed on; those of `pg_dump` are only noise.
    fn watch(&self, output: impl Read) -> Progress {
        let mut progress = Progress::default();
        for bytes in BufReader::new(output).split(b'\n').map_while(std::io::Result::ok) {
            let line = String::from_utf8_lossy(&bytes);
            let warning =
                ["Warning (Code ", "Note (Code ", "Error (Code "].iter().find_map(|it| line.strip_prefix(it));
            if line == STARTED {
                progress.has_started = true;
            } else if line == COMMITTING {
                progress.is_committing = true;
            } else if let Some(name) = line.strip_prefix(MISSING_EXTENSION) {
                progress.missing_extensions.push(name.to_owned());
            } else if let Some(warning) = warning {
                let code = warning.split(')').next().and_then(|code| code.parse().ok());
                if code.is_some_and(|code| VALUE_WARNINGS.contains(&code)) {
                    progress.value_warnings += 1;
                    progress.has_lost_characters |= warning.contains("Incorrect string value");
                    if progress.value_warnings <= WARNINGS_SHOWN_MAX {
                        self.out.talk(&line);
                    }
                }
            } else if self.target.engine == Engine::MariaDb && !self.args.is_step {
                // The import goes on if nobody reads its output.
                let _ = self.out.raw(&[&bytes[..], b"\n"].concat());
            }
        }
        progress
    }

    fn refusal(&self, error: DumpError) -> CliError {
        let (shown, name) = (files::shown(&self.args.file), &self.args.name);
        let again = |file: &str| format!("scpctl db import {name} {file}") + &self.flags;
        let file = quoted(&self.args.file.to_string_lossy());
        let truncated =
            |why: String| CliError::failed(format!("{shown} is truncated or damaged")).because(why);
        let copy_again = "copy or create the dump again, and check that its disk has free space";
        match error {
            DumpError::Read(error) | DumpError::Write(error) if error.raw_os_error().is_some() => {
                CliError::file(&self.args.file, &error)
            }
            DumpError::Read(error) | DumpError::Write(error) => truncated(error.to_string()).remedy(copy_again),
            DumpError::Truncated { line, inside } => {
                truncated(format!("it ends within the {inside} starting at line {line}")).remedy(copy_again)
            }
            DumpError::MissingEnding { ending, line } => {
                truncated(format!("it ends without {ending} (see line {line})"))
                    .remedy(format!("{copy_again}. If you have edited or written it: {} --edited", again(&file)))
            }
            DumpError::Empty => CliError::failed(format!("{shown} has nothing to import")).remedy(copy_again),
            DumpError::TooLong { line } => {
                CliError::failed(format!("the statement at line {line} of {shown} is longer than 2 GiB"))
            }
            DumpError::Command { line, name: command } => {
                CliError::failed(format!("line {line} of {shown} has the client command {command}"))
                    .because("an import runs only SQL, because client commands can read files and run programs")
                    .remedy(format!("if you trust this script, run it yourself: scpctl db connect {name} < {file}"))
            }
            DumpError::OtherEngine(engine) => {
                let (made_for, is) = (engine.name(), self.target.engine.name());
                CliError::failed(format!("{shown} is a dump for {made_for}, but {name} is {is}"))
                    .remedy(format!("create a {made_for} database: scpctl db create NEW --engine {}", made_for.to_lowercase()))
            }
            DumpError::Databases(names) => match names.first() {
                Some(first) => CliError::usage(format!("{shown} has these databases: {}", names.join(", "))).remedy(
                    format!("import one at a time: scpctl db import {name} {file} --only {}", quoted(first)),
                ),
                None => CliError::usage(format!("{shown} names no database"))
                    .remedy(format!("import all of it: scpctl db import {name} {file}")),
            },
            DumpError::SeveralFiles(names) => {
                let first = quoted(names.first().map_or("FILE", String::as_str));
                CliError::usage(format!("{shown} has these files: {}", names.join(", ")))
                    .remedy(format!("import one at a time: unzip {file} && {}", again(&first)))
            }
            DumpError::Packed { format, unpack } => CliError::usage(format!("{shown} is a {format} archive"))
                .remedy(format!("unpack it first: {unpack} {file} > dump.sql && {}", again("dump.sql"))),
            DumpError::NoPgRestore(error) => CliError::failed(format!("pg_restore cannot be started: {error}"))
                .remedy("install it, as root: apt install postgresql-client"),
            DumpError::Archive(why) if why.contains("unsupported version") || why.contains("compression") => {
                CliError::failed(format!("{shown} needs a newer pg_restore than this machine has")).because(why).remedy(
                    format!("convert it where it was made, and import that file: pg_restore --file dump.sql {file}"),
                )
            }
            DumpError::Archive(why) => truncated(why).remedy(copy_again),
        }
    }
}

/// Statements that list the extensions that only the platform can install, and then fail if there are any.
fn extension_checks(extensions: &BTreeSet<String>) -> [String; 2] {
    // Anything else is left to CREATE EXTENSION, and so needs no quoting here.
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
