//! Reads `GRANT` and `REVOKE`.

use std::ops::Range;

use super::{Change, Grants, Object};
use crate::dump::statement::Statement;

/// Splits tokens at the commas outside parentheses. No part is empty.
fn split_at_commas(statement: &Statement, tokens: Range<usize>) -> Vec<Range<usize>> {
    let mut parts = Vec::new();
    let mut start = tokens.start;
    let mut depth = 0;
    for at in tokens.clone() {
        depth += i32::from(statement.is(at, "(")) - i32::from(statement.is(at, ")"));
        if depth == 0 && statement.is(at, ",") {
            parts.push(start..at);
            start = at + 1;
        }
    }

    parts.push(start..tokens.end);
    parts.retain(|part| !part.is_empty());
    parts
}

/// The name with which each part starts.
fn names(statement: &Statement, tokens: Range<usize>) -> Vec<String> {
    let parts = split_at_commas(statement, tokens).into_iter();
    let named = parts.filter(|part| !statement.is(part.start, "CURRENT_USER|CURRENT_ROLE"));
    named.map(|part| statement.name(part.start)).collect()
}

/// The database and the object that follow `ON`. `current` is the database of an unqualified name.
fn parse_target(statement: &Statement, on: usize, current: Option<&str>) -> Option<(Option<String>, Object)> {
    let has_kind = statement.is(on + 1, "TABLE|FUNCTION|PROCEDURE") && !statement.is(on + 2, ".");
    let first = on + 1 + usize::from(has_kind);
    let is_qualified = statement.is(first + 1, ".");
    let last = if is_qualified { first + 2 } else { first };
    if !statement.is(last + 1, "TO|FROM") {
        return None;
    }

    let database = if !is_qualified {
        current.map(str::to_owned)
    } else if statement.is(first, "*") {
        None
    } else {
        Some(statement.name(first))
    };
    let name = statement.name(last);
    let object = if statement.is(last, "*") {
        Object::Database
    } else if has_kind && statement.is(on + 1, "FUNCTION") {
        Object::Function(name)
    } else if has_kind && statement.is(on + 1, "PROCEDURE") {
        Object::Procedure(name)
    } else {
        Object::Table(name)
    };
    Some((database, object))
}

/// What a statement with `ON` changes for each of its grantees.
fn parse_changes(statement: &Statement, on: usize, current: Option<&str>) -> Vec<Change> {
    let Some((database, object)) = parse_target(statement, on, current) else { return Vec::new() };
    let is_granted = statement.starts("GRANT");

    let mut changes = Vec::new();
    for part in split_at_commas(statement, 1..on) {
        let open = part.clone().find(|at| statement.is(*at, "("));
        let words: Vec<String> =
            (part.start..open.unwrap_or(part.end)).map(|at| statement.name(at)).collect();

        let objects = match (open, &object) {
            (None, _) => vec![object.clone()],
            (Some(open), Object::Table(table)) => {
                let columns = names(statement, open + 1..part.end - 1).into_iter();
                columns.map(|column| Object::Column { table: table.clone(), column }).collect()
            }
            (Some(_), _) => Vec::new(),
        };

        for object in objects {
            let privileges = object.privileges(&words.join(" "));
            changes.push(Change { database: database.clone(), object, privileges, is_granted });
        }
    }
    changes
}

impl Grants {
    /// `current` is the database that the dump selected last.
    pub(in crate::dump) fn see_statement(&mut self, statement: &Statement, current: Option<&str>) {
        if !statement.starts("GRANT|REVOKE") || statement.is(1, "PROXY") {
            return;
        }
        let Some(to) = statement.find("TO|FROM") else { return };
        let on = statement.find("ON").filter(|on| *on < to);

        for name in names(statement, to + 1..statement.token_count()) {
            let grantee = self.grantee(&name);
            if let Some(on) = on {
                grantee.changes.extend(parse_changes(statement, on, current));
            } else if statement.starts("GRANT") {
                // Without `ON`, the statement lists roles instead of privileges.
                grantee.roles.extend(names(statement, 1..to));
            } else if statement.is(1, "ALL") {
                *grantee = Default::default();
            } else {
                let revoked = names(statement, 1..to);
                grantee.roles.retain(|role| !revoked.contains(role));
            }
        }
    }
}
