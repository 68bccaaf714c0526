//! The views and routines of a PostgreSQL dump that run with the rights of a restricted role.
//!
//! After an import they belong to the tables' owner, whom row security does not bind. So they get the rights of their caller.

use std::{collections::BTreeSet, ops::Range};

use super::statement::Statement;

#[derive(Debug, Default)]
pub(super) struct Definers {
    views: BTreeSet<Vec<u8>>,
    materialized_views: BTreeSet<Vec<u8>>,
    /// Each object's former owner, and the statement that takes the new owner's rights from it.
    confinements: Vec<(String, Vec<u8>)>,
}

fn text(statement: &Statement, tokens: Range<usize>) -> Vec<u8> {
    tokens.map(|at| statement.token(at)).collect::<Vec<_>>().join(&b' ')
}

/// The name that starts at a token, with its schema.
fn qualified_name(statement: &Statement, first: usize) -> Vec<u8> {
    let length = if statement.is(first + 1, ". ?") { 3 } else { 1 };
    text(statement, first..first + length)
}

impl Definers {
    pub(super) fn see_creation(&mut self, statement: &Statement) {
        if statement.starts("CREATE VIEW ?") {
            self.views.insert(qualified_name(statement, 2));
        } else if statement.starts("CREATE OR REPLACE VIEW ?") {
            self.views.insert(qualified_name(statement, 4));
        } else if statement.starts("CREATE MATERIALIZED VIEW ?") {
            self.materialized_views.insert(qualified_name(statement, 3));
        }
    }

    /// `name` are the tokens of an `ALTER … OWNER TO` that name the object.
    pub(super) fn see_owner(&mut self, statement: &Statement, name: Range<usize>, role: &str) {
        let name = text(statement, name);
        let [before, after] = if statement.is(1, "FUNCTION|PROCEDURE") {
            ["ALTER ROUTINE ", " SECURITY INVOKER"]
        } else if self.views.contains(&name) {
            ["ALTER VIEW ", " SET (security_invoker = true)"]
        } else if self.materialized_views.contains(&name) {
            ["REFRESH MATERIALIZED VIEW ", " WITH NO DATA"]
        } else {
            return;
        };
        self.confinements.push((role.to_owned(), [before.as_bytes(), &name[..], after.as_bytes()].concat()));
    }

    /// The statements for the objects of these roles.
    pub(super) fn confinements(&self, roles: &BTreeSet<&str>) -> Vec<Vec<u8>> {
        let owned = self.confinements.iter().filter(|(role, _)| roles.contains(role.as_str()));
        owned.map(|(_, sql)| sql.clone()).collect()
    }
}
