//! Analyses a dump. The SQL is split as for an import, and only the start of each statement is examined.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Read},
    sync::LazyLock,
};

use regex::Regex;
use scp_model::{Text, database::Engine};

use super::{
    logins,
    report::{Findings, Observation, SourceLine, Subject},
    rights, tables,
};
use crate::{
    config::line_at,
    detect::index::pattern,
    dump::{
        self, DumpError,
        lexer::{self, Kind, Syntax},
        script::{Piece, Script},
    },
    texts,
};

/// Number of bytes at the start of a file from which its SQL dialect and line endings are detected.
const START_BYTES: usize = 64 << 10;
const STATEMENT_BYTES_MAX: usize = 128 << 10;
const INSERT_BYTES_MAX: usize = 16 << 10;
/// Number of rows of each table that are checked for default accounts, which are usually among the first
/// rows.
const ROWS_MAX: usize = 100;
const TABLES_MAX: usize = 10_000;

static MYSQL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i)^-- (?:MySQL|MariaDB) dump|^-- phpMyAdmin|^/\*![0-9]{5}|\)\s*(?:ENGINE|TYPE)\s*=|\bAUTO_INCREMENT\b|(?:TABLE|INTO|EXISTS) `",
    )
});
static POSTGRES: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i)^-- PostgreSQL database|\bpg_catalog\.|CREATE EXTENSION|\w (?:big)?serial\b|\b(?:timestamptz|jsonb|bytea|plpgsql)\b|FROM stdin|standard_conforming",
    )
});
/// Matches syntax that is typical of MySQL, but is not enough to identify the engine.
static MYSQL_SYNTAX: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?im)`|/\*!|^\s*(?:#|DELIMITER\b)"));
/// Matches the start of an `INSERT` or `COPY`. Groups: 1 the keyword `COPY`, 2 the table, 3 the list of columns.
static ROWS: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i)^\s*(?:(?:INSERT|REPLACE)\s+(?:IGNORE\s+)?INTO|(COPY))\s+([^\s(]+)\s*(?:\(([^)]*)\))?\s*(?:VALUES?|FROM\s+stdin)",
    )
});

/// The findings from a dump.
#[derive(Debug, Clone, Default)]
pub struct Dump {
    pub(super) name: String,
    /// The engine, with the line that reveals it.
    pub(super) engine: Option<(Engine, usize)>,
    /// Uncompressed size.
    pub(super) bytes: u64,
    pub(super) tables: usize,
    pub(super) findings: Findings,
    /// The entry of the findings' unknowns that says why the scan has ended early.
    pub(super) unread_rest: Option<Text>,
}

/// A reader that counts bytes, and converts line endings in a file that has only carriage returns.
struct Lines<R> {
    input: R,
    has_carriage_returns: bool,
    bytes: u64,
}

impl<R: Read> Read for Lines<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        if self.has_carriage_returns {
            buffer[..length].iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        }
        self.bytes += length as u64;
        Ok(length)
    }
}

struct Scanner<'a> {
    script: Script<'a>,
    dump: Dump,
    /// The state of the search for default accounts, by table.
    accounts: BTreeMap<String, Accounts>,
}

#[derive(Default, Clone, Copy)]
struct Accounts {
    /// The position of the password column in the table's definition.
    password_position: Option<usize>,
    checked_rows: usize,
}

/// Marks that the rows of a `COPY` follow.
struct CopiedRows {
    table: String,
    password_position: Option<usize>,
}

impl Dump {
    /// Scans uncompressed SQL. Findings refer to it by `name`.
    pub fn scan(name: &str, sql: &mut dyn Read) -> io::Result<Self> {
        let mut input = BufReader::with_capacity(START_BYTES, sql);
        let start = input.fill_buf()?;
        let has_carriage_returns = start.contains(&b'\r') && !start.contains(&b'\n');
        let syntax = likely_syntax(&String::from_utf8_lossy(start));
        let mut lines = Lines { input, has_carriage_returns, bytes: 0 };
        let mut scanner = Scanner {
            script: Script::new(&mut lines, syntax.engine),
            dump: Self { name: name.to_owned(), ..Self::default() },
            accounts: BTreeMap::new(),
        };
        scanner.script.syntax = syntax;

        if let Err(error) = scanner.scan() {
            let why = match error {
                DumpError::Read(error) => return Err(error),
                DumpError::TooLong { .. } => texts::has_statement_too_long_for(),
                _ => texts::ends_inside_statement_so_may(),
            };
            let unread_rest = texts::rest(&name, &why).period();
            scanner.dump.findings.note_unknown(unread_rest.clone());
            scanner.dump.unread_rest = Some(unread_rest);

            let rest = Excerpt::of(scanner.script.rest(), scanner.script.syntax);
            scanner.examine(&rest, scanner.line());
        }

        let dump = scanner.dump;
        // Read to the end, because only then does a decompressor report damage.
        io::copy(&mut lines, &mut io::sink())?;
        Ok(Self { bytes: lines.bytes, ..dump })
    }
}

/// Guesses the SQL dialect with which to split a file until a statement reveals the engine.
fn likely_syntax(start: &str) -> Syntax {
    let is_postgres = POSTGRES.is_match(start);
    if MYSQL.is_match(start) || !is_postgres && MYSQL_SYNTAX.is_match(start) {
        return Syntax::of(dump::Engine::MariaDb);
    }
    Syntax { engine: dump::Engine::Postgres, backslash_escapes: !is_postgres }
}

/// The start of a statement, without comments. Both fields retain all of its line feeds.
#[derive(Default)]
struct Excerpt {
    statement: Vec<u8>,
    /// The excerpt with spaces in place of the contents of strings.
    code: Vec<u8>,
}

impl Excerpt {
    fn of(text: &[u8], syntax: Syntax) -> Self {
        let limit = if text.starts_with(b"INSERT") { INSERT_BYTES_MAX } else { STATEMENT_BYTES_MAX };
        let mut excerpt = Self::default();
        for (kind, token) in tolerant_tokens(&text[..text.len().min(limit)], syntax) {
            match kind {
                // A function body in dollar quotes is scanned as SQL, although it may be in another language.
                Kind::String if token[0] == b'$' => {
                    let tag = &token[..lexer::find(&token[1..], b"$").map_or(1, |end| end + 2)];
                    let body = &token[tag.len()..];
                    excerpt.push(Kind::Blank, b" ");
                    let inner = tolerant_tokens(body.strip_suffix(tag).unwrap_or(body), syntax);
                    for (kind, token) in inner {
                        excerpt.push(kind, token);
                    }
                    excerpt.push(Kind::Blank, b" ");
                }
                _ => excerpt.push(kind, token),
            }
        }

        excerpt
    }

    fn push(&mut self, kind: Kind, token: &[u8]) {
        let blanked =
            |kept: &'static [u8]| token.iter().map(|byte| if kept.contains(byte) { *byte } else { b' ' });
        match kind {
            Kind::Comment => self.statement.extend(blanked(b"\n")),
            _ => self.statement.extend_from_slice(token),
        }

        match kind {
            Kind::Comment => self.code.extend(blanked(b"\n")),
            // In MariaDB's syntax a name in double quotes is lexed as a string, so do not blank such strings.
            Kind::String if !matches!(token[0], b'"' | b'$') => self.code.extend(blanked(b"\n'")),
            _ => self.code.extend_from_slice(token),
        }
    }
}

/// Tokenises a text that may be cut off in the middle of its last token.
fn tolerant_tokens(mut text: &[u8], syntax: Syntax) -> impl Iterator<Item = (Kind, &[u8])> {
    std::iter::from_fn(move || {
        let cut = if *text.first()? == b'/' { Kind::Comment } else { Kind::String };
        let (kind, length) = lexer::first(text, syntax).unwrap_or((cut, text.len()));
        Some((kind, text.split_off(..length)?))
    })
}

impl Scanner<'_> {
    /// The line on which the next piece starts, from 0.
    fn line(&self) -> usize {
        self.script.line as usize - 1
    }

    fn scan(&mut self) -> Result<(), DumpError> {
        loop {
            let line = self.line();
            match self.script.next_piece()? {
                None => return Ok(()),
                // Look only at the name of the program that wrote the dump.
                Some((Piece::Comment, text)) if text.starts_with(b"-- ") => {
                    self.recognise(&String::from_utf8_lossy(&text[..text.len().min(24)]), line);
                }
                Some((Piece::Statement | Piece::Interrupted | Piece::Unterminated, text)) => {
                    if let Some(rows) = self.examine(&Excerpt::of(&text, self.script.syntax), line) {
                        self.read_rows(&rows)?;
                    }
                }
                Some((Piece::Blank | Piece::Comment | Piece::Command | Piece::Delimiter, _)) => {}
            }
        }
    }

    fn recognise(&mut self, text: &str, first_line: usize) {
        let detect =
            |engine, sign: &Regex| Some((engine, first_line + line_at(text, sign.find(text)?.start())));

        if self.dump.engine.is_some() {
            return;
        }

        self.dump.engine = detect(Engine::Mysql, &MYSQL).or_else(|| detect(Engine::Postgres, &POSTGRES));
        match self.dump.engine {
            Some((Engine::Mysql, _)) => self.script.syntax = Syntax::of(dump::Engine::MariaDb),
            Some((Engine::Postgres, _)) => {
                self.script.syntax = Syntax::of(dump::Engine::Postgres);
                self.script.delimiter = b";".into();
            }
            None => {}
        }
    }

    fn examine(&mut self, excerpt: &Excerpt, first_line: usize) -> Option<CopiedRows> {
        let statement = String::from_utf8_lossy(&excerpt.statement).into_owned();
        let code = String::from_utf8_lossy(&excerpt.code).into_owned();
        self.recognise(&code, first_line);

        let name = self.dump.name.clone();
        let place_in = |text: &str, offset| SourceLine {
            file: name.clone(),
            line: Some(first_line + line_at(text, offset)),
        };
        let place = |offset| place_in(&code, offset);

        if let Some(rows) = ROWS.captures(&statement) {
            let copied = self.start_rows(&rows, &statement, |offset| place_in(&statement, offset));
            if copied.is_some() || !code.contains("LOAD_FILE('") {
                return copied;
            }
        }

        for (offset, observation) in rights::in_sql(&code, |_| true, &mut self.dump.findings) {
            self.dump.findings.add(observation.at(place(offset)));
        }

        for table in tables::definitions(&code) {
            self.dump.tables += 1;
            if let Some((offset, observation)) = table.personal_data() {
                self.dump.findings.add(observation.at(place(offset)));
            }
            if self.accounts.len() < TABLES_MAX {
                let position =
                    tables::password_position(table.columns.iter().map(|column| column.name.as_str()));
                self.accounts.insert(table.name, Accounts { password_position: position, checked_rows: 0 });
            }
        }

        None
    }

    fn start_rows(
        &mut self,
        rows: &regex::Captures<'_>,
        statement: &str,
        place: impl Fn(usize) -> SourceLine,
    ) -> Option<CopiedRows> {
        let table = tables::plain_name(&rows[2]);
        let accounts = self.accounts.get(&table).copied().unwrap_or_default();
        let position = if accounts.checked_rows >= ROWS_MAX {
            None
        } else if let Some(columns) = rows.get(3) {
            tables::password_position(columns.as_str().split(','))
        } else {
            accounts.password_position
        };

        let is_copy = rows.get(1).is_some();
        if is_copy {
            return Some(CopiedRows { table, password_position: position });
        }
        let Some(position) = position else {
            // A table that is defined without a password column needs no further checks.
            let skipped_rows = if accounts.password_position.is_none() { ROWS_MAX } else { 0 };
            self.count_rows(&table, skipped_rows);
            return None;
        };

        let mut offset = rows.get_match().end();
        while let Some(start) = statement[offset..].find('(').map(|at| offset + at + 1) {
            let (values, length) = tables::items(&statement[start..]);
            // Take the first quoted string in the value, so that the password in `MD5('admin')` and the like is found too.
            let value = values.get(position).and_then(|(_, value)| value.split(['\'', '"']).nth(1));
            self.check_password(&table, value.unwrap_or_default(), || place(start));
            offset = start + length;
        }

        None
    }

    fn count_rows(&mut self, table: &str, rows: usize) {
        if self.accounts.len() < TABLES_MAX || self.accounts.contains_key(table) {
            let checked = &mut self.accounts.entry(table.to_owned()).or_default().checked_rows;
            *checked = checked.saturating_add(rows);
        }
    }

    fn read_rows(&mut self, rows: &CopiedRows) -> Result<(), DumpError> {
        let truncated = DumpError::Truncated { line: self.script.line, inside: "rows of a table" };
        let mut position = rows.password_position;

        // Skip the rest of the line on which the statement ends.
        self.script.next_line()?;
        loop {
            let line = Some(self.line() + 1);
            let Some(row) = self.script.next_line()? else { return Err(truncated) };
            if row.trim_ascii_end() == b"\\." {
                return Ok(());
            }
            let Some(at) = position else { continue };

            let value = row.trim_ascii_end().split(|byte| *byte == b'\t').nth(at).unwrap_or_default();
            let place = SourceLine { file: self.dump.name.clone(), line };
            self.check_password(&rows.table, &String::from_utf8_lossy(value), || place);
            let checks_more =
                self.accounts.get(&rows.table).is_some_and(|accounts| accounts.checked_rows < ROWS_MAX);
            if !checks_more {
                position = None;
            }
        }
    }

    fn check_password(&mut self, table: &str, value: &str, place: impl FnOnce() -> SourceLine) {
        self.count_rows(table, 1);
        if logins::is_default(value) || logins::is_hash_of_default(value) {
            let message = texts::account_in_table_has_well(&table);
            let warning = Observation::warning(
                Subject::Password,
                message,
                texts::change_before_application_reachable(),
            );
            self.dump.findings.add(warning.at(place()));
        } else if value.starts_with('$') || value.contains("pbkdf2") {
            self.dump.findings.note_unknown(texts::whether_passwords_stored_as_salted().period());
        }
    }
}
