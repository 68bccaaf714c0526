//! Removes secrets and tenants' data from the free text of a support bundle.
//!
//! The platform does not log secrets, but its errors quote other programs: a database engine repeats the rows of a failed
//! statement, and an HTTP client repeats a URL. When in doubt, these functions drop the rest of the text.

use serde_json::Value;

pub const MARK: &str = "[redacted]";

/// Suffixes of the names of fields whose value is a secret or identifies a person, as in `password=…` or
/// `"token": …`.
const PRIVATE_FIELDS: &[&str] = &[
    "password",
    "passwd",
    "pwd",
    "passphrase",
    "secret",
    "token",
    "key",
    "credentials",
    "authorization",
    "cookie",
    "user",
    "account",
    "client",
    "login",
    "who",
    "actor",
    "record",
];
/// Text patterns that are followed by a secret.
const SECRET_STARTS: &[&str] = &["bearer ", "-----begin", "identified by", "password '", "scp-sealed-"];
/// Words which indicate that the rest of a message may quote output of a tenant's software.
const TENANT_WORDS: &[&str] = &[
    "app",
    "application",
    "instance",
    "task",
    "job",
    "database",
    "postgres",
    "mysql",
    "import",
    "restore",
    "mail",
    "relay",
    "alert",
    "share",
    "operation",
];
/// Minimum length at which a run of letters and digits is masked as a key. Shorter runs are more likely
/// names.
const KEY_LENGTH_MIN: usize = 24;

/// Removes credentials, keys, mail addresses, the paths of URLs, and all lines but the first.
pub fn secrets(text: &str) -> String {
    cut(text, None)
}

/// Truncates a message at its first colon or quotation mark, because the rest may quote another program.
pub fn headline(text: &str) -> String {
    cut(text, quotation_start(text, 0))
}

/// Redacts like [`secrets`]. If the message mentions a tenant's software, also truncates it at the next colon or quotation mark.
pub fn message(text: &str) -> String {
    cut(text, tenant_word(text).and_then(|at| quotation_start(text, at)))
}

/// Redacts `scpd`'s log, in text or JSON form. Omits debug records, successful API reads, and the
/// continuation lines of a redacted record.
pub fn log(text: &str) -> String {
    let text = anstream::adapter::strip_str(text).to_string();
    let mut kept = String::new();

    // Drop leading continuation lines, because the log may start in the middle of a record that needs redaction.
    let mut keeps_next_line = false;
    for line in text.lines() {
        let line = from_json(line).unwrap_or_else(|| line.to_owned());
        let is_crash = ["thread '", "Error: ", "error: "].iter().any(|start| line.starts_with(start));
        let (header, body) = split_record(&line).unwrap_or(("", &line));
        let is_read = header.contains(" method=GET ") && body.starts_with("answered status=2");
        if is_read || header.contains(" DEBUG ") || header.contains(" TRACE ") {
            keeps_next_line = false;
        } else if !header.is_empty() || is_crash || keeps_next_line {
            let is_of_tenant = tenant_word(header).is_some();
            let redacted = if is_of_tenant { headline(body) } else { message(body) };
            keeps_next_line = !is_of_tenant && tenant_word(body).is_none() && !redacted.ends_with(MARK);
            kept.extend([header, &redacted, "\n"]);
        }
    }
    kept
}

/// Splits `TIME LEVEL [SPAN: ]TARGET: message` before the message.
fn split_record(line: &str) -> Option<(&str, &str)> {
    let mut words = line.split_whitespace();
    words.next()?.parse::<jiff::Timestamp>().ok()?;
    let level = words.next()?;
    if !["ERROR", "WARN", "INFO", "DEBUG", "TRACE"].contains(&level) {
        return None;
    }

    // A colon after a brace ends a span, not the target.
    let (end, _) = line.match_indices(": ").find(|(at, _)| !line[..*at].ends_with('}'))?;
    Some(line.split_at(end + 2))
}

/// A record of `scpd --log-json` in text form.
fn from_json(line: &str) -> Option<String> {
    let record: Value = serde_json::from_str(line).ok()?;
    let plain = |value: &Value| match value.as_str() {
        Some(text) => text.to_owned(),
        None => value.to_string(),
    };
    let fields = record.get("fields")?.as_object()?;
    let mut text = format!("{} {} ", plain(&record["timestamp"]), plain(&record["level"]));
    if let Some(id) = record["span"]["request_id"].as_str() {
        text += &format!("request{{request_id={id}}}: ");
    }

    let message = fields.get("message").map(plain).unwrap_or_default();
    text += &format!("{}: {message}", plain(&record["target"]));

    // Put the fields that quote an error last. Redaction cuts off the rest of the line there, and the fields
    // that identify the object should survive.
    let mut fields: Vec<_> = fields.iter().filter(|(name, _)| *name != "message").collect();
    fields.sort_by_key(|(name, _)| ["error", "why", "cause", "detail", "reason"].contains(&name.as_str()));
    text.extend(fields.into_iter().map(|(name, value)| format!(" {name}={}", plain(value))));
    Some(text)
}

/// Truncates the text at `end` or at its first secret, and masks sensitive words in the part that is kept.
fn cut(text: &str, end: Option<usize>) -> String {
    let end = [end, secret_start(text), text.find('\n')].into_iter().flatten().min();
    let kept: Vec<String> = text[..end.unwrap_or(text.len())].split(' ').map(mask).collect();
    kept.join(" ") + if end.is_some() { MARK } else { "" }
}

/// The offset of the first secret.
fn secret_start(text: &str) -> Option<usize> {
    let lower = text.to_ascii_lowercase();
    let values = lower.match_indices(['=', ':']).filter_map(|(at, _)| {
        let name = lower[..at].trim_end_matches(['"', '\\', ' ']);
        PRIVATE_FIELDS.iter().any(|field| name.ends_with(field)).then_some(at + 1)
    });
    let start = SECRET_STARTS.iter().filter_map(|start| lower.find(start)).chain(values).min()?;

    // Cut before a whole URL: a cut inside `https://user:password@host` would hide the `@` from `mask`.
    let word_start = lower[..start].rfind(' ').map_or(0, |space| space + 1);
    match lower[word_start..start].find("://") {
        Some(scheme_length) => Some(word_start + scheme_length + "://".len()),
        None => Some(start),
    }
}

/// The offset of the first of the [`TENANT_WORDS`], in the singular or the plural.
fn tenant_word(text: &str) -> Option<usize> {
    let mut at = 0;
    for word in text.split_inclusive(|c: char| !c.is_ascii_alphabetic()) {
        let letters = word.trim_end_matches(|c: char| !c.is_ascii_alphabetic()).to_ascii_lowercase();
        if TENANT_WORDS.iter().any(|word| matches!(letters.strip_prefix(*word), Some("" | "s"))) {
            return Some(at);
        }
        at += word.len();
    }

    None
}

/// Finds the first position from `from` on at which quoted text may start: an opening quotation mark, or
/// after a colon. Ignores the colon after a field name in a logged command, as in `node: NodeId(7)`.
fn quotation_start(text: &str, from: usize) -> Option<usize> {
    let rest = &text[from..];
    let is_id = |at: &usize| rest[*at..].split(' ').next().is_some_and(|word| word.contains("Id("));
    let colon = rest.match_indices(": ").map(|(at, _)| at + 2).find(|at| !is_id(at));
    let quotes = [" '", " \"", " `", "('", "(\""].into_iter().filter_map(|start| Some(rest.find(start)? + 1));
    if rest.starts_with(['\'', '"', '`']) {
        Some(from)
    } else {
        quotes.chain(colon).min().map(|at| from + at)
    }
}

/// Masks a word's private parts: the login and path of a URL, a mail address, or a key.
fn mask(word: &str) -> String {
    if let Some((scheme, rest)) = word.split_once("://") {
        // Mask the path too, because a webhook's path is its secret.
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let host = if path.contains('@') { "" } else { authority.rsplit('@').next().unwrap_or_default() };
        let path = if path.len() > 1 { format!("/{MARK}") } else { path.to_owned() };
        return format!("{}://{host}{path}", mask(scheme));
    }

    if word.contains('@') {
        return MARK.to_owned();
    }

    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"+_-".contains(c);
    let runs = word.split_inclusive(is_separator).map(|piece| {
        let run = piece.trim_end_matches(is_separator);
        if is_key(run) { format!("{MARK}{}", &piece[run.len()..]) } else { piece.to_owned() }
    });
    runs.collect()
}

/// Whether a run of characters looks like a key. Ids (lower-case UUIDs, or 16 hexadecimal digits) do not
/// count.
fn is_key(run: &str) -> bool {
    let has_capital = run.contains(|c: char| c.is_ascii_uppercase());
    let has_long_part = run.split(['-', '_']).any(|part| part.len() >= KEY_LENGTH_MIN);
    run.len() >= KEY_LENGTH_MIN
        && run.contains(|c: char| c.is_ascii_digit())
        && (has_capital || has_long_part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_removed_from_a_message() {
        for text in [
            "cannot reach https://ana:hunter2@proxy:3128/x",
            "cannot reach https://hunter2:token:x@proxy",
            "cannot reach smtp://ana:hunter2/x@relay",
            "error sending request for url (https://hooks.example/T0/hunter2)",
            "failed with PGPASSWORD=hunter2 set",
            r#"body {"client_secret": "a hunter2"}"#,
            "sent Bearer hunter2",
            "refused scp_Zm9vYmFyhunter2Zm9vYmFyZm9v.",
            "no route to hunter2@example.org",
            "bad file -----BEGIN PRIVATE KEY----- hunter2",
            "first line\nhunter2",
            "database shop is down: Key (name)=(hunter2) exists",
            "the relay refused: 550 user hunter2 unknown",
            "the import failed near 'hunter2'",
        ] {
            let redacted = message(text);
            assert!(!redacted.contains("hunter2"), "{redacted}");
        }
    }

    #[test]
    fn the_facts_of_a_message_stay() {
        for text in [
            "Degraded: n2 is down (for 12 s), a member's disk is full",
            "not carried out op=ensure vm 019b7a3c-5f10-7c2e-9d41-0a1b2c3d4e5f error=/dev/sdb: No space left (é)",
            "cannot reach https://10.0.0.2:8443",
            "planned command=AssignMember(AssignMember { database: ResourceId(1), node: NodeId(2) })",
        ] {
            assert_eq!(message(text), text);
        }
    }

    #[test]
    fn a_log_keeps_its_records_and_crashes_without_quoted_rows() {
        let text = "\
the end of a record with hunter2
\x1b[2m2026-01-01T10:00:00.1Z\x1b[0m  INFO request{request_id=7}: scp_api: answered status=503
2026-01-01T10:00:01.1Z  WARN scp_database::member: a member fails error=ERROR 1062: Duplicate entry hunter2
INSERT hunter2
2026-01-01T10:00:01.5Z  INFO request{request_id=8 method=GET route=/v1/vms}: scp_api: answered status=200
2026-01-01T10:00:02.1Z DEBUG openraft: entry hunter2
2026-01-01T10:00:03.1Z  INFO scp_api::staff: a staff login user=hunter2
{\"timestamp\":\"2026-01-01T10:00:04.1Z\",\"level\":\"WARN\",\"target\":\"scp_node\",\"fields\":{\"error\":\"exit: hunter2\",\"message\":\"failed\",\"op\":\"ensure app\"}}
thread 'main' panicked at raft/src/core.rs:1:1:
the log has a gap
";

        let expected = "\
2026-01-01T10:00:00.1Z  INFO request{request_id=7}: scp_api: answered status=503
2026-01-01T10:00:01.1Z  WARN scp_database::member: a member fails error=ERROR 1062: [redacted]
2026-01-01T10:00:03.1Z  INFO scp_api::staff: a staff login user=[redacted]
2026-01-01T10:00:04.1Z WARN scp_node: failed op=ensure app error=exit: [redacted]
thread 'main' panicked at raft/src/core.rs:1:1:
the log has a gap
";
        assert_eq!(log(text), expected);
    }
}
