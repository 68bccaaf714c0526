//! Splits a stream of SQL into statements, comments and client commands. It buffers one statement or one line of
//! `COPY` data, never the whole dump.

use std::{
    io::{BufRead, BufReader, Read},
    ops::Range,
};

use super::{
    DumpError, Engine,
    lexer::{self, Kind, Syntax},
};

const READ_BYTES: usize = 64 << 10;
/// Maximum size of the buffer. Neither engine accepts more than 1 GiB in a statement or a row, and
/// hexadecimal notation doubles that.
const BUFFER_BYTES_MAX: usize = 2 << 30;

pub enum Piece {
    Blank,
    Comment,
    /// A backslash command of psql, without its line feed.
    Command,
    /// A `DELIMITER` line, without its line feed. The new delimiter is already in effect.
    Delimiter,
    /// A statement, without its delimiter.
    Statement,
    /// The part of a statement before a backslash command of psql.
    Interrupted,
    /// The last statement, if no delimiter follows it.
    Unterminated,
}

pub struct Script<'a> {
    input: BufReader<&'a mut dyn Read>,
    /// Buffered input. It ends with a complete line, so only quotes and block comments can continue beyond
    /// it.
    buffer: Vec<u8>,
    /// The first byte of the buffer that has not been returned.
    start: usize,
    /// The number of the line on which the next piece starts.
    pub line: u64,
    pub syntax: Syntax,
    pub delimiter: Vec<u8>,
}

impl<'a> Script<'a> {
    pub fn new(input: &'a mut dyn Read, engine: Engine) -> Self {
        Self {
            input: BufReader::with_capacity(READ_BYTES, input),
            buffer: Vec::new(),
            start: 0,
            line: 1,
            syntax: Syntax::of(engine),
            delimiter: b";".to_vec(),
        }
    }

    /// The bytes that were read and not returned yet.
    pub fn rest(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    /// Reads more lines; false at the end of the input. The buffer doubles, so a long token is rescanned only rarely.
    fn read_more(&mut self) -> Result<bool, DumpError> {
        self.buffer.drain(..self.start);
        self.start = 0;

        let before = self.buffer.len();
        let mut input = self.input.by_ref().take((BUFFER_BYTES_MAX - before) as u64);
        let wanted = before.max(READ_BYTES) as u64;
        input.by_ref().take(wanted).read_to_end(&mut self.buffer).map_err(DumpError::Read)?;
        input.read_until(b'\n', &mut self.buffer).map_err(DumpError::Read)?;
        if self.buffer.len() == BUFFER_BYTES_MAX {
            return Err(DumpError::TooLong { line: self.line });
        }

        Ok(self.buffer.len() > before)
    }

    fn take(&mut self, length: usize) -> Vec<u8> {
        let taken = self.rest()[..length].to_vec();
        self.start += length;
        self.line += line_feeds(&taken) as u64;
        taken
    }

    /// The rest of the current line, with its line feed; `None` at the end of the input.
    pub fn next_line(&mut self) -> Result<Option<Vec<u8>>, DumpError> {
        if self.rest().is_empty() && !self.read_more()? {
            return Ok(None);
        }
        let length = (lexer::line_length(self.rest()) + 1).min(self.rest().len());
        Ok(Some(self.take(length)))
    }

    /// The token at an offset from the current position; `None` at the end of the input.
    fn token_at(&mut self, at: usize) -> Result<Option<(Kind, usize)>, DumpError> {
        loop {
            if let Some(length) = self.word_before_delimiter(at) {
                return Ok(Some((Kind::Word, length)));
            }
            if let Some(token) = lexer::first(&self.rest()[at..], self.syntax) {
                return Ok(Some(token));
            }

            let has_more = self.read_more()?;
            if has_more {
                continue;
            }
            if at == self.rest().len() {
                return Ok(None);
            }
            return Err(DumpError::Truncated { line: self.line, inside: "statement or comment" });
        }
    }

    /// Finds a delimiter inside a word. A delimiter can consist of word characters, and still ends the word,
    /// as in `END$$`.
    fn word_before_delimiter(&self, at: usize) -> Option<usize> {
        if self.delimiter == b";" {
            return None;
        }

        let rest = &self.rest()[at..];
        let belongs = |end: &usize| {
            lexer::is_word_byte(&rest[*end]) && (*end == 0 || !rest[*end..].starts_with(&self.delimiter))
        };
        let length = (0..rest.len()).take_while(belongs).count();
        (length > 0).then_some(length)
    }

    pub fn next_piece(&mut self) -> Result<Option<(Piece, Vec<u8>)>, DumpError> {
        let Some((kind, length)) = self.token_at(0)? else { return Ok(None) };
        let rest = self.rest();
        let (piece, length) = if kind == Kind::Blank {
            (Piece::Blank, length)
        } else if kind == Kind::Comment {
            (Piece::Comment, length)
        } else if rest.starts_with(b"--") {
            // Between statements, the mariadb client does not require a space after the dashes.
            (Piece::Comment, lexer::line_length(rest))
        } else if rest[0] == b'\\' {
            (Piece::Command, lexer::line_length(rest))
        } else if rest[..length].eq_ignore_ascii_case(b"DELIMITER") {
            let line_length = lexer::line_length(rest);
            self.change_delimiter(length..line_length);
            (Piece::Delimiter, line_length)
        } else {
            return self.take_statement().map(Some);
        };

        Ok(Some((piece, self.take(length))))
    }

    /// Obeys a `DELIMITER` line, whose arguments are at this range of [`Self::rest`].
    fn change_delimiter(&mut self, arguments: Range<usize>) {
        // Adminer also writes `DELIMITER` lines into PostgreSQL dumps, where they have no effect.
        if self.syntax.engine != Engine::MariaDb {
            return;
        }

        let argument = self.rest()[arguments].split(u8::is_ascii_whitespace).find(|word| !word.is_empty());
        if let Some(argument) = argument {
            self.delimiter = argument.to_vec();
        }
    }

    fn take_statement(&mut self) -> Result<(Piece, Vec<u8>), DumpError> {
        let mut at = 0;
        let mut nesting = Nesting::default();
        while let Some((kind, length)) = self.token_at(at)? {
            let rest = &self.rest()[at..];
            if nesting.is_closed() && rest.starts_with(&self.delimiter) {
                let text = self.take(at);
                self.take(self.delimiter.len());
                return Ok((Piece::Statement, text));
            }

            match self.syntax.engine {
                Engine::Postgres if rest[0] == b'\\' => return Ok((Piece::Interrupted, self.take(at))),
                Engine::Postgres => nesting.count(kind, &rest[..length]),
                Engine::MariaDb => {}
            }

            at += length;
        }

        Ok((Piece::Unterminated, self.take(at)))
    }
}

pub fn line_feeds(text: &[u8]) -> usize {
    text.iter().filter(|byte| **byte == b'\n').count()
}

/// Tracks nesting, because in PostgreSQL a semicolon within parentheses or `BEGIN ATOMIC … END` does not end
/// a statement.
#[derive(Default)]
struct Nesting {
    parentheses: usize,
    blocks: usize,
    follows_begin: bool,
}

impl Nesting {
    fn is_closed(&self) -> bool {
        self.parentheses + self.blocks == 0
    }

    fn count(&mut self, kind: Kind, token: &[u8]) {
        let is = |word: &str| token.eq_ignore_ascii_case(word.as_bytes());
        match kind {
            Kind::Symbol if token == b"(" => self.parentheses += 1,
            Kind::Symbol if token == b")" => self.parentheses = self.parentheses.saturating_sub(1),
            Kind::Word if self.parentheses == 0 => {
                if self.follows_begin && is("ATOMIC") || self.blocks > 0 && is("CASE") {
                    self.blocks += 1;
                } else if is("END") {
                    self.blocks = self.blocks.saturating_sub(1);
                }
                self.follows_begin = is("BEGIN");
            }
            _ => {}
        }
    }
}
