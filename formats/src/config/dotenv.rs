//! Files of variables, such as `.env`, read as Docker Compose and the dotenv libraries read them.
//!
//! Between double quotes, escapes and `${NAME}` are read; between single quotes nothing is. Both may span lines. `${NAME}` refers
//! to an earlier line of the file, never to the environment. Messages quote no value, since values may be secrets.

use std::collections::BTreeMap;

use super::{FILE_BYTES_MAX, Parsed, at_line, line_at, plain_lines};
use crate::Result;

/// Parses a dotenv file into `settings.env`. `file` is the name that messages use.
pub fn parse_dotenv(file: &str, text: &str) -> Result<Parsed> {
    let text = plain_lines(text);
    let mut parsed = Parsed::default();
    let mut rest = text.as_str();

    let mut line = 1;
    let mut bytes = 0;
    while !rest.is_empty() {
        let (first, after) = rest.split_once('\n').unwrap_or((rest, ""));
        let mut next = after;
        if !first.trim().is_empty() && !first.trim_start().starts_with('#') {
            let invalid = |fault: &str| at_line(file, line, fault);
            let (key, _) = first.split_once('=').ok_or_else(|| invalid("it is not KEY=VALUE"))?;
            let (value, quote, later_lines) = split_value(&rest[key.len() + 1..]).map_err(invalid)?;
            next = later_lines;

            let key = key.trim().strip_prefix("export ").unwrap_or(key).trim();
            let (value, doubt) = expand(value, quote, &parsed.settings.env);
            bytes += value.len() as u64;
            if bytes > FILE_BYTES_MAX {
                return Err(invalid("the values exceed 1 MiB together"));
            }

            if let Some(doubt) = doubt {
                parsed.warnings.push(invalid(&format!("{key}: {doubt}")).message);
            }
            parsed.settings.env.insert(key.to_owned(), value);
        }

        line += line_at(rest, rest.len() - next.len()) - 1;
        rest = next;
    }

    Ok(parsed)
}

/// Splits a value off the start of `text`. Returns the unquoted value, the quote character if there was one,
/// and the remaining lines.
fn split_value(text: &str) -> std::result::Result<(&str, Option<char>, &str), &'static str> {
    let start = text.trim_start_matches([' ', '\t']);
    let Some(quote) = start.chars().next().filter(|c| ['"', '\''].contains(c)) else {
        let (line, rest) = text.split_once('\n').unwrap_or((text, ""));
        let end = [" #", "\t#"].iter().filter_map(|marker| line.find(marker)).min();
        return Ok((line[..end.unwrap_or(line.len())].trim(), None, rest));
    };

    let inside = &start[1..];
    let end = closing_quote(inside, quote).ok_or("its quotation mark is never closed")?;
    let (tail, rest) = inside[end + 1..].split_once('\n').unwrap_or((&inside[end + 1..], ""));
    match tail.trim().chars().next() {
        None | Some('#') => Ok((&inside[..end], Some(quote), rest)),
        Some(_) => Err("text follows the closing quotation mark. Within double quotes, write \\\" for one"),
    }
}

/// Finds the quote that ends a value. A backslash escapes only between double quotes.
fn closing_quote(text: &str, quote: char) -> Option<usize> {
    let mut is_escaped = false;
    for (offset, c) in text.char_indices() {
        if c == quote && !is_escaped {
            return Some(offset);
        }
        is_escaped = quote == '"' && c == '\\' && !is_escaped;
    }
    None
}

/// Expands the variables in a value. Also returns a warning if other dotenv parsers would give a different
/// result.
fn expand(
    mut rest: &str,
    quote: Option<char>,
    known: &BTreeMap<String, String>,
) -> (String, Option<&'static str>) {
    let mut value = String::new();
    let mut doubt = None;
    while quote != Some('\'')
        && value.len() as u64 <= FILE_BYTES_MAX
        && let Some(at) = rest.find(['\\', '$'])
    {
        value += &rest[..at];
        rest = &rest[at..];

        let (text, length) = match rest.as_bytes() {
            [b'\\', b'n', ..] if quote.is_some() => ("\n", 2),
            [b'\\', b'r', ..] if quote.is_some() => ("\r", 2),
            [b'\\', b't', ..] if quote.is_some() => ("\t", 2),
            [b'\\', b'\\' | b'"' | b'$', ..] if quote.is_some() => (&rest[1..2], 2),
            [b'$', b'{', ..] => match reference(rest, known) {
                Some(expansion) => expansion,
                None => {
                    doubt =
                        Some("its ${…} names no variable of an earlier line, and is stored as it is written");
                    ("$", 1)
                }
            },
            [b'$', ..] => {
                let name = rest[1..].split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next();
                if name.is_some_and(|name| known.contains_key(name)) {
                    doubt =
                        Some("its $NAME is stored as it is written. To insert that variable, write ${NAME}");
                }
                ("$", 1)
            }
            _ => ("\\", 1),
        };

        value += text;
        rest = &rest[length..];
    }
    (value + rest, doubt)
}

/// The value of the `${NAME}` or `${NAME:-default}` at the start of a text, and its length there.
fn reference<'a>(text: &'a str, known: &'a BTreeMap<String, String>) -> Option<(&'a str, usize)> {
    // Stop at the next `${`, or each one without a closing brace would search all the rest.
    let rest = &text[2..];
    let end = (0..rest.len()).find(|at| matches!(rest.as_bytes()[*at..], [b'}', ..] | [b'$', b'{', ..]))?;
    let inside = rest[..=end].strip_suffix('}')?;
    let value = match inside.split_once(":-") {
        Some((name, default)) => {
            known.get(name).filter(|value| !value.is_empty()).map_or(default, String::as_str)
        }
        None => known.get(inside)?,
    };
    Some((value, "${".len() + inside.len() + "}".len()))
}

/// Returns a variable's value from a file's text. A single line loses its line break. Several lines stay as
/// they are, because a key or a certificate is invalid without the final line break.
pub fn value_of_file(text: &str) -> &str {
    let line = text.trim_end_matches(['\r', '\n']);
    if line.contains('\n') { text } else { line }
}
