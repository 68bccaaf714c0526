//! Finds the sort order and the time zone that a dump's database had on the old server.

use std::collections::BTreeMap;

use super::{mariadb::nearest_collation, statement::Statement};
use crate::time_zone;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SortOrder {
    /// PostgreSQL's locales `C` and `POSIX`.
    CodePoints,
    /// An ICU locale, such as `pt-PT`.
    Locale(String),
    /// One of MariaDB's collations for `utf8mb4`.
    Collation(String),
}

#[derive(Debug, Default)]
pub struct Region {
    pub sort_order: Option<SortOrder>,
    pub time_zone: Option<String>,
}

/// What a dump says about its databases.
#[derive(Default)]
pub(super) struct Regions {
    by_database: BTreeMap<String, Region>,
    /// How many MariaDB tables of the selected database have each collation.
    table_collations: BTreeMap<String, usize>,
}

impl Regions {
    pub(super) fn see_database(&mut self, statement: &Statement) {
        if statement.starts("CREATE DATABASE|SCHEMA") {
            let Some(order) = locale(statement).or_else(|| collation(statement, 0).map(SortOrder::Collation))
            else {
                return;
            };
            let name = statement.name(if statement.is(2, "IF NOT EXISTS") { 5 } else { 2 });
            self.by_database.entry(name).or_default().sort_order = Some(order);
        } else if statement.starts("ALTER DATABASE ? SET ? TO|= ?")
            && statement.name(4).eq_ignore_ascii_case("timezone")
        {
            self.by_database.entry(statement.name(2)).or_default().time_zone =
                time_zone::checked(&statement.name(6)).ok();
        }
    }

    pub(super) fn see_table(&mut self, statement: &Statement) {
        if !statement.starts("CREATE TABLE") {
            return;
        }
        let options = statement.find("(").and_then(|open| statement.closing(open));
        if let Some(name) = options.and_then(|options| collation(statement, options)) {
            *self.table_collations.entry(name).or_default() += 1;
        }
    }

    /// The region of the selected database. Without a `CREATE DATABASE`, MariaDB gets the collation that most of its tables have.
    pub(super) fn of(mut self, database: Option<&String>) -> Region {
        let stated = match database {
            Some(name) => self.by_database.remove(name),
            None => self.by_database.into_values().next(),
        };
        let Region { sort_order, time_zone } = stated.unwrap_or_default();
        let usual = self.table_collations.into_iter().max_by_key(|(_, tables)| *tables);
        Region { sort_order: sort_order.or(usual.map(|(name, _)| SortOrder::Collation(name))), time_zone }
    }
}

/// The value of the first option with one of these names, from the token `start` on.
fn option(statement: &Statement, start: usize, names: &str) -> Option<String> {
    let name_at = statement.find_all(names).into_iter().find(|at| *at >= start)?;
    let after_name = name_at + names.split(' ').count();
    let value_at = if statement.is(after_name, "=") { after_name + 1 } else { after_name };
    Some(statement.name(value_at))
}

fn locale(statement: &Statement) -> Option<SortOrder> {
    let names = ["ICU_LOCALE", "BUILTIN_LOCALE", "LC_COLLATE", "LOCALE"];
    let stated = names.iter().find_map(|name| option(statement, 3, name))?;
    let tag = stated.split(['.', '@']).next()?.replace('_', "-");
    if ["C", "POSIX", "PG-UNICODE-FAST"].contains(&tag.as_str()) {
        return Some(SortOrder::CodePoints);
    }

    // Windows has names such as `Portuguese_Portugal`, which ICU does not know.
    let has_language = tag.split('-').next().is_some_and(|language| (2..=3).contains(&language.len()));
    (has_language && is_plain(&tag)).then_some(SortOrder::Locale(tag))
}

/// The collations of single-byte character sets that `utf8mb4` has under the same name.
const LANGUAGE_ORDERS: [&str; 7] =
    ["bin", "croatian_ci", "danish_ci", "german2_ci", "hungarian_ci", "spanish_ci", "turkish_ci"];

/// The collation among the options from the token `start` on, as one of `utf8mb4`. Of other character sets than UTF-8,
/// only a language's order counts, and not `swedish`, which old servers have by default.
fn collation(statement: &Statement, start: usize) -> Option<String> {
    let character_set =
        || option(statement, start, "CHARSET").or_else(|| option(statement, start, "CHARACTER SET"));
    let stated = option(statement, start, "COLLATE").or_else(|| Some(character_set()? + "_general_ci"))?;
    let stated = stated.to_ascii_lowercase();
    let (character_set, rules) = stated.split_once('_')?;
    let name = format!("utf8mb4_{rules}");
    let is_chosen = character_set.starts_with("utf8") || LANGUAGE_ORDERS.contains(&rules);
    (is_chosen && is_plain(&name)).then(|| nearest_collation(&name).unwrap_or(name))
}

/// Whether a name needs no quoting in SQL strings.
fn is_plain(name: &str) -> bool {
    name.len() <= 64 && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
}
