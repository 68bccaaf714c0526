//! Sends the large values of a MariaDB `INSERT` in chunks.
//!
//! A row's SQL can be several times the size of its largest value, and the server refuses a statement beyond
//! `max_allowed_packet`. So each large value is assembled in a session variable first.

use std::ops::Range;

use super::lexer::{self, Kind, Syntax, Token};

/// Minimum size of a statement that is split. Shorter ones are sent as they are.
const STATEMENT_BYTES_MIN: usize = 8 << 20;
/// Minimum size of a literal that is extracted. Shorter ones stay in the statement.
const LITERAL_BYTES_MIN: usize = 256 << 10;
/// Size of a chunk. It is even, so that a chunk of hexadecimal digits is a whole number of bytes.
const CHUNK_BYTES: usize = 2 << 20;
/// Statement that raises an error for an oversized value, for which `CONCAT` would silently return NULL.
const TOO_LARGE: &str =
    "'SIGNAL SQLSTATE ''45000'' SET MESSAGE_TEXT = ''a value is larger than max_allowed_packet'''";

struct Literal<'a> {
    /// The literal's range in the statement, including `_binary`.
    range: Range<usize>,
    prefix: &'static str,
    contents: &'a [u8],
}

/// Returns statements with the same effect as `insert`, separated by the delimiter.
pub fn split(insert: Vec<u8>, syntax: Syntax, delimiter: &[u8]) -> Vec<u8> {
    if insert.len() < STATEMENT_BYTES_MIN || !syntax.backslash_escapes {
        return insert;
    }

    let mut before = Vec::new();
    let mut statement = Vec::new();
    let mut after = Vec::new();
    let mut copied = 0;
    for (number, literal) in large_literals(&insert, syntax).into_iter().enumerate() {
        let variable = format!("@scp_value_{number}");
        let prefix = literal.prefix;
        for (at, chunk) in chunks(literal.contents).enumerate() {
            let earlier = if at == 0 { String::new() } else { format!("{variable}, ") };
            let start = format!("SET {variable} = CONCAT({earlier}{prefix}'");
            before.extend([start.as_bytes(), chunk, b"')", delimiter].concat());
        }

        let check = format!("EXECUTE IMMEDIATE IF({variable} IS NULL, {TOO_LARGE}, 'DO 0')");
        before.extend([check.as_bytes(), delimiter].concat());
        statement.extend([&insert[copied..literal.range.start], variable.as_bytes()].concat());
        after.extend([delimiter, format!("SET {variable} = NULL").as_bytes()].concat());
        copied = literal.range.end;
    }

    before.extend([&statement, &insert[copied..], &after].concat());
    before
}

/// Large literals that are a complete value in a row.
fn large_literals(insert: &[u8], syntax: Syntax) -> Vec<Literal<'_>> {
    let mut literals = Vec::new();
    let mut value = Vec::<Token>::new();
    for token in lexer::tokens(insert, syntax) {
        let ends_value = matches!(&insert[token.range.clone()], b"(" | b"," | b")");
        if !ends_value {
            value.push(token);
            continue;
        }

        if let Some(literal) = as_large_literal(insert, &value) {
            literals.push(literal);
        }
        value.clear();
    }

    literals
}

/// The literal that the tokens of one value form, if it is large and is `0xHEX`, `'TEXT'` or `_binary 'BYTES'`.
fn as_large_literal<'a>(insert: &'a [u8], value: &[Token]) -> Option<Literal<'a>> {
    let (last, before) = value.split_last()?;
    if last.range.len() < LITERAL_BYTES_MIN {
        return None;
    }

    let text = |token: &Token| &insert[token.range.clone()];
    let (prefix, contents) = match (before, last.kind, text(last)) {
        ([], Kind::Word, [b'0', b'x', digits @ ..]) if digits.len() % 2 == 0 => ("X", digits),
        ([], Kind::String, [b'\'', inner @ .., _]) if str::from_utf8(inner).is_ok() => ("", inner),
        ([first], Kind::String, [b'\'', inner @ .., _]) if text(first) == b"_binary" => ("_binary", inner),
        _ => return None,
    };
    Some(Literal { range: value[0].range.start..last.range.end, prefix, contents })
}

/// Splits a literal into chunks, never inside an escape sequence, a doubled quote or a UTF-8 character.
fn chunks(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let mut end = 0;
        while let Some(byte) = rest.get(end) {
            // A UTF-8 character continues with bytes of the form `10xxxxxx`, and has at most four bytes.
            let continues_character = byte & 0xc0 == 0x80 && end < CHUNK_BYTES + 4;
            if end >= CHUNK_BYTES && !continues_character {
                break;
            }
            end += if matches!(byte, b'\\' | b'\'') { 2 } else { 1 };
        }

        let chunk;
        (chunk, rest) = rest.split_at(end.min(rest.len()));
        (!chunk.is_empty()).then_some(chunk)
    })
}
