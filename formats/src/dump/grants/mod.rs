//! Finds what the users of a MariaDB or MySQL dump may do in its database.
//!
//! A dump has them as `GRANT` statements, or as the rows of the old server's tables in the database `mysql`. The hosts of a user are
//! merged, and a user has the privileges of all its roles. A user with all privileges on every database that the grants name is an
//! owner. Any other is *restricted*, also if it has no privilege in the selected database.

mod statements;
mod tables;

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{Name, database::names::is_reserved};

use super::{RESTRICTED, SYSTEM_DATABASES};

/// The privileges within a database, each with its column in `mysql.db` and its bit in `mysql.global_priv`.
const PRIVILEGES: [(&str, &str, u8); 19] = [
    ("SELECT", "Select_priv", 0),
    ("INSERT", "Insert_priv", 1),
    ("UPDATE", "Update_priv", 2),
    ("DELETE", "Delete_priv", 3),
    ("CREATE", "Create_priv", 4),
    ("DROP", "Drop_priv", 5),
    ("REFERENCES", "References_priv", 11),
    ("INDEX", "Index_priv", 12),
    ("ALTER", "Alter_priv", 13),
    ("CREATE TEMPORARY TABLES", "Create_tmp_table_priv", 16),
    ("LOCK TABLES", "Lock_tables_priv", 17),
    ("EXECUTE", "Execute_priv", 18),
    ("CREATE VIEW", "Create_view_priv", 21),
    ("SHOW VIEW", "Show_view_priv", 22),
    ("CREATE ROUTINE", "Create_routine_priv", 23),
    ("ALTER ROUTINE", "Alter_routine_priv", 24),
    ("EVENT", "Event_priv", 26),
    ("TRIGGER", "Trigger_priv", 27),
    (DELETE_HISTORY, "Delete_history_priv", 29),
];
/// MySQL lacks this privilege, so an owner need not have it.
const DELETE_HISTORY: &str = "DELETE HISTORY";
/// The role that every user has.
const PUBLIC: &str = "PUBLIC";

type Privileges = BTreeSet<&'static str>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    Database,
    Table(String),
    Column { table: String, column: String },
    Function(String),
    Procedure(String),
}

impl Object {
    fn takes(&self, privilege: &str) -> bool {
        let is_for_routines = ["EXECUTE", "ALTER ROUTINE"].contains(&privilege);
        let is_for_databases =
            ["CREATE TEMPORARY TABLES", "LOCK TABLES", "CREATE ROUTINE", "EVENT"].contains(&privilege);
        match self {
            Self::Database => true,
            Self::Table(_) => !is_for_routines && !is_for_databases,
            Self::Column { .. } => ["SELECT", "INSERT", "UPDATE", "REFERENCES"].contains(&privilege),
            Self::Function(_) | Self::Procedure(_) => is_for_routines,
        }
    }

    /// The privileges on this object that a name such as `Select` or `ALL` stands for.
    fn privileges(&self, name: &str) -> Privileges {
        let name = name.to_ascii_uppercase();
        let name = if name == "DELETE VERSIONING ROWS" { DELETE_HISTORY } else { name.as_str() };
        let is_all = ["ALL", "ALL PRIVILEGES"].contains(&name);

        let known = PRIVILEGES.iter().map(|(privilege, ..)| *privilege);
        known.filter(|privilege| (is_all || *privilege == name) && self.takes(privilege)).collect()
    }
}

/// A user or a role of the old server.
#[derive(Debug, PartialEq, Eq)]
pub struct Account {
    pub name: String,
    pub is_restricted: bool,
    pub privileges: BTreeMap<Object, BTreeSet<&'static str>>,
}

impl Account {
    /// Whether it may do everything in the selected database.
    pub fn has_all_privileges(&self) -> bool {
        self.privileges.get(&Object::Database).is_some_and(are_all)
    }
}

fn are_all(held: &BTreeSet<&'static str>) -> bool {
    PRIVILEGES.iter().all(|(privilege, ..)| *privilege == DELETE_HISTORY || held.contains(privilege))
}

/// A grant, or its revocation.
struct Change {
    /// The database's name, which is a pattern of `LIKE` for [`Object::Database`]. `None` stands for any.
    database: Option<String>,
    object: Object,
    privileges: Privileges,
    is_granted: bool,
}

impl Change {
    /// The database's name without the escapes of a pattern.
    fn database_name(&self) -> Option<String> {
        self.database.as_ref().map(|pattern| pattern.replace('\\', ""))
    }

    /// Whether the change names this database literally, or is for any database.
    fn names_database(&self, database: Option<&str>) -> bool {
        self.database.is_none() || self.database_name().as_deref() == database
    }

    /// Whether the change is for whole databases, and its pattern matches this one.
    fn matches_database(&self, database: Option<&str>) -> bool {
        let (Some(pattern), Some(name)) = (&self.database, database) else { return false };
        self.object == Object::Database && is_like(name, pattern)
    }
}

#[derive(Default)]
struct Grantee {
    changes: Vec<Change>,
    roles: BTreeSet<String>,
}

impl Grantee {
    /// Its own privileges in a database, whose name may be unknown.
    fn privileges(&self, database: Option<&str>) -> BTreeMap<Object, Privileges> {
        // The server uses a pattern only if no grant names the database itself.
        let is_exact = |change: &Change| {
            change.object == Object::Database && change.database.is_some() && change.names_database(database)
        };
        let uses_patterns = !self.changes.iter().any(is_exact);
        let applies = |change: &&Change| {
            change.names_database(database) || uses_patterns && change.matches_database(database)
        };

        let mut held: BTreeMap<Object, Privileges> = BTreeMap::new();
        for change in self.changes.iter().filter(applies) {
            let privileges = held.entry(change.object.clone()).or_default();
            *privileges = if change.is_granted {
                &*privileges | &change.privileges
            } else {
                &*privileges - &change.privileges
            };
        }
        held
    }
}

fn is_like(name: &str, pattern: &str) -> bool {
    let mut expression = String::from("^");
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        expression += &match character {
            '%' => ".*".to_owned(),
            '_' => ".".to_owned(),
            '\\' => regex::escape(&characters.next().unwrap_or('\\').to_string()),
            _ => regex::escape(&character.to_string()),
        };
    }

    regex::Regex::new(&(expression + "$")).is_ok_and(|expression| expression.is_match(name))
}

/// Whether a user of this name can exist here, and is not one of the old server's own accounts.
fn is_possible_user(name: &str) -> bool {
    let is_built_in = name.starts_with("mysql.") || [PUBLIC, "mariadb_dump_import_role"].contains(&name);
    Name::new(name).is_ok() && !is_reserved(name) && !is_built_in
}

#[derive(Default)]
pub(super) struct Grants {
    grantees: BTreeMap<String, Grantee>,
    /// The columns of the tables in the database `mysql`.
    columns: BTreeMap<String, Vec<String>>,
}

impl Grants {
    fn grantee(&mut self, name: &str) -> &mut Grantee {
        let name = if name.eq_ignore_ascii_case(PUBLIC) { PUBLIC } else { name };
        self.grantees.entry(name.to_owned()).or_default()
    }

    /// The privileges of a user and of all its roles.
    fn privileges(&self, user: &str, database: Option<&str>) -> BTreeMap<Object, Privileges> {
        let mut pending = vec![user, PUBLIC];
        let mut visited = BTreeSet::new();
        let mut held: BTreeMap<Object, Privileges> = BTreeMap::new();
        while let Some(name) = pending.pop() {
            let Some(grantee) = self.grantees.get(name) else { continue };
            if !visited.insert(name) {
                continue;
            }
            pending.extend(grantee.roles.iter().map(String::as_str));
            for (object, privileges) in grantee.privileges(database) {
                held.entry(object).or_default().extend(privileges);
            }
        }

        held.retain(|_, privileges| !privileges.is_empty());
        held
    }

    fn has_all(&self, user: &str, database: Option<&str>) -> bool {
        self.privileges(user, database).get(&Object::Database).is_some_and(are_all)
    }

    /// The accounts with their privileges in the selected database. If the dump does not name that, it is the only one in the grants.
    pub(super) fn accounts(&self, selected: Option<&str>) -> Vec<Account> {
        let users = || self.grantees.iter().filter(|(name, _)| is_possible_user(name));
        let changes = users().flat_map(|(_, grantee)| &grantee.changes);
        let mut named: BTreeSet<String> = changes.filter_map(Change::database_name).collect();
        named.retain(|name| !SYSTEM_DATABASES.contains(&name.as_str()));
        let only_named = if named.len() == 1 { named.first() } else { None };
        let selected = selected.or(only_named.map(String::as_str));

        let accounts = users().map(|(name, grantee)| {
            let mut databases = named.iter().map(|database| Some(database.as_str())).chain([selected]);
            let is_owner =
                !grantee.roles.contains(RESTRICTED) && databases.all(|database| self.has_all(name, database));
            Account {
                name: name.clone(),
                is_restricted: !is_owner,
                privileges: self.privileges(name, selected),
            }
        });
        accounts.collect()
    }
}
