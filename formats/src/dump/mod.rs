//! Turns a database dump from another server into SQL that a managed database accepts.
//!
//! ```text
//! file ─▶ container: unzip, decompress ─▶ script: split ─▶ postgres | mariadb: adapt ─▶ psql | mariadb
//!                                                   └─▶ ending: is it complete?
//! ```
//!
//! # Guarantees
//! - Data is never changed: rules do not see the values of an `INSERT` or the rows of a `COPY`.
//! - [`translate`] fails for a truncated dump. It streams, so callers run it once without output before they send anything.
//! - Line numbers are preserved, so an engine's error refers to the line of the original SQL.
//!
//! # Caveats
//! Uncompressed SQL without a known header cannot be recognised as truncated if it was cut between two statements.

mod container;
mod definers;
mod ending;
mod grants;
mod large;
pub mod lexer;
mod mariadb;
mod postgres;
mod program;
mod region;
mod roles;
pub(crate) mod script;
mod settings;
mod statement;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read, Write},
    path::Path,
};

use scp_model::Digest;
use sha2::{Digest as _, Sha256};

pub use self::container::{read as unpack, read_from as unpack_from};
pub use self::grants::{Account, Object};
pub use self::program::{ROOTS, postgres_program, program_name};
pub use self::region::{Region, SortOrder};
pub use self::roles::{Attributes, Membership, RESTRICTED, Roles};
pub use self::settings::RoleSetting;
use self::{
    ending::Endings,
    region::Regions,
    script::{Piece, Script},
    statement::Statement,
};

/// Prefix of the comments in which an export has MariaDB's grants.
pub const GRANT_COMMENT: &str = "-- Grant of the database: ";
const CONFINED: &str =
    "a restricted role's view or routine runs with its caller's rights, and its materialized view is empty";
/// MariaDB's own databases in a dump of a whole server.
const SYSTEM_DATABASES: [&str; 4] = ["information_schema", "mysql", "performance_schema", "sys"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Engine {
    Postgres,
    MariaDb,
}

impl Engine {
    pub fn name(self) -> &'static str {
        match self {
            Self::Postgres => "PostgreSQL",
            Self::MariaDb => "MariaDB",
        }
    }
}

#[derive(Debug, Clone)]
pub struct Options {
    pub engine: Engine,
    /// The database to take from a dump that has several.
    pub only: Option<String>,
    /// Whether to accept a missing trailer, because the dump was edited.
    pub is_edited: bool,
    /// The [owner](Roles::owner) that an earlier pass over the same dump has found.
    pub owner: Option<String>,
}

#[derive(Debug, Default)]
pub struct Report {
    /// What was adapted, and how often.
    pub notes: BTreeMap<String, usize>,
    /// The PostgreSQL extensions that the dump creates.
    pub extensions: BTreeSet<String>,
    /// Identifies the selected database's statements and rows, whatever the file's compression and comments.
    pub digest: Digest,
    pub creates_tables: bool,
    pub region: Region,
    /// The PostgreSQL settings that the application relies on, each as the text that follows `SET`, by name.
    pub settings: BTreeMap<String, String>,
    pub role_settings: Vec<RoleSetting>,
    /// The roles that must exist before the SQL runs.
    pub roles: Roles,
    /// MariaDB's users and roles, with their privileges in the selected database.
    pub accounts: Vec<Account>,
}

impl Report {
    /// The users and roles that get only the dump's grants.
    pub fn restricted(&self) -> Vec<&str> {
        let accounts = self.accounts.iter().filter(|account| account.is_restricted);
        self.roles.restricted().into_iter().chain(accounts.map(|account| account.name.as_str())).collect()
    }

    fn note(&mut self, note: impl Into<String>) {
        *self.notes.entry(note.into()).or_default() += 1;
    }
}

#[derive(Debug)]
pub enum DumpError {
    Read(io::Error),
    Write(io::Error),
    /// The input ends in the middle of a construct, such as a statement or a string, that starts on the given line.
    Truncated {
        line: u64,
        inside: &'static str,
    },
    MissingEnding {
        ending: &'static str,
        line: u64,
    },
    Empty,
    TooLong {
        line: u64,
    },
    /// The input has a command for the SQL client that a genuine dump would not contain.
    Command {
        line: u64,
        name: String,
    },
    OtherEngine(Engine),
    /// The dump has these databases, and the options do not select exactly one of them.
    Databases(Vec<String>),
    SeveralFiles(Vec<String>),
    /// The dump is in an unsupported archive or compression format. Includes the command that unpacks it to standard output.
    Packed {
        format: &'static str,
        unpack: &'static str,
    },
    NoPgRestore(io::Error),
    /// `pg_restore` failed with this message.
    Archive(String),
}

impl DumpError {
    fn command(line: u64, text: &[u8]) -> Self {
        let name =
            String::from_utf8_lossy(text).chars().take_while(|c| !c.is_whitespace()).take(20).collect();
        Self::Command { line, name }
    }
}

/// How a statement or a client command is handled.
enum Action {
    /// Send the statement, with its edits.
    Keep,
    /// Send the statement within this PL/pgSQL exception clause.
    Try(String),
    Replace(&'static str),
    /// Omit the statement, with this note for the user.
    Omit(&'static str),
    /// The following statements are for this database of the old server.
    Use(String),
}

/// Writes the adapted SQL of a dump to `output`.
pub fn translate(file: &Path, options: &Options, output: &mut dyn Write) -> Result<Report, DumpError> {
    container::read(file, options.engine, &mut |input| translate_sql(input, options, output))
}

/// Translates SQL that is not compressed.
pub fn translate_sql(
    input: &mut dyn Read,
    options: &Options,
    output: &mut dyn Write,
) -> Result<Report, DumpError> {
    let mut translation = Translation {
        script: Script::new(input, options.engine),
        options,
        output,
        report: Report::default(),
        endings: Endings::default(),
        postgres: postgres::Rules::default(),
        sequences: mariadb::Sequences::default(),
        database: None,
        databases: BTreeSet::new(),
        has_content: false,
        hasher: Sha256::new(),
        regions: Regions::default(),
        settings: settings::SessionSettings::default(),
        grants: grants::Grants::default(),
    };

    while translation.step()? {}
    translation.finish()
}

struct Translation<'a> {
    script: Script<'a>,
    options: &'a Options,
    output: &'a mut dyn Write,
    report: Report,
    endings: Endings,
    postgres: postgres::Rules,
    sequences: mariadb::Sequences,
    /// The database that the dump selected last.
    database: Option<String>,
    /// The selected databases that have any content.
    databases: BTreeSet<String>,
    has_content: bool,
    hasher: Sha256,
    regions: Regions,
    settings: settings::SessionSettings,
    grants: grants::Grants,
}

impl Translation<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), DumpError> {
        self.output.write_all(bytes).map_err(DumpError::Write)
    }

    fn hash(&mut self, original: &[u8]) {
        if self.is_in_wanted_database() {
            self.hasher.update(original);
        }
    }

    /// Writes an empty line for each line that was consumed since `line`.
    fn skip_from(&mut self, line: u64) -> Result<(), DumpError> {
        (line..self.script.line).try_for_each(|_| self.write(b"\n"))
    }

    /// Translates one piece; false at the end of the input.
    fn step(&mut self) -> Result<bool, DumpError> {
        let line = self.script.line;
        let engine = self.options.engine;
        let Some((piece, text)) = self.script.next_piece()? else { return Ok(false) };
        match (piece, engine) {
            (Piece::Blank, _) | (Piece::Delimiter, Engine::Postgres) => self.skip_from(line)?,
            (Piece::Comment, _) => match self.endings.see_comment(&text, line) {
                Some(other) if other != engine && !self.has_content => {
                    return Err(DumpError::OtherEngine(other));
                }
                _ => {
                    self.comment(&text);
                    self.skip_from(line)?;
                }
            },
            (Piece::Delimiter, Engine::MariaDb) => {
                // The `mariadb` client recognises `DELIMITER` only at the start of a line. On line 1, add a
                // line break, because our caller may already have written SQL there.
                let start: &[u8] = if line == 1 { b"\nDELIMITER " } else { b"DELIMITER " };
                self.write(&[start, &self.script.delimiter].concat())?;
            }
            (Piece::Command, Engine::MariaDb) => return Err(DumpError::command(line, &text)),
            (Piece::Command, Engine::Postgres) => match self.postgres.command(&text, line)? {
                Action::Keep => self.write(&text)?,
                Action::Use(database) => self.select(database),
                Action::Try(_) | Action::Replace(_) | Action::Omit(_) => {}
            },
            (Piece::Statement, _) => self.statement(text, line)?,
            (Piece::Interrupted, _) => {
                return Err(DumpError::command(line, &self.script.next_line()?.unwrap_or_default()));
            }
            (Piece::Unterminated, _) if self.options.is_edited => {
                self.statement([&text[..], b"\n"].concat(), line)?;
            }
            (Piece::Unterminated, _) => {
                self.endings.check().map_err(|_| DumpError::Truncated { line, inside: "statement" })?;
                return Err(DumpError::MissingEnding {
                    ending: "the semicolon after the last statement",
                    line,
                });
            }
        }

        Ok(true)
    }

    fn comment(&mut self, text: &[u8]) {
        self.sequences.see_comment(text);

        // An export as SQL describes its database and MariaDB's grants in comments, so that any user can load it anywhere.
        let statement = |start: usize| Statement::new(text[start..].to_vec(), self.script.syntax);
        if text.starts_with(b"-- CREATE DATABASE ") {
            self.regions.see_database(&statement(3));
        } else if text.starts_with(GRANT_COMMENT.as_bytes()) && self.options.engine == Engine::MariaDb {
            self.grants.see_statement(&statement(GRANT_COMMENT.len()), self.database.as_deref());
        }
    }

    fn select(&mut self, database: String) {
        self.report.note("left out the old database's name and tuning");
        self.database = Some(database);
    }

    fn is_in_system_database(&self) -> bool {
        let is_system = self.database.as_deref().is_some_and(|name| SYSTEM_DATABASES.contains(&name));
        is_system && self.options.engine == Engine::MariaDb
    }

    fn is_in_wanted_database(&self) -> bool {
        match (&self.options.only, &self.database) {
            (Some(only), Some(database)) => only == database,
            _ => !self.is_in_system_database(),
        }
    }

    fn action(&mut self, statement: &mut Statement) -> Action {
        let is_wanted = self.is_in_wanted_database();
        let mut discarded = Report::default();
        let report = if is_wanted { &mut self.report } else { &mut discarded };
        report.creates_tables |= statement.starts_any(&["CREATE TABLE", "CREATE UNLOGGED TABLE"]);

        let action = match self.options.engine {
            Engine::Postgres => self.postgres.adapt(statement, self.options.owner.as_deref(), report),
            Engine::MariaDb => match self.sequences.adapt(statement) {
                Action::Keep => mariadb::adapt(statement, self.database.as_deref(), report),
                other => other,
            },
        };

        let is_session_state = statement.token_count() == 0
            || statement.starts_any(&[
                "SET|RESET|COMMIT",
                "START TRANSACTION",
                "SELECT pg_catalog . set_config",
            ]);

        if is_session_state || !matches!(action, Action::Keep | Action::Try(_)) {
            return action;
        }

        if matches!(action, Action::Keep) && !self.is_in_system_database() {
            self.databases.extend(self.database.clone());
        }
        self.has_content |= is_wanted;
        if is_wanted { action } else { Action::Omit("left out other databases of the old server") }
    }

    fn statement(&mut self, text: Vec<u8>, line: u64) -> Result<(), DumpError> {
        let syntax = self.script.syntax;
        let delimiter = self.script.delimiter.clone();
        self.hash(&text);

        if self.is_in_system_database() {
            self.grants.see_system_table(&text, syntax);
        }

        let mut statement = Statement::new(text, syntax);
        if syntax.engine == Engine::MariaDb {
            self.grants.see_statement(&statement, self.database.as_deref());
        }
        self.endings.see_statement(&statement, line);
        self.regions.see_database(&statement);

        if syntax.engine == Engine::Postgres {
            self.settings.see(&statement);
        }
        if syntax.engine == Engine::MariaDb && self.is_in_wanted_database() {
            self.regions.see_table(&statement);
        }

        let action = self.action(&mut statement);
        if statement.starts("COPY") && statement.find("FROM stdin").is_some() {
            let command = matches!(action, Action::Keep).then(|| statement.into_text());
            return self.copy(command, line);
        }

        if let Some(escapes) = backslash_escapes(&statement) {
            self.script.syntax.backslash_escapes = escapes;
        }

        let text = match action {
            Action::Keep if statement.is_insert() && syntax.engine == Engine::MariaDb => {
                large::split(statement.into_text(), syntax, &delimiter)
            }
            Action::Keep => statement.into_text(),
            Action::Try(clause) => postgres::tolerating(statement.into_text(), &clause),
            Action::Replace(text) => [text, &"\n".repeat((self.script.line - line) as usize)].concat().into(),
            Action::Omit(note) => {
                self.report.note(note);
                return self.skip_from(line);
            }
            Action::Use(database) => {
                self.select(database);
                return self.skip_from(line);
            }
        };

        self.write(&text)?;
        if text.trim_ascii().is_empty() { Ok(()) } else { self.write(&delimiter) }
    }

    /// Writes a `COPY` command and its rows, or skips the rows if `command` is `None`. A `COPY` without rows is left
    /// out, because `pg_dump` writes one for each table of an extension, and the importing user may not write to those.
    fn copy(&mut self, mut command: Option<Vec<u8>>, line: u64) -> Result<(), DumpError> {
        let truncated = || DumpError::Truncated { line, inside: "rows of a table" };
        let rest_of_line = self.script.next_line()?.ok_or_else(truncated)?;
        let mut is_sent = false;
        loop {
            let row = self.script.next_line()?.ok_or_else(truncated)?;
            self.hash(&row);

            let is_end = matches!(&row[..], b"\\.\n" | b"\\.\r\n" | b"\\.");
            if !is_end && let Some(command) = command.take() {
                self.write(&[&command[..], b";\n"].concat())?;
                is_sent = true;
            }
            if is_sent {
                self.write(&row)?;
            }

            if is_end {
                break;
            }
        }

        match rest_of_line.trim_ascii() {
            [] | [b'-', b'-', ..] if is_sent => Ok(()),
            [] | [b'-', b'-', ..] => self.skip_from(line),
            other => Err(DumpError::command(line, other)),
        }
    }

    fn finish(mut self) -> Result<Report, DumpError> {
        if !self.options.is_edited {
            self.endings.check()?;
        } else if self.endings.is_in_transaction() && self.options.engine == Engine::MariaDb {
            self.write(&[b"\nCOMMIT", &self.script.delimiter[..]].concat())?;
        }
        for sql in self.report.roles.confinements() {
            self.report.note(CONFINED);
            self.write(
                &[
                    &b"\n"[..],
                    &postgres::tolerating(sql, &format!("{} THEN NULL", postgres::MISSING_OBJECT)),
                    b";",
                ]
                .concat(),
            )?;
        }

        let is_one_selected = match &self.options.only {
            Some(only) => self.databases.contains(only),
            None => self.databases.len() <= 1,
        };
        if !is_one_selected {
            return Err(DumpError::Databases(self.databases.into_iter().collect()));
        }
        let selected = self.options.only.as_ref().or(self.databases.first());
        let accounts = self.grants.accounts(selected.or(self.sequences.source.as_ref()).map(String::as_str));
        // A dump without content is valid if it has a header and a trailer: its database was empty.
        if !self.has_content && accounts.is_empty() && !self.endings.has_seen_ending() {
            return Err(DumpError::Empty);
        }
        let region = self.regions.of(selected);
        let role_settings = self.settings.of_roles(selected, &self.report.roles.restricted());
        let settings = self.settings.of(selected, self.report.roles.owner());
        Ok(Report {
            digest: Digest(self.hasher.finalize().into()),
            region,
            settings,
            role_settings,
            accounts,
            ..self.report
        })
    }
}

/// Whether backslashes are escapes in the strings that follow, if this statement decides that.
fn backslash_escapes(statement: &Statement) -> Option<bool> {
    if statement.starts("SET standard_conforming_strings =|TO ?") {
        return Some(statement.name(3) == "off");
    }
    if !statement.starts("SET") {
        return None;
    }

    let at = statement.find("sql_mode = ?")?;
    Some(!statement.name(at + 2).to_ascii_uppercase().contains("NO_BACKSLASH_ESCAPES"))
}
