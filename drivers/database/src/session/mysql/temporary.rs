//! Temporary tables that name another storage engine.
//!
//! `enforce_storage_engine` also applies to temporary tables. It substitutes InnoDB, but fails with error 1290 if `sql_mode`
//! includes `NO_ENGINE_SUBSTITUTION`, as that of most frameworks does. The proxy therefore makes the substitution itself.

use std::sync::LazyLock;

use regex::bytes::Regex;

use crate::session::pattern;

static TEMPORARY: LazyLock<Regex> = LazyLock::new(|| pattern("temporary"));
/// Matches the SQL tokens needed to find table options: comments, quoted strings, words and some punctuation.
/// The contents of an executable comment, `/*! */`, are treated as code.
static TOKENS: LazyLock<Regex> = LazyLock::new(|| {
    pattern(concat!(
        r"/\*(?-i:M)?!\d*|(?s:/\*.*?\*/)|#.*|--[\x00-\x09\x0b-\x20\x7f].*",
        r#"|'[^']*'|"[^"]*"|`[^`]*`|[\w$\x80-\xff]+|[();.,\[]"#
    ))
});
static SUBSTITUTED: LazyLock<Regex> = LazyLock::new(|| pattern(r#"^['"`]?(memory|heap|myisam|aria)['"`]?$"#));

/// Whether the server may end a string, name or comment at a different place than [`TOKENS`] does, in which
/// case the rest may be data. That depends on the server's version, and on the session's mode and character
/// set.
fn is_ambiguous(before: &[u8], token: &[u8]) -> bool {
    match (before, token) {
        // A `/` after `*` may end a `/*! */` comment or follow a multiplication sign.
        (_, [b'/', ..]) => before.ends_with(b"*"),
        // A backslash may or may not be an escape, and `[` starts a quoted name in MSSQL mode.
        (_, [b'\'' | b'"', .., b'\\', _] | [b'[']) => true,
        // In GBK, Big5 and Shift JIS, a backtick can be the second byte of a character.
        ([.., 0x80..=0xff], [b'`', ..]) | (_, [b'`', .., 0x80..=0xff, _]) => true,
        // The server ignores quotes inside a `/*! */` comment that is meant for a later version.
        _ => token.windows(2).any(|pair| pair == b"*/"),
    }
}

/// Rewrites each `CREATE TEMPORARY TABLE` that names MEMORY, MyISAM or Aria to use InnoDB, also in the body
/// of a routine. A fixed row format becomes dynamic. Strings and comments stay as they are.
pub(super) fn use_innodb(text: &mut Vec<u8>) {
    if !TEMPORARY.is_match(text) {
        return;
    }

    let is = |token: &[u8], word: &str| token.eq_ignore_ascii_case(word.as_bytes());
    let mut edited = Vec::<u8>::new();
    let mut copied = 0;
    let mut earlier: &[u8] = &[];
    let mut previous: &[u8] = &[];

    // The number of open parentheses, or `None` outside the definition of a temporary table.
    let mut depth: Option<usize> = None;
    for found in TOKENS.find_iter(text) {
        let token = found.as_bytes();
        match token {
            _ if is_ambiguous(&text[..found.start()], token) => break,
            [b'/' | b'#' | b'-', ..] => continue,
            [b'('] => depth = depth.map(|open| open + 1),
            [b')'] => depth = depth.and_then(|open| open.checked_sub(1)),
            _ if is(token, ";") || is(token, "select") => depth = None,
            _ if is(previous, "temporary") && is(token, "table") => {
                depth = (is(earlier, "create") || is(earlier, "replace")).then_some(0);
            }
            _ => {}
        }

        let replacement = match depth {
            Some(0) if is(previous, "engine") && SUBSTITUTED.is_match(token) => Some("InnoDB"),
            Some(0) if is(previous, "row_format") && is(token, "fixed") => Some("DYNAMIC"),
            _ => None,
        };

        if let Some(replacement) = replacement {
            edited.extend_from_slice(&text[copied..found.start()]);
            // Keep the original token's quotes, or the replacement could merge with an adjacent word.
            let quote = &token[..usize::from(!token[0].is_ascii_alphabetic())];
            edited.extend([quote, replacement.as_bytes(), quote].concat());
            copied = found.end();
        }

        earlier = previous;
        previous = token;
    }

    if copied > 0 {
        edited.extend_from_slice(&text[copied..]);
        *text = edited;
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_engine_of_a_temporary_table_changes() {
        // `%` stands for a storage engine name that must be replaced.
        let rows = [
            "CREATE TEMPORARY TABLE t (a char(1) DEFAULT ')', CHECK (engine = memory)) ENGINE=%",
            "create /*!32302 temporary */ table t /* it's */ engine'%' select engine memory from cars",
            "CREATE PROCEDURE p() BEGIN -- it's\nCREATE TEMPORARY TABLE é (a int) ENGINE = %; SET engine = heap; END",
            "DROP TEMPORARY TABLE engine, memory",
            "INSERT /*!999999 it's */ INTO posts VALUES ('CREATE TEMPORARY TABLE t (a int) ENGINE=MEMORY')",
            "INSERT INTO [it's] VALUES ('CREATE TEMPORARY TABLE t (a int) ENGINE=MEMORY')",
            "INSERT INTO `€`` VALUES ('` CREATE TEMPORARY TABLE t (a int) ENGINE=MEMORY')",
            "CREATE TABLE temporary (a int) ENGINE=MEMORY",
            "INSERT INTO posts VALUES ('a''; CREATE TEMPORARY TABLE t (a int) ENGINE=MEMORY')",
            r"INSERT INTO posts VALUES ('a\'; CREATE TEMPORARY TABLE t (a int) ENGINE=MEMORY')",
            r"INSERT INTO posts VALUES ('a\', '; CREATE TEMPORARY TABLE t (a int) ENGINE=MEMORY')",
        ];

        for row in rows {
            for engine in ["MEMORY", "heap"] {
                let mut text = row.replace('%', engine).into_bytes();
                super::use_innodb(&mut text);
                assert_eq!(String::from_utf8_lossy(&text), row.replace('%', "InnoDB"));
            }
        }
    }
}
