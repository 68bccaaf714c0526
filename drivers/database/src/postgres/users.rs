//! Users of PostgreSQL. A role has one password, so during a rotation a second role has the former one.

use std::{collections::BTreeMap, io};

use postgres_protocol::escape::{escape_identifier, escape_literal};
use scp_model::{Name, database::verifiers};
use sha2::{Digest as _, Sha256};

use super::{OWNERS, Postgres};
use crate::engine::ADMIN;

/// With which the proxy logs in for clients that have the former password.
pub(crate) fn former_role(user: &str) -> String {
    format!("scp_former_{user:.32}_{:.16x}", Sha256::digest(user))
}

/// What makes a user's roles as they are to be, in one transaction. Those that stay are taken from `known`.
fn changes(user: &str, stored: &str, known: &mut BTreeMap<String, String>) -> String {
    let (mut verifiers, second) = (verifiers(stored), former_role(user));
    let present = verifiers.next().unwrap_or_default();
    let (name, password) = (escape_identifier(user), escape_literal(present));
    let changes = match known.remove(user) {
        Some(before) if before == present => String::new(),
        Some(_) => format!("ALTER ROLE {name} PASSWORD {password};"),
        // What any of them makes belongs to all.
        None => format!(
            "CREATE ROLE {name} LOGIN PASSWORD {password} IN ROLE {OWNERS}; ALTER ROLE {name} SET role = '{OWNERS}';"
        ),
    };
    // After a rotation that was cancelled it stays, as its clients have the right password.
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
    pub(super) async fn settle_users(&self, users: &BTreeMap<Name, String>) -> io::Result<()> {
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
        for gone in known.keys() {
            let (literal, name) = (escape_literal(gone), escape_identifier(gone));
            self.query(&format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = {literal}"
            ))
            .await?;
            self.query(&format!("DROP ROLE {name}")).await?;
        }
        Ok(())
    }
}
