//! Bound sessions, in which the login and database configured for an application (its binding) replace those
//! that the application sends.

use std::sync::LazyLock;

use regex::bytes::Regex;
use scp_model::Name;

use super::{CHANGE_USER, QUERY, RESET_SESSION, USE};
use crate::session::pattern;

const SYSTEM_SCHEMAS: [&str; 4] = ["information_schema", "mysql", "performance_schema", "sys"];

static PLAIN_USE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^\s*use(?:\s*`([^`]+)`|\s+([^\s;`]+))[\s;]*$"));

/// Replaces a command that would switch away from the bound database or user with a harmless command that has
/// the same reply.
pub(super) fn redirect(schema: &Name, command: &mut u8, body: &mut Vec<u8>) {
    let selected = match *command {
        USE => Some(&body[..]),
        QUERY => {
            PLAIN_USE.captures(body).and_then(|found| found.get(1).or(found.get(2))).map(|it| it.as_bytes())
        }
        // Turn a new login into a session reset, which is what PHP uses it for on a persistent connection.
        CHANGE_USER => {
            (*command, *body) = (RESET_SESSION, Vec::new());
            None
        }
        _ => None,
    };
    let is_system = |name: &[u8]| SYSTEM_SCHEMAS.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()));
    if selected.is_some_and(|name| !is_system(name)) {
        (*command, *body) = (USE, schema.as_str().into());
    }
}
