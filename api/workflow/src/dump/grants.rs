//! Imports and exports MariaDB's grants, through procedures that the platform has installed in the engine.
//!
//! A dump's grants replace those that its restricted users had in the logical database. They are revoked before the dump is sent, and
//! granted when its tables exist, so a failed import leaves nobody with too many.

use data_encoding::HEXLOWER;
use scp_formats::dump::{Account, Object};

use super::{Target, send::Import};
use crate::Result;

/// A query is one argument of a program, which Linux limits to 128 KiB.
const CALLS_PER_QUERY: usize = 50;

/// An SQL literal for any text, whatever the session's encoding and quoting rules are.
fn literal(text: &str) -> String {
    format!("_utf8mb4 x'{}'", HEXLOWER.encode(text.as_bytes()))
}

/// The last three arguments of `scp_grant`.
fn arguments(object: &Object) -> String {
    match object {
        Object::Database => "'DATABASE', NULL, NULL".into(),
        Object::Table(name) => format!("'TABLE', {}, NULL", literal(name)),
        Object::Column { table, column } => format!("'TABLE', {}, {}", literal(table), literal(column)),
        Object::Function(name) => format!("'FUNCTION', {}, NULL", literal(name)),
        Object::Procedure(name) => format!("'PROCEDURE', {}, NULL", literal(name)),
    }
}

impl Target<'_> {
    /// Calls a procedure with the logical database and each list of further arguments. Returns the rows.
    fn call_each(&self, procedure: &str, arguments: &[String]) -> Result<Vec<String>> {
        let schema = literal(&self.login.database);
        let mut rows = Vec::new();
        for chunk in arguments.chunks(CALLS_PER_QUERY) {
            let calls: Vec<String> =
                chunk.iter().map(|rest| format!("CALL mysql.{procedure}({schema}, {rest})")).collect();
            rows.extend(self.query(&calls.join("; "))?.lines().map(str::to_owned));
        }

        Ok(rows)
    }

    /// Whether the engine has the procedures, and the user may call them.
    fn has_grant_procedures(&self) -> Result<bool> {
        let found = "SELECT 1 FROM information_schema.routines WHERE routine_schema = 'mysql' AND routine_name = 'scp_show_grants'";
        Ok(!self.query(found)?.is_empty())
    }

    /// The statements that give MariaDB's restricted users their privileges in the logical database, one on each line.
    pub(super) fn mariadb_grants(&self) -> Result<String> {
        if !self.has_grant_procedures()? {
            return Ok(String::new());
        }
        self.query(&format!(
            "SET NAMES utf8mb4; CALL mysql.scp_show_grants({})",
            literal(&self.login.database)
        ))
    }
}

impl Import<'_> {
    pub(super) fn restrict_accounts(&self, accounts: &[Account]) -> Result<()> {
        // The first user stays an owner if it may do everything here, although the old server had further databases.
        let (owners, restricted): (Vec<&Account>, Vec<&Account>) = accounts
            .iter()
            .filter(|account| account.is_restricted)
            .partition(|account| account.name == self.target.login.name && account.has_all_privileges());
        let names: Vec<String> = restricted.iter().map(|account| literal(&account.name)).collect();

        let importer = self.target.call_each("scp_restrict_user", &names)?;
        for owner in owners.iter().map(|account| &account.name).chain(&importer) {
            self.target.context.say(&format!(
                "warning: user {owner} stays an owner of all tables, so grants do not restrict it"
            ));
        }
        Ok(())
    }

    /// This includes the dump's owners, in case an earlier dump has restricted them.
    pub(super) fn grant_privileges(&self, accounts: &[Account]) -> Result<()> {
        if accounts.is_empty() || !self.target.has_grant_procedures()? {
            return Ok(());
        }

        let mut calls = Vec::new();
        for account in accounts {
            for (object, privileges) in &account.privileges {
                let privileges = Vec::from_iter(privileges.iter().copied()).join(",");
                calls.push(format!("{}, '{privileges}', {}", literal(&account.name), arguments(object)));
            }
        }
        self.target.call_each("scp_grant", &calls)?;

        if accounts.iter().any(|account| account.is_restricted) {
            let schema = literal(&self.target.login.database);
            self.target.query(&format!("CALL mysql.scp_end_application_sessions({schema})"))?;
        }
        Ok(())
    }
}
