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
    fn found(&mut self, ending: &str) {
        if let Some(at) = self.expected.iter().rposition(|(known, _)| *known == ending) {
            self.expected.remove(at);
            self.has_seen_ending = true;
        }
    }

    /// Returns the engine that the dump was made for, if this comment names it.
    pub fn see_comment(&mut self, comment: &[u8], line: u64) -> Option<Engine> {
        let comment = String::from_utf8_lossy(comment);
        let text = comment.strip_prefix("-- ")?.trim();
        let starts = |prefixes: &[&str]| prefixes.iter().any(|prefix| text.starts_with(prefix));
        let (ending, engine) = match text {
            "PostgreSQL database dump" => (PG_DUMP, Engine::Postgres),
            "PostgreSQL database cluster dump" => (PG_DUMPALL, Engine::Postgres),
            // Dump formats before 10 wrote no trailer, so expect none from them.
            _ if starts(&["MySQL dump 10.", "MariaDB dump 10."]) => (MYSQLDUMP, Engine::MariaDb),
            _ if starts(&["Adminer "]) && text.ends_with(" dump") => {
                (ADMINER, if text.contains("PostgreSQL") { Engine::Postgres } else { Engine::MariaDb })
            }
            "phpMyAdmin SQL Dump" => return Some(Engine::MariaDb),
            _ => {
                self.is_old_phpmyadmin |= starts(&["version 2.", "version 3."]);
                match text {
                    "PostgreSQL database dump complete" => self.found(PG_DUMP),
                    "PostgreSQL database cluster dump complete" => self.found(PG_DUMPALL),
                    _ if starts(&["Dump completed"]) => self.found(MYSQLDUMP),
                    _ if text
                        .get(..19)
                        .is_some_and(|start| start.parse::<jiff::civil::DateTime>().is_ok()) =>
                    {
                        self.found(ADMINER);
                    }
                    _ => {}
                }

                return None;
            }
        };

        self.expected.push((ending, line));
        Some(engine)
    }

    pub fn see_statement(&mut self, statement: &Statement, line: u64) {
        let begins = statement.starts("BEGIN") && !statement.is(1, "NOT");
        if begins || statement.starts_any(&["START TRANSACTION", "SET AUTOCOMMIT = 0"]) {
            self.expect_once(COMMIT, line);
        } else if statement.starts_any(&["COMMIT|END|ABORT", "SET AUTOCOMMIT = 1"])
            || statement.starts("ROLLBACK") && statement.find("TO").is_none()
        {
            self.found(COMMIT);
        } else if statement.starts("SET @ OLD_CHARACTER_SET_CLIENT") && !self.is_old_phpmyadmin {
            self.expect_once(CHARACTER_SET, line);
        } else if statement.starts("SET CHARACTER_SET_CLIENT")
            && statement.find("OLD_CHARACTER_SET_CLIENT").is_some()
        {
            self.found(CHARACTER_SET);
        }
    }

    pub fn has_seen_ending(&self) -> bool {
        self.has_seen_ending
    }

    pub fn is_in_transaction(&self) -> bool {
        self.expected.iter().any(|(ending, _)| *ending == COMMIT)
    }

    pub fn check(&self) -> Result<(), DumpError> {
        self.expected.first().map_or(Ok(()), |&(ending, line)| Err(DumpError::MissingEnding { ending, line }))
    }
}
