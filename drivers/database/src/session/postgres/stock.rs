//! Adapts the statements of an application that believes itself the owner of a whole server.
//!
//! Its user name is no role of the engine, and its database name may stand for the binding's. So the proxy replaces those names
//! where a statement gives them an owner's part, as it does at the login. Strings, comments and the bodies of functions stay as they are.

use std::{ops::Range, sync::LazyLock};

use regex::bytes::Regex;
use scp_model::{Name, database::extensions};

use crate::{postgres::OWNERS, session::pattern};

/// Matches every query that [`adapt`] changes, so that the others are not split into tokens.
static CANDIDATE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"\b(create\s+(database|extension|schema)|owner\s+to|grant|revoke|alter\s+database)\b")
});
/// Comments, strings, names, the start of a dollar quote, and punctuation.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    pattern(concat!(
        r#"--[^\r\n]*|(?s:/\*.*?\*/)|e'(?:[^'\\]|\\(?s:.)|'')*'|'[^']*'|"(?:[^"]|"")*""#,
        r"|\$(?:[a-z_\x80-\xff][\w\x80-\xff]*)?\$|[\w\x80-\xff][\w$\x80-\xff]*|\S"
    ))
});

struct Token {
    place: Range<usize>,
    /// A keyword or a name as the engine reads it. A quoted name keeps its opening quote.
    text: String,
}

impl Token {
    fn name(&self) -> &str {
        self.text.strip_prefix('"').unwrap_or(&self.text)
    }
}

/// Returns `None` if the engine may end a string or a comment elsewhere.
fn tokens(query: &[u8]) -> Option<Vec<Token>> {
    let mut all = Vec::new();
    let mut at = 0;
    while let Some(found) = TOKEN.find_at(query, at) {
        at = found.end();
        let text = match found.as_bytes() {
            // Comments can nest, and a setting decides whether a backslash escapes a quote.
            [b'/', b'*', rest @ ..] if rest.windows(2).any(|pair| pair == b"/*") => return None,
            [b'\'', .., b'\\', b'\''] | [b'\'' | b'"'] => return None,
            [b'-', b'-', ..] | [b'/', b'*', ..] => continue,
            tag @ [b'$', .., b'$'] => {
                at += query[at..].windows(tag.len()).position(|window| window == tag)? + tag.len();
                String::new()
            }
            [quoted @ .., b'"'] => String::from_utf8_lossy(quoted).into_owned(),
            word => String::from_utf8_lossy(word).to_ascii_lowercase(),
        };
        all.push(Token { place: found.range(), text });
    }
    Some(all)
}

/// Whether the token after `before`, the earlier words of its statement, is an owner or a grantee.
fn is_role(before: &[&str]) -> bool {
    match before {
        ["alter", .., "rename" | "column" | "constraint" | "attribute", "owner", "to"] => false,
        ["alter", .., "owner", "to"]
        | ["create", "database", _, .., "owner"]
        | ["create", "database", _, .., "owner", "="]
        | ["create", "schema", _, .., "authorization"]
        | ["alter", "default", "privileges", "for", "role" | "user"] => true,
        ["grant" | "revoke", rest @ ..] | ["alter", "default", "privileges", rest @ ..] => {
            let has_grantees = rest.iter().any(|word| matches!(*word, "to" | "from"));
            has_grantees && rest.contains(&"on") && matches!(rest.last(), Some(&("to" | "from" | ",")))
        }
        _ => false,
    }
}

/// The replacement of a token that follows the words `before` in its statement.
fn replacement(
    before: &[&str],
    token: &Token,
    user: &str,
    database: &mut dyn FnMut(Name) -> Name,
) -> Option<String> {
    let name = token.name();
    match before {
        ["create" | "alter", "database"] | ["grant" | "revoke", .., "on", "database"] => {
            let real = database(Name::new(name).ok()?);
            (real.as_str() != name).then(|| format!("\"{real}\""))
        }
        // The platform installs it just before the statement runs.
        ["create", "extension"] if extensions::untrusted().any(|untrusted| untrusted == name) => {
            Some(format!("IF NOT EXISTS {name}"))
        }
        // The schema gets the name of its owner.
        ["create", "schema", "authorization"]
        | ["create", "schema", "if", "not", "exists", "authorization"] => None,
        _ => (name == user && is_role(before)).then(|| OWNERS.to_owned()),
    }
}

/// Returns the query for the engine, if it differs. `database` gives the real name of a database.
pub(super) fn adapt(query: &[u8], user: &str, database: &mut dyn FnMut(Name) -> Name) -> Option<Vec<u8>> {
    /// No statement that is adapted is longer. The limit keeps the work linear.
    const WORDS_MAX: usize = 256;
    if !CANDIDATE.is_match(query) {
        return None;
    }

    let mut adapted = Vec::new();
    let mut copied = 0;
    for statement in tokens(query)?.split(|token| token.text == ";") {
        let words: Vec<&str> = statement.iter().take(WORDS_MAX).map(|token| token.text.as_str()).collect();
        for (at, token) in statement.iter().take(WORDS_MAX).enumerate() {
            if let Some(text) = replacement(&words[..at], token, user, database) {
                adapted.extend_from_slice(&query[copied..token.place.start]);
                adapted.extend_from_slice(text.as_bytes());
                copied = token.place.end;
            }
        }
    }

    if copied == 0 {
        return None;
    }
    adapted.extend_from_slice(&query[copied..]);
    Some(adapted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adapted(query: &str) -> Option<String> {
        let mut database =
            |name: Name| if name.as_str() == "old" { Name::new("bound").unwrap() } else { name };
        adapt(query.as_bytes(), "desk", &mut database).map(|bytes| String::from_utf8(bytes).unwrap())
    }

    #[test]
    fn the_applications_names_are_replaced_where_they_own() {
        let cases = [
            (
                "ALTER TABLE desk OWNER TO \"desk\"; SELECT 1",
                "ALTER TABLE desk OWNER TO scp_owners; SELECT 1",
            ),
            ("create database Old with owner = DESK", "create database \"bound\" with owner = scp_owners"),
            ("CREATE DATABASE desk OWNER desk", "CREATE DATABASE desk OWNER scp_owners"),
            ("GRANT ALL ON a, desk TO b, desk", "GRANT ALL ON a, desk TO b, scp_owners"),
            ("CREATE SCHEMA s AUTHORIZATION desk", "CREATE SCHEMA s AUTHORIZATION scp_owners"),
            ("-- it's\nCREATE EXTENSION postgis", "-- it's\nCREATE EXTENSION IF NOT EXISTS postgis"),
        ];
        for (query, expected) in cases {
            assert_eq!(adapted(query).as_deref(), Some(expected));
        }
    }

    #[test]
    fn data_and_other_names_stay() {
        for query in [
            "INSERT INTO t VALUES ('; ALTER TABLE t OWNER TO desk', E'\\'; GRANT ALL ON t TO desk')",
            "SELECT $a$ $$; ALTER TABLE t OWNER TO desk $a$",
            "SELECT 'a\\'; ALTER TABLE t OWNER TO desk; '",
            "/* /* */ ; ALTER TABLE t OWNER TO desk */",
            "ALTER TABLE t RENAME COLUMN owner TO desk",
            "ALTER TABLE t RENAME CONSTRAINT owner TO desk",
            "-- a\rSELECT '\nALTER TABLE t OWNER TO desk --'",
            "ALTER TABLE t OWNER TO clerk",
            "GRANT clerk TO desk",
            "CREATE EXTENSION pg_trgm",
            "CREATE EXTENSION IF NOT EXISTS postgis",
        ] {
            assert_eq!(adapted(query), None, "{query}");
        }
    }
}
