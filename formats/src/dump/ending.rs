//! Detects a dump that was cut between two statements: each dump program writes an ending that matches its header.

use super::{DumpError, Engine, statement::Statement};

const PG_DUMP: &str = "\"-- PostgreSQL database dump complete\"";
const PG_DUMPALL: &str = "\"-- PostgreSQL database cluster dump complete\"";
const MYSQLDUMP: &str = "\"-- Dump completed\"";
const ADMINER: &str = "Adminer's closing comment with the date";
const CHARACTER_SET: &str = "the closing SET CHARACTER_SET_CLIENT";
const COMMIT: &str = "COMMIT";

/// Tracks the trailers that a dump's headers promise, in order to detect truncation.
#[derive(Default)]
pub struct Endings {
    /// The trailers still expected, each with the line of the header that promised it.
    expected: Vec<(&'static str, u64)>,
    has_seen_ending: bool,
    /// Whether the dump is from version 2 or 3 of phpMyAdmin, which often omit the trailer.
    is_old_phpmyadmin: bool,
}

impl Endings {
    fn expect_once(&mut self, ending: &'static str, line: u64) {
        if !self.expected.iter().any(|(known, _)| *known == ending) {
            self.expected.push((ending, line));
        }
    }

    /// Records a trailer. Concatenated dumps need one each.
    fn see_trailer(&mut self, ending: &str) {
        if let Some(at) = self.expected.iter().rposition(|(known, _)| *known == ending) {
            self.expected.remove(at);
            self.has_seen_ending = true;
        }
    }

    /// Returns the engine that the dump was made for, if this comment names it.
    pub fn see_comment(&mut self, comment: &[u8], line: u64) -> Option<Engine> {
        let comment = String::from_utf8_lossy(comment);
        let text = comment.strip_prefix("-- ")?.trim();
        if let Some((ending, engine)) = parse_header(text) {
            self.expected.push((ending, line));
            return Some(engine);
        }
        if text == "phpMyAdmin SQL Dump" {
            return Some(Engine::MariaDb);
        }

        if text.starts_with("version 2.") || text.starts_with("version 3.") {
            self.is_old_phpmyadmin = true;
        }
        if let Some(ending) = parse_trailer(text) {
            self.see_trailer(ending);
        }
        None
    }

    pub fn see_statement(&mut self, statement: &Statement, line: u64) {
        let begins = statement.starts("BEGIN") && !statement.is(1, "NOT");
        if begins || statement.starts_any(&["START TRANSACTION", "SET AUTOCOMMIT = 0"]) {
            self.expect_once(COMMIT, line);
        } else if statement.starts_any(&["COMMIT|END|ABORT", "SET AUTOCOMMIT = 1"])
            || statement.starts("ROLLBACK") && statement.find("TO").is_none()
        {
            self.see_trailer(COMMIT);
        } else if statement.starts("SET @ OLD_CHARACTER_SET_CLIENT") && !self.is_old_phpmyadmin {
            self.expect_once(CHARACTER_SET, line);
        } else if statement.starts("SET CHARACTER_SET_CLIENT")
            && statement.find("OLD_CHARACTER_SET_CLIENT").is_some()
        {
            self.see_trailer(CHARACTER_SET);
        }
    }

    pub fn has_seen_ending(&self) -> bool {
        self.has_seen_ending
    }

    pub fn is_in_transaction(&self) -> bool {
        self.expected.iter().any(|(ending, _)| *ending == COMMIT)
    }

    pub fn check(&self) -> Result<(), DumpError> {
        match self.expected.first() {
            Some(&(ending, line)) => Err(DumpError::MissingEnding { ending, line }),
            None => Ok(()),
        }
    }
}

/// The trailer that a comment promises, and the engine that it names, if the comment is a dump program's header.
fn parse_header(text: &str) -> Option<(&'static str, Engine)> {
    if text == "PostgreSQL database dump" {
        Some((PG_DUMP, Engine::Postgres))
    } else if text == "PostgreSQL database cluster dump" {
        Some((PG_DUMPALL, Engine::Postgres))
    } else if text.starts_with("MySQL dump 10.") || text.starts_with("MariaDB dump 10.") {
        // Dump formats before 10 wrote no trailer, so expect none from them.
        Some((MYSQLDUMP, Engine::MariaDb))
    } else if text.starts_with("Adminer ") && text.ends_with(" dump") {
        let engine = if text.contains("PostgreSQL") { Engine::Postgres } else { Engine::MariaDb };
        Some((ADMINER, engine))
    } else {
        None
    }
}

/// Which trailer a comment is, if any.
fn parse_trailer(text: &str) -> Option<&'static str> {
    if text == "PostgreSQL database dump complete" {
        Some(PG_DUMP)
    } else if text == "PostgreSQL database cluster dump complete" {
        Some(PG_DUMPALL)
    } else if text.starts_with("Dump completed") {
        Some(MYSQLDUMP)
    } else if starts_with_time(text) {
        Some(ADMINER)
    } else {
        None
    }
}

fn starts_with_time(text: &str) -> bool {
    let start = text.get(.."YYYY-MM-DD hh:mm:ss".len());
    start.is_some_and(|start| start.parse::<jiff::civil::DateTime>().is_ok())
}
