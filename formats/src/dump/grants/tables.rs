//! Reads the privilege tables in a dump of a whole server.

use std::collections::BTreeMap;

use super::{Change, Grants, Object, PRIVILEGES, Privileges};
use crate::dump::{
    lexer::{self, Kind, Syntax},
    statement::Statement,
};

const TABLES: [&str; 8] =
    ["user", "global_priv", "db", "tables_priv", "columns_priv", "procs_priv", "roles_mapping", "role_edges"];

/// The values of a row, by the names of their columns in lower case.
struct Row(BTreeMap<String, String>);

impl Row {
    fn get(&self, column: &str) -> &str {
        self.0.get(&column.to_ascii_lowercase()).map_or("", String::as_str)
    }

    /// The privileges that have a column each, or a bit in MariaDB's JSON.
    fn flagged_privileges(&self) -> Privileges {
        let json = serde_json::from_str::<serde_json::Value>(self.get("Priv")).unwrap_or_default();
        let access = json["access"].as_u64().unwrap_or_default();
        let held = PRIVILEGES
            .iter()
            .filter(|(_, column, bit)| self.get(column) == "Y" || access & (1_u64 << *bit) != 0);
        held.map(|(privilege, ..)| *privilege).collect()
    }

    fn change(&self, table: &str) -> Change {
        let name = |column: &str| self.get(column).to_owned();
        let (object, listed) = match (table, self.get("Routine_type")) {
            ("tables_priv", _) => (Object::Table(name("Table_name")), self.get("Table_priv")),
            ("columns_priv", _) => (
                Object::Column { table: name("Table_name"), column: name("Column_name") },
                self.get("Column_priv"),
            ),
            (_, "FUNCTION") => (Object::Function(name("Routine_name")), self.get("Proc_priv")),
            (_, "PROCEDURE") => (Object::Procedure(name("Routine_name")), self.get("Proc_priv")),
            _ => (Object::Database, ""),
        };

        let mut privileges = self.flagged_privileges();
        privileges.extend(listed.split(',').flat_map(|privilege| object.privileges(privilege)));
        Change { database: self.0.get("db").cloned(), object, privileges, is_granted: true }
    }
}

/// The value of a quoted name, or of a string that escapes nothing but punctuation.
fn unquoted(token: &[u8], kind: Kind) -> String {
    let text = String::from_utf8_lossy(token);
    let inner = text.get(1..text.len() - 1).unwrap_or_default();
    if kind == Kind::QuotedName {
        return inner.to_owned();
    }

    let mut value = String::new();
    let mut characters = inner.chars();
    while let Some(character) = characters.next() {
        let is_escape = character == '\\' || text.starts_with(character);
        if !is_escape {
            value.push(character);
        } else if let Some(escaped) = characters.next() {
            value.push(escaped);
        }
    }
    value
}

/// The lists in a statement's outermost parentheses. Each item is its first token that is quoted, or else empty.
fn parse_lists(text: &[u8], syntax: Syntax) -> Vec<Vec<String>> {
    let mut lists = Vec::new();
    let mut items = Vec::new();
    let mut item = None;
    let mut depth = 0;
    for token in lexer::tokens(text, syntax) {
        let bytes = &text[token.range];
        if depth == 1 {
            if bytes == b"," || bytes == b")" {
                items.push(item.take().unwrap_or_default());
            }
            if bytes == b")" {
                lists.push(std::mem::take(&mut items));
            }
            if item.is_none() && matches!(token.kind, Kind::String | Kind::QuotedName) {
                item = Some(unquoted(bytes, token.kind));
            }
        }
        depth += i32::from(bytes == b"(") - i32::from(bytes == b")");
    }

    lists
}

impl Grants {
    /// Reads a statement for one of the old server's own databases.
    pub(in crate::dump) fn see_system_table(&mut self, text: &[u8], syntax: Syntax) {
        let statement = Statement::new(text.to_vec(), syntax);
        let Some(at) = (0..statement.token_count()).find(|at| statement.kind(*at) == Some(Kind::QuotedName))
        else {
            return;
        };
        let table = statement.name(at);
        if !TABLES.contains(&table.as_str()) {
            return;
        }

        let mut lists = parse_lists(text, syntax).into_iter();
        if statement.starts("CREATE TABLE") || statement.is_insert() && statement.is(at + 1, "(") {
            let columns = lists.next().unwrap_or_default();
            self.columns
                .insert(table.clone(), columns.iter().map(|name| name.to_ascii_lowercase()).collect());
        }
        if statement.is_insert() {
            let columns = self.columns.get(&table).cloned().unwrap_or_default();
            // The keys follow the columns in a table's definition, and have no value.
            for values in lists {
                self.see_row(&table, &Row(columns.iter().cloned().zip(values).collect()));
            }
        }
    }

    fn see_row(&mut self, table: &str, row: &Row) {
        let (member, role) = match table {
            "roles_mapping" => ("User", "Role"),
            "role_edges" => ("TO_USER", "FROM_USER"),
            _ => {
                self.grantee(row.get("User")).changes.push(row.change(table));
                return;
            }
        };
        self.grantee(row.get(member)).roles.insert(row.get(role).to_owned());
    }
}
