//! PostgreSQL users. A role has one password, so during a rotation a second role holds the old password.
//!
//! A user is an owner of everything, unless it is [read-only](super::readers), or a dump has created a restricted role of its name.
//! That role outlasts the user.

use std::{collections::BTreeMap, io};

use postgres_protocol::escape::{escape_identifier, escape_literal};
use scp_model::{database::verifiers, op::EnsureMember};
use sha2::{Digest as _, Sha256};

use super::{OWNERS, Postgres, READERS, RESTRICTED, failed, readers::access_changes};
use crate::engine::ADMIN;

const FORMER_PREFIX: &str = "scp_former_";

/// A role that exists in the engine.
pub(super) struct Role {
    name: String,
    /// Empty if the role has no password.
    verifier: String,
    /// [`OWNERS`], [`READERS`] or [`RESTRICTED`]. The last takes precedence.
    group: String,
    /// Whether it was disabled, or given an expiry or a connection limit, inside the engine.
    is_limited: bool,
}

impl Role {
    /// Whether grants and policies need the role, even if it is no user.
    fn is_lasting(&self) -> bool {
        self.group == RESTRICTED && !self.name.starts_with(FORMER_PREFIX)
    }
}

/// The role as which the proxy logs in for clients that have the former password.
pub(crate) fn former_role(user: &str) -> String {
    let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(user)[..8]);
    format!("{FORMER_PREFIX}{user:.32}_{digest}")
}

/// The statements that bring a user's roles to the desired state, in one transaction. Roles that stay are
/// removed from `known`.
fn changes(user: &str, stored: &str, known: &mut BTreeMap<String, Role>) -> String {
    let mut verifiers = verifiers(stored);
    let second = former_role(user);
    let present = verifiers.next().unwrap_or_default();
    let name = escape_identifier(user);
    let password = escape_literal(present);
    let before = known.remove(user);
    let group = before.as_ref().map_or(OWNERS, |role| &role.group);

    let changes = match &before {
        Some(before) if before.verifier == present && !before.is_limited => String::new(),
        Some(_) => {
            format!("ALTER ROLE {name} LOGIN PASSWORD {password} VALID UNTIL 'infinity' CONNECTION LIMIT -1;")
        }
        // Make the user act as the shared owner role, so that the objects it creates belong to all users.
        None => format!(
            "CREATE ROLE {name} LOGIN PASSWORD {password} IN ROLE {OWNERS}; ALTER ROLE {name} SET role = '{OWNERS}';"
        ),
    };

    // After a cancelled password rotation, keep the role that holds the old password, because that password
    // is the current one again and clients use the role.
    let kept = known.get(&second).is_some_and(|role| role.verifier == present).then_some(present);
    let Some(former) = verifiers.next().or(kept) else { return changes };

    let verb = if known.remove(&second).is_some() { "ALTER" } else { "CREATE" };
    let second = escape_identifier(&second);
    let password = escape_literal(former);
    let [from, to] = [&name, &second].map(|role| format!("{}::regrole", escape_literal(role)));

    // Policies may compare a row with `current_user`, and only the user's own role bypasses them.
    let acts_as = if group != OWNERS {
        format!("ALTER ROLE {second} SET role = {}", escape_literal(user))
    } else {
        String::new()
    };
    format!(
        "{changes} {verb} ROLE {second} LOGIN PASSWORD {password}; GRANT {group}, {name} TO {second};
         DELETE FROM pg_db_role_setting WHERE setrole = {to};
         INSERT INTO pg_db_role_setting SELECT setdatabase, {to}, setconfig FROM pg_db_role_setting WHERE setrole = {from};
         {acts_as}"
    )
}

impl Postgres {
    /// Creates and changes the users' roles. Returns the roles of the users that are to be removed.
    pub(super) async fn settle_users(&self, order: &EnsureMember) -> io::Result<Vec<Role>> {
        let owners = format!("SELECT 1 FROM pg_roles WHERE rolname = '{OWNERS}'");
        if self.query(&owners).await?.is_empty() {
            self.query(&format!("CREATE ROLE {OWNERS} NOLOGIN")).await?;
            self.query("REVOKE CONNECT ON DATABASE postgres, template1 FROM PUBLIC").await?;
        }
        for group in [RESTRICTED, READERS] {
            if self.query(&format!("SELECT 1 FROM pg_roles WHERE rolname = '{group}'")).await?.is_empty() {
                self.query(&format!("CREATE ROLE {group} NOLOGIN")).await?;
            }
        }

        let access = access_changes(order);
        self.query(&access).await?;

        let known = format!(
            "SELECT member.rolname, coalesce(member.rolpassword, ''), groups.rolname,
                NOT member.rolcanlogin OR member.rolconnlimit >= 0 OR member.rolvaliduntil < 'infinity'
             FROM pg_auth_members
             JOIN pg_authid member ON member.oid = pg_auth_members.member
             JOIN pg_authid groups ON groups.oid = roleid AND groups.rolname IN ('{OWNERS}', '{READERS}', '{RESTRICTED}')
             WHERE member.rolname <> '{ADMIN}' ORDER BY groups.rolname"
        );

        let rows = self.query(&known).await?.into_iter();
        let roles = rows.filter_map(|row| <[String; 4]>::try_from(row).ok());
        let mut known: BTreeMap<String, Role> = roles
            .map(|[name, verifier, group, limited]| {
                (name.clone(), Role { name, verifier, group, is_limited: limited == "t" })
            })
            .collect();

        for (user, stored) in &order.users {
            // A new role is an owner, so it must become read-only in the same transaction.
            let is_new_reader = order.read_only_users.contains(user) && !known.contains_key(user.as_str());
            let access = if is_new_reader { access.as_str() } else { "" };
            self.query(&format!("{};\n{access}", changes(user.as_str(), stored, &mut known))).await?;
        }

        Ok(known.into_values().filter(|role| !role.is_lasting() || !role.verifier.is_empty()).collect())
    }

    pub(super) async fn remove_user(&self, role: &Role) -> io::Result<()> {
        let literal = escape_literal(&role.name);
        let name = escape_identifier(&role.name);

        // Applications still log in under a restricted role's name.
        let login = if role.is_lasting() { "LOGIN" } else { "NOLOGIN" };
        self.query(&format!("ALTER ROLE {name} {login} PASSWORD NULL")).await?;
        self.query(&format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = {literal}"
        ))
        .await?;

        if role.is_lasting() { Ok(()) } else { self.drop_role(&role.name).await }
    }

    /// Drops a role. Its objects pass to the owner role that all users share, and its privileges are revoked.
    async fn drop_role(&self, role: &str) -> io::Result<()> {
        let name = escape_identifier(role);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_former_role_keeps_the_name_that_databases_have_stored() {
        assert_eq!(former_role("ana"), "scp_former_ana_24d4b96f58da6d4a");
    }
}
