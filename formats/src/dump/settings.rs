//! Finds the settings of a PostgreSQL dump's database that change what its application's statements mean.

use std::collections::{BTreeMap, BTreeSet};

use super::statement::Statement;

/// Names with a dot belong to the application or an extension, and are kept too. The time zone is [the region's](super::region).
const KEPT: [&str; 15] = [
    "array_nulls",
    "backslash_quote",
    "bytea_output",
    "datestyle",
    "default_text_search_config",
    "default_transaction_isolation",
    "extra_float_digits",
    "intervalstyle",
    "lc_monetary",
    "lc_numeric",
    "lc_time",
    SEARCH_PATH,
    "standard_conforming_strings",
    "transform_null_equals",
    "xmloption",
];
/// This setting is kept only for restricted roles. A whole database often has it just while it is being moved.
const READ_ONLY: &str = "default_transaction_read_only";
const SEARCH_PATH: &str = "search_path";
/// In a search path, the schema that is named like the session's user.
const OWN_SCHEMA: &str = "$user";

/// To whom a setting applies; `None` stands for all. The order of the fields makes a role's setting override a database's.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Audience {
    role: Option<String>,
    database: Option<String>,
}

impl Audience {
    fn is_in(&self, database: Option<&String>) -> bool {
        match (&self.database, database) {
            (Some(named), Some(selected)) => named == selected,
            _ => true,
        }
    }
}

/// A default of a restricted role's sessions.
#[derive(Debug, PartialEq, Eq)]
pub struct RoleSetting {
    pub role: String,
    pub name: String,
    pub values: Vec<String>,
}

#[derive(Default)]
pub(super) struct SessionSettings {
    /// Each setting's list of values.
    stated: BTreeMap<Audience, BTreeMap<String, Vec<String>>>,
    schemas: BTreeSet<String>,
}

impl SessionSettings {
    pub(super) fn see(&mut self, statement: &Statement) {
        if statement.starts("CREATE SCHEMA ?") {
            self.schemas.insert(statement.name(2));
            return;
        }

        let subject = || Some(statement.name(2));
        let (audience, name_at) = if statement.starts("ALTER DATABASE ? SET ? TO|= ?") {
            (Audience { role: None, database: subject() }, 4)
        } else if statement.starts("ALTER ROLE|USER ? SET ? TO|= ?") {
            (Audience { role: subject(), database: None }, 4)
        } else if statement.starts("ALTER ROLE|USER ? IN DATABASE ? SET ? TO|= ?") {
            (Audience { role: subject(), database: Some(statement.name(5)) }, 7)
        } else {
            return;
        };

        let name = statement.name(name_at).to_ascii_lowercase();
        if KEPT.contains(&name.as_str()) || name.contains('.') || name == READ_ONLY {
            let tokens = (name_at + 2..statement.token_count()).filter(|token| !statement.is(*token, ","));
            let values = tokens.map(|token| statement.name(token)).collect();
            self.stated.entry(audience).or_default().insert(name, values);
        }
    }

    /// The own settings of these roles in the selected database. A later one overrides an earlier one.
    pub(super) fn of_roles(&self, database: Option<&String>, roles: &BTreeSet<&str>) -> Vec<RoleSetting> {
        let mut role_settings = Vec::new();
        for (audience, settings) in self.stated.iter().filter(|(audience, _)| audience.is_in(database)) {
            let Some(role) = audience.role.as_ref().filter(|role| roles.contains(role.as_str())) else {
                continue;
            };
            for (name, values) in settings {
                role_settings.push(RoleSetting {
                    role: role.clone(),
                    name: name.clone(),
                    values: values.clone(),
                });
            }
        }
        role_settings
    }

    /// What the owner's sessions had in the selected database, as the text that follows `SET`, by name.
    pub(super) fn of(self, database: Option<&String>, owner: Option<&str>) -> BTreeMap<String, String> {
        let applies = |audience: &Audience| {
            audience.role.as_deref().is_none_or(|role| Some(role) == owner) && audience.is_in(database)
        };
        let applying = self.stated.into_iter().filter(|(audience, _)| applies(audience));
        let mut settings: BTreeMap<String, Vec<String>> =
            applying.flat_map(|(_, settings)| settings).collect();
        settings.remove(READ_ONLY);

        // The application's user has another name here, so its own schema has to be named.
        if let Some(owner) = owner.filter(|owner| self.schemas.contains(*owner)) {
            let usual = || vec![OWN_SCHEMA.to_owned(), "public".to_owned()];
            let schemas = settings.entry(SEARCH_PATH.to_owned()).or_insert_with(usual);
            for schema in schemas.iter_mut().filter(|schema| *schema == OWN_SCHEMA) {
                owner.clone_into(schema);
            }
        }

        let mut clauses = BTreeMap::new();
        for (name, values) in settings {
            let clause = set_clause(&name, &values);
            clauses.insert(name, clause);
        }
        clauses
    }
}

/// The text that follows `SET`, such as `"search_path" TO E'shop', E'public'`.
fn set_clause(name: &str, values: &[String]) -> String {
    let literal = |value: &String| format!("E'{}'", value.replace('\\', r"\\").replace('\'', "''"));
    let literals: Vec<String> = values.iter().map(literal).collect();
    format!("\"{}\" TO {}", name.replace('"', "\"\""), literals.join(", "))
}
