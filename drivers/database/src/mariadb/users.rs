//! MariaDB users and their grants.
//!
//! A user is an owner, with all privileges on each requested database, unless it is [read-only](readers), or a dump has
//! restricted the account of its name. That account has the role [`RESTRICTED`], and outlasts the user. Imports and exports
//! call the [`PROCEDURES`], so grants are part of the data, and follow it through failovers and restores.

use std::{collections::BTreeSet, io};

use scp_model::{
    database::{locale, verifiers},
    op::EnsureMember,
};

use super::{
    CONFIRMS, MariaDb,
    client::{Client, column, quoted, quoted_name},
    readers,
};
use crate::{engine::ADMIN, reach::RESTRICTED_SOURCE};

/// A role without privileges, which marks the accounts that have only a dump's grants.
pub(super) const RESTRICTED: &str = "scp_restricted";
/// The routines in the database `mysql` that owners may call.
const PROCEDURES: [(&str, &str); 7] = [
    ("scp_allow_database", include_str!("grants/allow_database.sql")),
    ("scp_check_grantor", include_str!("grants/check.sql")),
    ("scp_end_application_sessions", include_str!("grants/end_sessions.sql")),
    ("scp_grant", include_str!("grants/grant.sql")),
    ("scp_restrict_user", include_str!("grants/restrict.sql")),
    ("scp_restricted_users", include_str!("grants/list.sql")),
    ("scp_show_grants", include_str!("grants/show.sql")),
];

/// What a write would do now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Commits {
    Complete,
    WaitForReplica,
}

/// Escapes a database name for `GRANT`, which treats it as a pattern.
pub(super) fn pattern(name: &str) -> String {
    name.replace('_', r"\_")
}

/// An account's JSON in `mysql.global_priv`.
pub(super) struct Account<'a>(pub(super) &'a str);

impl Account<'_> {
    /// The password hashes. They are the only strings that start with an asterisk.
    fn verifiers(&self) -> BTreeSet<&str> {
        self.0.split('"').filter(|text| text.starts_with('*')).collect()
    }

    fn field(&self, name: &str) -> Option<serde_json::Value> {
        serde_json::from_str::<serde_json::Value>(self.0).ok()?.get(name).cloned()
    }

    pub(super) fn has_password(&self) -> bool {
        !self.verifiers().is_empty()
    }

    /// Whether it has exactly the passwords of a user in the state.
    pub(super) fn has_passwords(&self, stored: &str) -> bool {
        self.verifiers() == verifiers(stored).collect::<BTreeSet<_>>()
    }

    /// Whether it is locked, or its password was declared expired.
    pub(super) fn is_disabled(&self) -> bool {
        self.field("account_locked").is_some_and(|locked| locked == true)
            || self.field("password_last_changed").is_some_and(|time| time == 0)
    }

    /// In the engine, 0 means no limit, and a negative limit admits nobody.
    pub(super) fn connections_max(&self) -> Option<usize> {
        let max = self.field("max_user_connections")?.as_i64()?;
        (max != 0).then(|| usize::try_from(max).unwrap_or(0))
    }

    fn is_settled(&self, stored: &str) -> bool {
        self.has_passwords(stored) && !self.is_disabled() && self.connections_max().is_none()
    }
}

/// Runs a query, and returns the values of its column `name`.
pub(super) async fn names(client: &Client, statement: &str) -> io::Result<BTreeSet<String>> {
    let lines = client.ask(&[statement.to_owned()]).await?;
    Ok(lines.iter().map(|line| column(line, "name").to_owned()).collect())
}

/// The accounts that have a role, apart from the platform's own, which has created it.
pub(super) async fn members(client: &Client, role: &str) -> io::Result<BTreeSet<String>> {
    let query =
        format!("SELECT User AS name FROM mysql.roles_mapping WHERE Role = '{role}' AND User <> '{ADMIN}'");
    names(client, &query).await
}

/// The statements that install what is missing of the role and the procedures.
async fn installation(client: &Client) -> io::Result<Vec<String>> {
    let installed = "SELECT name FROM mysql.proc WHERE db = 'mysql'; SELECT User AS name FROM mysql.global_priv WHERE Host = ''";
    let installed = names(client, installed).await?;

    let role = format!("CREATE ROLE {RESTRICTED}");
    let objects = [(RESTRICTED, role.as_str())].into_iter().chain(PROCEDURES);
    Ok(objects.filter(|(name, _)| !installed.contains(*name)).map(|(_, sql)| sql.to_owned()).collect())
}

/// The statements that lock the removed users out. `known` has the name and the JSON of each account.
///
/// A removed user keeps its account, with a password that never matches, because views, triggers, routines and events run as the
/// account that defined them.
fn removals(known: &[(&str, &str)], asked: &EnsureMember) -> Vec<String> {
    let is_removed = |name: &str| !asked.users.keys().any(|user| user.as_str() == name);
    let mut statements = Vec::new();
    for (name, account) in known {
        if !is_removed(name) || !Account(account).has_password() {
            continue;
        }

        let name = quoted(name);
        statements
            .push(format!("ALTER USER {name}@'%' IDENTIFIED VIA mysql_native_password USING 'invalid'"));
        statements.push(format!("KILL USER {name}"));
    }

    statements
}

/// The statements that remove the passwords that applications have given to their restricted accounts.
async fn password_resets(client: &Client) -> io::Result<Vec<String>> {
    let query = format!("SELECT User, Priv FROM mysql.global_priv WHERE Host = '{RESTRICTED_SOURCE}'");
    let accounts = client.ask(&[query]).await?;

    let changed = accounts.iter().filter(|line| Account(column(line, "Priv")).has_password());
    let reset =
        |line| format!("ALTER USER {}@'{RESTRICTED_SOURCE}' IDENTIFIED BY ''", quoted(column(line, "User")));
    Ok(changed.map(reset).collect())
}

/// Ensures that the requested users and databases exist. It writes only what differs, because writes wait for
/// replicas.
pub(super) async fn settle(client: &Client, asked: &EnsureMember, commits: Commits) -> io::Result<()> {
    let EnsureMember { users, schemas, extensions, .. } = asked;
    let mut changes = Vec::new();
    let mut for_dumps = installation(client).await?;
    let existing_schemas =
        names(client, "SELECT SCHEMA_NAME AS name FROM information_schema.SCHEMATA").await?;
    let new = schemas.iter().filter(|schema| !existing_schemas.contains(schema.as_str()));
    let collation = asked.locale.as_deref().and_then(locale::mariadb_collation);
    let collate = collation.map(|name| format!(" CHARACTER SET utf8mb4 COLLATE {name}")).unwrap_or_default();
    changes.extend(new.map(|schema| format!("CREATE DATABASE {}{collate}", quoted_name(schema.as_str()))));

    // Change the access first, so that no password ever leads to more than was requested. Readers call one of the procedures.
    if !asked.read_only_users.is_empty() && !for_dumps.is_empty() {
        client.replicated().ask(&std::mem::take(&mut for_dumps)).await?;
    }
    let restricted = members(client, RESTRICTED).await?;
    readers::settle(client, asked, &restricted).await?;

    let accounts_query = format!(
        "SELECT CONCAT(User, ' ', Priv) AS name FROM mysql.global_priv
         WHERE Host = '%' AND User <> '{ADMIN}' AND User NOT LIKE '{CONFIRMS}%'"
    );
    let account_rows = names(client, &accounts_query).await?;
    let known: Vec<(&str, &str)> = account_rows.iter().filter_map(|row| row.split_once(' ')).collect();
    let granted = names(client, "SELECT CONCAT(User, ' ', Db) AS name FROM mysql.db").await?;
    let read_routines =
        names(client, "SELECT User AS name FROM mysql.tables_priv WHERE Table_name = 'proc'").await?;

    for (user, stored) in users {
        let name = quoted(user.as_str());
        let methods =
            verifiers(stored).map(|verifier| format!("mysql_native_password USING {}", quoted(verifier)));
        let account = format!("USER {name}@'%' IDENTIFIED VIA {}", methods.collect::<Vec<_>>().join(" OR "));
        match known.iter().find(|(listed, _)| *listed == user.as_str()) {
            Some((_, json)) if Account(json).is_settled(stored) => {}
            Some(_) => changes.push(format!("ALTER {account} WITH MAX_USER_CONNECTIONS 0 ACCOUNT UNLOCK")),
            None => changes.push(format!("CREATE {account}")),
        }

        if restricted.contains(user.as_str()) || asked.read_only_users.contains(user) {
            continue;
        }

        if !granted.contains(&format!("{user} mysql")) {
            for_dumps.push(format!("GRANT EXECUTE ON mysql.* TO {name}@'%'"));
        }

        // Without this grant, a user cannot dump routines that another user defined.
        if !read_routines.contains(user.as_str()) {
            changes.push(format!("GRANT SELECT ON mysql.proc TO {name}@'%'"));
        }

        for schema in schemas.iter().map(|schema| pattern(schema.as_str())) {
            if !granted.contains(&format!("{user} {schema}")) {
                changes.push(format!("GRANT ALL ON {}.* TO {name}@'%'", quoted_name(&schema)));
            }
        }
    }

    changes.extend(removals(&known, asked));
    changes.extend(password_resets(client).await?);

    // What only dumps need must not delay the promotion of a database from release 0.4, whose replicas connect afterwards.
    if commits == Commits::Complete || !changes.is_empty() {
        changes.extend(for_dumps);
    }
    if !changes.is_empty() {
        client.replicated().ask(&changes).await?;
    }

    match extensions.first() {
        Some(extension) => Err(io::Error::other(format!(
            "MariaDB has no extensions. Do without: scpctl db extension {} {extension} --remove",
            asked.name()
        ))),
        None => Ok(()),
    }
}

impl MariaDb {
    /// Creates an account for each replica whose acknowledgement is required, under its own name, and for no
    /// others.
    pub(super) async fn know_confirmers(&self, asked: &[String]) -> io::Result<()> {
        let known = format!("SELECT User AS name FROM mysql.user WHERE User LIKE '{CONFIRMS}%'");
        let known = names(&self.here, &known).await?;
        let password = quoted(&self.site.password());

        let gone = known.iter().filter(|name| !asked.contains(name));
        let mut changes: Vec<String> = gone.map(|name| format!("DROP USER {}@'%'", quoted(name))).collect();
        for name in asked.iter().filter(|name| !known.contains(*name)) {
            let name = quoted(name);
            changes.push(format!("CREATE USER {name}@'%' IDENTIFIED BY {password}"));
            changes.push(format!("GRANT REPLICATION SLAVE ON *.* TO {name}@'%'"));
        }

        self.here.ask(&changes).await.map(drop)
    }
}
