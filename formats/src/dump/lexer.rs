//! SQL tokens, as psql and the mariadb client delimit them.
//!
//! The lexer works on bytes, because dumps contain binary data and legacy encodings. SQL parser libraries need UTF-8
//! and a complete input, so they cannot be used here.

use std::ops::Range;

use super::Engine;

#[derive(Debug, Clone, Copy)]
pub struct Syntax {
    pub engine: Engine,
    /// Whether a backslash escapes the next byte in an ordinary string. A dump can change this.
    pub backslash_escapes: bool,
}

impl Syntax {
    /// The syntax under the engine's default settings.
    pub fn of(engine: Engine) -> Self {
        Self { engine, backslash_escapes: engine == Engine::MariaDb }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Blank,
    Comment,
    /// `/*!50003` or its `*/`. MariaDB executes the text between them.
    VersionGuard,
    /// A keyword, an unquoted identifier or a number.
    Word,
    QuotedName,
    String,
    Symbol,
}

#[derive(Debug, Clone)]
pub struct Token {
    pub kind: Kind,
    pub range: Range<usize>,
}

/// The kind and length of the token at the start of `text`; `None` if the text is empty or ends inside the token.
pub fn first(text: &[u8], syntax: Syntax) -> Option<(Kind, usize)> {
    use Engine::{MariaDb, Postgres};

    Some(match (syntax.engine, text) {
        (_, []) => return None,
        (_, [byte, ..]) if byte.is_ascii_whitespace() => {
            (Kind::Blank, end_of_run(text, 0, u8::is_ascii_whitespace))
        }
        (Postgres, [b'-', b'-', ..]) | (MariaDb, [b'#', ..] | [b'-', b'-'] | [b'-', b'-', ..=b' ', ..]) => {
            (Kind::Comment, line_length(text))
        }
        (Postgres, [b'/', b'*', ..]) => (Kind::Comment, nested_comment_length(text)?),
        (MariaDb, [b'/', b'*', b'!', ..]) if !is_sandbox_line(text) => {
            (Kind::VersionGuard, end_of_run(text, 3, u8::is_ascii_digit))
        }
        (MariaDb, [b'/', b'*', b'M', b'!', ..]) if !is_sandbox_line(text) => {
            (Kind::VersionGuard, end_of_run(text, 4, u8::is_ascii_digit))
        }
        (MariaDb, [b'/', b'*', rest @ ..]) => (Kind::Comment, find(rest, b"*/")? + "/**/".len()),
        (MariaDb, [b'*', b'/', rest @ ..]) if !rest.starts_with(b"*") => (Kind::VersionGuard, 2),
        (Postgres, [b'e' | b'E', b'\'', ..]) => (Kind::String, 1 + quoted_length(&text[1..], Some(b'\\'))?),
        (_, [b'\'', ..]) | (MariaDb, [b'"', ..]) => {
            (Kind::String, quoted_length(text, syntax.backslash_escapes.then_some(b'\\'))?)
        }
        (Postgres, [b'"', ..]) | (MariaDb, [b'`', ..]) => (Kind::QuotedName, quoted_length(text, None)?),
        (Postgres, [b'$', ..]) => dollar_token(text)?,
        (_, [byte, ..]) if is_word_byte(byte) => (Kind::Word, end_of_run(text, 0, is_word_byte)),
        _ => (Kind::Symbol, 1),
    })
}

/// The offset of the first byte, from `from` on, that does not belong to a run.
fn end_of_run(text: &[u8], from: usize, belongs: fn(&u8) -> bool) -> usize {
    from + text[from..].iter().take_while(|byte| belongs(byte)).count()
}

/// The token that starts with PostgreSQL's `$`: a string such as `$tag$text$tag$`, or else the sign alone.
fn dollar_token(text: &[u8]) -> Option<(Kind, usize)> {
    let tag_end = end_of_run(text, 1, |byte| is_word_byte(byte) && *byte != b'$');
    if text.get(tag_end) != Some(&b'$') || text[1].is_ascii_digit() {
        return Some((Kind::Symbol, 1));
    }

    let (tag, rest) = text.split_at(tag_end + 1);
    Some((Kind::String, find(rest, tag)? + 2 * tag.len()))
}

/// The tokens of a complete statement, without blanks, comments and version guards.
pub fn tokens(text: &[u8], syntax: Syntax) -> impl Iterator<Item = Token> {
    let mut at = 0;
    let tokens = std::iter::from_fn(move || {
        let (kind, length) = first(&text[at..], syntax)?;
        at += length;
        Some(Token { kind, range: at - length..at })
    });
    tokens.filter(|token| !matches!(token.kind, Kind::Blank | Kind::Comment | Kind::VersionGuard))
}

pub fn find(text: &[u8], wanted: &[u8]) -> Option<usize> {
    text.windows(wanted.len()).position(|window| window == wanted)
}

/// The length of the line, without the line feed.
pub fn line_length(text: &[u8]) -> usize {
    text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len())
}

pub fn is_word_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

/// Whether this is the first line that a recent `mariadb-dump` writes. It contains a client command that
/// older clients reject.
fn is_sandbox_line(text: &[u8]) -> bool {
    text.starts_with(br"/*M!999999\-") || text.starts_with(br"/*!999999\-")
}

/// Returns the length of a quoted token. A doubled quote does not end it.
fn quoted_length(text: &[u8], escape: Option<u8>) -> Option<usize> {
    let quote = text[0];
    let mut at = 1;
    loop {
        at += match *text.get(at)? {
            byte if byte == quote && text.get(at + 1) != Some(&quote) => return Some(at + 1),
            byte if byte == quote || Some(byte) == escape => 2,
            _ => 1,
        };
    }
}

fn nested_comment_length(text: &[u8]) -> Option<usize> {
    let mut depth = 1;
    let mut at = 2;
    while depth > 0 {
        (depth, at) = match text.get(at..at + 2)? {
            b"/*" => (depth + 1, at + 2),
            b"*/" => (depth - 1, at + 2),
            _ => (depth, at + 1),
        };
    }

    Some(at)
}
