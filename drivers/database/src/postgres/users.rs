//! PostgreSQL users. A role has one password, so during a rotation a second role holds the old password.

use std::{collections::BTreeMap, io};

use postgres_protocol::escape::{escape_identifier, escape_literal};
use scp_model::{Name, database::verifiers};
use sha2::{Digest as _, Sha256};

use super::{OWNERS, Postgres, failed};
use crate::engine::ADMIN;

/// The role as which the proxy logs in for clients that have the former password.
pub(crate) fn former_role(user: &str) -> String {
    format!("scp_former_{user:.32}_{:.16x}", Sha256::digest(user))
}

/// The statements that bring a user's roles to the desired state, in one transaction. Roles that stay are
/// removed from `known`.
fn changes(user: &str, stored: &str, known: &mut BTreeMap<String, String>) -> String {
    let (mut verifiers, second) = (verifiers(stored), former_role(user));
    let present = verifiers.next().unwrap_or_default();
    let (name, password) = (escape_identifier(user), escape_literal(present));
    let changes = match known.remove(user) {
        Some(before) if before == present => String::new(),
        Some(_) => format!("ALTER ROLE {name} LOGIN PASSWORD {password};"),
        // Make the user act as the shared owner role, so that the objects it creates belong to all users.
        None => format!(
            "CREATE ROLE {name} LOGIN PASSWORD {password} IN ROLE {OWNERS}; ALTER ROLE {name} SET role = '{OWNERS}';"
        ),
    };
    // After a cancelled password rotation, keep the role that holds the old password, because that password
    // is the current one again and clients use the role.
    let kept = known.get(&second).is_some_and(|it| it == present).then_some(present);
    let Some(former) = verifiers.next().or(kept) else { return changes };
    let verb = if known.remove(&second).is_some() { "ALTER" } else { "CREATE" };
    let (second, password) = (escape_identifier(&second), escape_literal(former));
    let [from, to] = [&name, &second].map(|role| format!("{}::regrole", escape_literal(role)));
    format!(
        "{changes} {verb} ROLE {second} LOGIN PASSWORD {password}; GRANT {OWNERS}, {name} TO {second};
         DELETE FROM pg_db_role_setting WHERE setrole = {to};
         INSERT INTO pg_db_role_setting SELECT setdatabase, {to}, setconfig FROM pg_db_role_setting WHERE setrole = {from}"
    )
}

impl Postgres {
    /// Creates and changes the users' roles. Returns the roles that are to be dropped.
    pub(super) async fn settle_users(&self, users: &BTreeMap<Name, String>) -> io::Result<Vec<String>> {
        let owners = format!("SELECT 1 FROM pg_roles WHERE rolname = '{OWNERS}'");
        if self.query(&owners).await?.is_empty() {
            self.query(&format!("CREATE ROLE {OWNERS} NOLOGIN")).await?;
            self.query("REVOKE CONNECT ON DATABASE postgres, template1 FROM PUBLIC").await?;
        }
        let known = format!(
            "SELECT member.rolname, coalesce(member.rolpassword, '') FROM pg_auth_members
             JOIN pg_authid member ON member.oid = pg_auth_members.member
             JOIN pg_authid owners ON owners.oid = roleid AND owners.rolname = '{OWNERS}'
             WHERE member.rolname <> '{ADMIN}'"
        );
        let rows = self.query(&known).await?.into_iter();
        let pair = |row| <[String; 2]>::try_from(row).ok().map(|[name, password]| (name, password));
        let mut known: BTreeMap<String, String> = rows.filter_map(pair).collect();
        for (user, stored) in users {
            self.query(&changes(user.as_str(), stored, &mut known)).await?;
        }
        Ok(known.into_keys().collect())
    }

    /// Drops a role. Its objects pass to the owner role that all users share, and its privileges are revoked.
    pub(super) async fn drop_role(&self, role: &str) -> io::Result<()> {
        let (literal, name) = (escape_literal(role), escape_identifier(role));
        self.query(&format!("ALTER ROLE {name} NOLOGIN PASSWORD NULL")).await?;
        self.query(&format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = {literal}"
        ))
        .await?;
        let databases = format!(
            "SELECT datname FROM pg_database WHERE datname = 'postgres'
                OR oid IN (SELECT dbid FROM pg_shdepend WHERE refobjid = {}::regrole)",
            escape_literal(&name)
        );
        // Set the transaction mode, role and lock timeout explicitly, because tenants can change these
        // defaults for their databases. Without a timeout, their locks would stall the member.
        let release = format!(
            "SET TRANSACTION READ WRITE; SET ROLE NONE; SET lock_timeout = '1s';
             REASSIGN OWNED BY {name} TO {OWNERS}; DROP OWNED BY {name}"
        );
        for database in self.query(&databases).await?.concat() {
            let released = self.connect(&database).await?.batch_execute(&release).await;
            released.map_err(|error| {
                io::Error::other(format!(
                    "user {role} is not removed from {database} yet: {}",
                    failed(&error)
                ))
            })?;
        }
        self.query(&format!("DROP ROLE {name}")).await.map(drop)
    }
}
