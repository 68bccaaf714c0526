//! Reads a dump of any size in bounded memory: of each statement only the start is retained.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Read},
    sync::LazyLock,
};

use regex::Regex;
use scp_model::database::Engine;

use super::{
    logins,
    report::{Findings, Observation, SourceLine, Subject},
    rights, tables,
};
use crate::{config::line_at, detect::index::pattern};

/// A longer line is read in pieces.
const PIECE_BYTES_MAX: u64 = 1 << 20;
const STATEMENT_BYTES_MAX: usize = 128 << 10;
const INSERT_BYTES_MAX: usize = 16 << 10;
/// Of each table. Default accounts are among the first.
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
static ROWS: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i)^\s*(?:(?:INSERT|REPLACE)\s+(?:IGNORE\s+)?INTO|(COPY))\s+([^\s(]+)\s*(?:\(([^)]*)\))?\s*(?:VALUES?|FROM\s+stdin)",
    )
});

/// What a dump shows.
#[derive(Debug, Clone, Default)]
pub struct Dump {
    pub(super) name: String,
    /// With the line that shows it.
    pub(super) engine: Option<(Engine, usize)>,
    /// Uncompressed.
    pub(super) bytes: u64,
    pub(super) tables: usize,
    pub(super) findings: Findings,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
enum State {
    #[default]
    Code,
    Comment,
    /// Until the end of the line.
    LineComment,
    Quoted(u8),
    /// In the rows of a `COPY`.
    Rows,
}

#[derive(Default)]
struct Scanner {
    dump: Dump,
    state: State,
    is_escaped: bool,
    /// The tag that ends the body of a function of PostgreSQL. The body is read as SQL, but need not be SQL.
    body_end: Option<Vec<u8>>,
    /// From 0.
    line: usize,
    /// The statement's start without comments, and its first line.
    statement: Vec<u8>,
    first_line: usize,
    /// The same, with spaces in place of the contents of strings.
    code: Vec<u8>,
    /// By table: the position of its password column, and how many of its rows were checked.
    accounts: BTreeMap<String, (Option<usize>, usize)>,
    /// The table of the current `COPY`, and the position of its password column.
    copied: Option<(String, usize)>,
}

impl Dump {
    /// `sql` is uncompressed. Findings refer to it by `name`.
    pub fn scan(name: &str, sql: &mut dyn Read) -> io::Result<Self> {
        let mut scanner =
            Scanner { dump: Self { name: name.to_owned(), ..Self::default() }, ..Scanner::default() };
        let (mut sql, mut piece) = (BufReader::with_capacity(64 << 10, sql), Vec::new());
        let mut is_line_start = true;
        let start = sql.fill_buf()?;
        let line_end = if start.contains(&b'\r') && !start.contains(&b'\n') { b'\r' } else { b'\n' };
        while sql.by_ref().take(PIECE_BYTES_MAX).read_until(line_end, &mut piece)? > 0 {
            if piece.pop_if(|last| *last == line_end).is_some() {
                piece.push(b'\n');
            }
            scanner.dump.bytes += piece.len() as u64;
            match scanner.state {
                State::Rows if is_line_start => scanner.copied_row(&piece),
                State::Rows => {}
                _ => scanner.scan(&piece),
            }
            is_line_start = piece.ends_with(b"\n");
            scanner.line += usize::from(is_line_start);
            piece.clear();
        }
        if matches!(scanner.state, State::Quoted(_) | State::Rows | State::Comment) {
            scanner.dump.findings.note_unknown(format!(
                "The rest of {name}: it ends inside a statement, so it may be truncated."
            ));
        }
        scanner.end_statement();
        Ok(scanner.dump)
    }
}

impl Scanner {
    fn is_postgres(&self) -> bool {
        matches!(self.dump.engine, Some((Engine::Postgres, _)))
    }

    fn recognise(&mut self, text: &str, first_line: usize) {
        let found =
            |engine, sign: &Regex| Some((engine, first_line + line_at(text, sign.find(text)?.start())));
        if self.dump.engine.is_none() {
            self.dump.engine = found(Engine::Mysql, &MYSQL).or_else(|| found(Engine::Postgres, &POSTGRES));
        }
    }

    fn scan(&mut self, mut piece: &[u8]) {
        while !piece.is_empty() {
            if self
                .body_end
                .take_if(|tag| piece.starts_with(tag))
                .inspect(|tag| piece = &piece[tag.len()..])
                .is_some()
            {
                self.state = State::Code;
                continue;
            }
            let end =
                self.body_end.as_ref().and_then(|tag| piece.windows(tag.len()).position(|it| it == tag));
            let rest = &piece[..end.unwrap_or(piece.len())];
            let length = match self.state {
                State::Code => self.scan_code(rest),
                State::Quoted(quote) => self.scan_string(rest, quote),
                State::Comment => {
                    let end = rest.windows(2).position(|pair| pair == b"*/");
                    match end {
                        Some(_) => self.state = State::Code,
                        None if rest.ends_with(b"\n") => self.retain(b"\n"),
                        None => {}
                    }
                    end.map_or(rest.len(), |end| end + 2)
                }
                State::LineComment => {
                    if rest.ends_with(b"\n") {
                        self.retain(b"\n");
                        self.state = State::Code;
                    }
                    rest.len()
                }
                State::Rows => rest.len(),
            };
            piece = &piece[length..];
        }
    }

    fn scan_code(&mut self, rest: &[u8]) -> usize {
        match rest {
            [b';', ..] => self.end_statement(),
            [b'-', b'-', ..] | [b'#', ..] if rest[0] == b'-' || self.is_hash_comment() => {
                if self.dump.engine.is_none() && rest.starts_with(b"-- ") {
                    // Only the name of the program that wrote it.
                    self.recognise(&String::from_utf8_lossy(&rest[..rest.len().min(24)]), self.line);
                }
                self.state = State::LineComment;
            }
            [b'$', ..] if self.is_postgres() && self.body_end.is_none() && dollar_tag(rest).is_some() => {
                self.body_end = dollar_tag(rest).map(<[u8]>::to_vec);
                return self.body_end.as_ref().map_or(1, Vec::len);
            }
            // A command of psql.
            [b'\\', ..] if self.statement.is_empty() => self.state = State::LineComment,
            // MySQL runs what is in /*! */.
            [b'/', b'*', next, ..] if *next != b'!' => {
                self.state = State::Comment;
                return 2;
            }
            [quote @ (b'\'' | b'"' | b'`'), ..] => {
                self.retain(&rest[..1]);
                self.state = State::Quoted(*quote);
            }
            _ => {
                let mut length = 1;
                while length < rest.len()
                    && !matches!(rest[length], b';' | b'$' | b'-' | b'#' | b'/' | b'\'' | b'"' | b'`')
                {
                    length += 1;
                }
                self.retain(&rest[..length]);
                return length;
            }
        }
        1
    }

    fn is_hash_comment(&self) -> bool {
        !self.is_postgres() || self.statement.is_empty()
    }

    fn scan_string(&mut self, rest: &[u8], quote: u8) -> usize {
        let has_escapes = quote != b'`' && !self.is_postgres();
        let mut length = usize::from(self.is_escaped);
        while length < rest.len() && rest[length] != quote {
            length += if rest[length] == b'\\' && has_escapes { 2 } else { 1 };
        }
        self.is_escaped = length > rest.len();
        let (start, content) = (self.code.len(), &rest[..length.min(rest.len())]);
        self.retain(content);
        if quote == b'\'' {
            self.code[start..].fill(b' ');
            if let Some(last) = self.code.last_mut().filter(|_| self.statement.ends_with(b"\n")) {
                *last = b'\n';
            }
        }
        if length >= rest.len() {
            return rest.len();
        }
        self.retain(&[quote]);
        self.state = State::Code;
        length + 1
    }

    fn retain(&mut self, mut bytes: &[u8]) {
        if self.statement.is_empty() {
            bytes = bytes.trim_ascii_start();
            self.first_line = self.line;
        }
        let limit =
            if self.statement.starts_with(b"INSERT") { INSERT_BYTES_MAX } else { STATEMENT_BYTES_MAX };
        let bytes = &bytes[..bytes.len().min(limit.saturating_sub(self.statement.len()))];
        self.statement.extend_from_slice(bytes);
        self.code.extend_from_slice(bytes);
    }

    fn end_statement(&mut self) {
        let (statement, code) = (std::mem::take(&mut self.statement), std::mem::take(&mut self.code));
        let (statement, code) = (decode(&statement), decode(&code));
        self.recognise(&code, self.first_line);
        let (name, first_line) = (self.dump.name.clone(), self.first_line);
        let place_in = |text: &str, offset| SourceLine {
            file: name.clone(),
            line: Some(first_line + line_at(text, offset)),
        };
        let place = |offset| place_in(&code, offset);
        if let Some(rows) = ROWS.captures(&statement) {
            self.start_rows(&rows, &statement, |offset| place_in(&statement, offset));
            if !code.contains("LOAD_FILE('") {
                return;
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
                let position = tables::password_position(table.columns.iter().map(|it| it.name.as_str()));
                self.accounts.insert(table.name, (position, 0));
            }
        }
    }

    fn start_rows(
        &mut self,
        rows: &regex::Captures<'_>,
        statement: &str,
        place: impl Fn(usize) -> SourceLine,
    ) {
        let table = tables::plain_name(&rows[2]);
        let (defined, checked) = self.accounts.get(&table).copied().unwrap_or_default();
        let position = match rows.get(3) {
            _ if checked >= ROWS_MAX => None,
            Some(columns) => tables::password_position(columns.as_str().split(',')),
            None => defined,
        };
        if rows.get(1).is_some() {
            (self.state, self.copied) = (State::Rows, position.map(|position| (table, position)));
            return;
        }
        let Some(position) = position else {
            return self.count_rows(&table, ROWS_MAX * usize::from(defined.is_none()));
        };
        let mut offset = rows.get_match().end();
        while let Some(start) = statement[offset..].find('(').map(|at| offset + at + 1) {
            let (values, length) = tables::items(&statement[start..]);
            // Also the argument of MD5() and the like.
            let value = values.get(position).and_then(|(_, value)| value.split(['\'', '"']).nth(1));
            self.check_password(&table, value.unwrap_or_default(), || place(start));
            offset = start + length;
        }
    }

    fn count_rows(&mut self, table: &str, rows: usize) {
        if self.accounts.len() < TABLES_MAX || self.accounts.contains_key(table) {
            let checked = &mut self.accounts.entry(table.to_owned()).or_default().1;
            *checked = checked.saturating_add(rows);
        }
    }

    fn copied_row(&mut self, row: &[u8]) {
        if row.trim_ascii_end() == b"\\." {
            self.state = State::Code;
        } else if let Some((table, position)) = self.copied.take() {
            let value = row.trim_ascii_end().split(|byte| *byte == b'\t').nth(position).unwrap_or_default();
            let place = SourceLine { file: self.dump.name.clone(), line: Some(self.line + 1) };
            self.check_password(&table, &String::from_utf8_lossy(value), || place);
            let has_more = self.accounts.get(&table).is_some_and(|(_, checked)| *checked < ROWS_MAX);
            self.copied = has_more.then_some((table, position));
        }
    }

    fn check_password(&mut self, table: &str, value: &str, place: impl FnOnce() -> SourceLine) {
        self.count_rows(table, 1);
        if logins::is_default(value) || logins::is_hash_of_default(value) {
            let message = format!("an account in the table {table} has a well-known default password");
            let warning = Observation::warning(
                Subject::Password,
                message,
                "Change it before the application is reachable",
            );
            self.dump.findings.add(warning.at(place()));
        } else if value.starts_with('$') || value.contains("pbkdf2") {
            self.dump
                .findings
                .note_unknown("Whether passwords that are stored as salted hashes are defaults.");
        }
    }
}

/// What is not UTF-8 is taken as Latin-1.
fn decode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().copied().map(char::from));
    }
    text
}

/// Such as `$$` or `$body$`, at the start of a text.
fn dollar_tag(text: &[u8]) -> Option<&[u8]> {
    let length = text.iter().skip(1).position(|byte| !byte.is_ascii_alphabetic() && *byte != b'_')? + 2;
    Some(&text[..length]).filter(|tag| tag.ends_with(b"$"))
}
