//! Read-only users. They have no privileges of their own, and [`READER`] as their default role.
//!
//! Views, triggers, routines and events run as the account that defined them. So those of a user who becomes read-only pass to
//! [`HEIR`], an account with the owners' privileges and without a login.

use std::{collections::BTreeSet, io};

use scp_model::{Name, op::EnsureMember};

use super::{
    client::{Client, Line, column, quoted, quoted_name},
    users::{RESTRICTED, members, names, pattern},
};

const READER: &str = "scp_reader";
const HEIR: &str = "scp_heir";
const NO_LOGIN: &str = "IDENTIFIED VIA mysql_native_password USING 'invalid'";
/// Lists the objects that `@definer` has defined. A trigger that is replaced becomes the last of its table, so all of them are listed.
const DEFINED: &str = "
    SELECT 'VIEW' AS kind, TABLE_SCHEMA AS db, TABLE_NAME AS name, DEFINER AS definer, 0 AS turn
        FROM information_schema.VIEWS WHERE BINARY DEFINER = @definer
    UNION ALL SELECT ROUTINE_TYPE, ROUTINE_SCHEMA, ROUTINE_NAME, DEFINER, -1
        FROM information_schema.ROUTINES WHERE BINARY DEFINER = @definer
    UNION ALL SELECT 'TRIGGER', TRIGGER_SCHEMA, TRIGGER_NAME, DEFINER, ACTION_ORDER FROM information_schema.TRIGGERS
        WHERE (TRIGGER_SCHEMA, EVENT_OBJECT_TABLE) IN (
            SELECT TRIGGER_SCHEMA, EVENT_OBJECT_TABLE FROM information_schema.TRIGGERS WHERE BINARY DEFINER = @definer)
    ORDER BY turn, kind";

/// Gives the users the requested access. `restricted` are the accounts that a dump has restricted, which stay so.
pub(super) async fn settle(
    client: &Client,
    order: &EnsureMember,
    restricted: &BTreeSet<String>,
) -> io::Result<()> {
    let readers = members(client, READER).await?;
    let mut changes = shared_grants(client, order, &order.schemas).await?;

    for user in order.read_only_users.iter().filter(|user| !readers.contains(user.as_str())) {
        let name = quoted(user.as_str());
        changes.push(format!("CREATE USER IF NOT EXISTS {name}@'%' {NO_LOGIN}"));
        changes.extend(handover(client, user.as_str()).await?);
        changes.push(format!("REVOKE ALL PRIVILEGES, GRANT OPTION FROM {name}@'%'"));
        if restricted.contains(user.as_str()) {
            changes.push(format!("GRANT {RESTRICTED} TO {name}@'%'"));
        }

        // A session keeps the privileges that it had in its database.
        changes.push(format!("KILL USER {name}"));
        changes.push(format!("GRANT {READER} TO {name}@'%'"));
    }

    // A user can change its own default role.
    let has_default = format!(
        "SELECT User AS name FROM mysql.global_priv WHERE JSON_VALUE(Priv, '$.default_role') = '{READER}'"
    );
    let has_default = names(client, &has_default).await?;
    for user in order.read_only_users.iter().filter(|user| !has_default.contains(user.as_str())) {
        changes.push(format!("SET DEFAULT ROLE {READER} FOR {}@'%'", quoted(user.as_str())));
    }

    let is_wanted = |name: &str| order.read_only_users.iter().any(|user| user.as_str() == name);
    for name in readers.iter().filter(|name| !is_wanted(name)).map(|name| quoted(name)) {
        changes.push(format!("SET DEFAULT ROLE NONE FOR {name}@'%'"));
        changes.push(format!("REVOKE {READER} FROM {name}@'%'"));
    }

    if !changes.is_empty() {
        client.replicated().ask(&changes).await?;
    }
    Ok(())
}

/// Ends the readers' sessions on a replica that is promoted. They may be from a time when their users could write.
pub(super) async fn end_sessions(client: &Client) -> io::Result<()> {
    let readers = members(client, READER).await?;
    let kills: Vec<String> = readers.iter().map(|name| format!("KILL USER {}", quoted(name))).collect();
    client.ask(&kills).await.map(drop)
}

/// The statements that give the role and the heir their privileges in new logical databases.
pub(super) async fn shared_grants(
    client: &Client,
    order: &EnsureMember,
    schemas: &BTreeSet<Name>,
) -> io::Result<Vec<String>> {
    let granted = names(client, &format!("SELECT Db AS name FROM mysql.db WHERE User = '{READER}'")).await?;
    let mut statements = Vec::new();
    if granted.is_empty() {
        if order.read_only_users.is_empty() {
            return Ok(statements);
        }
        statements.extend([
            format!("CREATE USER IF NOT EXISTS {HEIR}@'%' {NO_LOGIN}"),
            format!("CREATE ROLE IF NOT EXISTS {READER}"),
            // A dump needs these two.
            format!("GRANT SELECT ON mysql.proc TO {READER}"),
            format!("GRANT EXECUTE ON PROCEDURE mysql.scp_show_grants TO {READER}"),
        ]);
    }

    let schemas = schemas.iter().map(|schema| pattern(schema.as_str()));
    for schema in schemas.filter(|schema| !granted.contains(schema)).map(|schema| quoted_name(&schema)) {
        statements.push(format!("GRANT ALL ON {schema}.* TO {HEIR}@'%'"));
        statements.push(format!("GRANT SELECT, SHOW VIEW ON {schema}.* TO {READER}"));
    }
    Ok(statements)
}

/// The statements that make the heir the definer of a user's objects.
async fn handover(client: &Client, user: &str) -> io::Result<Vec<String>> {
    let definer = format!("{user}@%");
    let literal = quoted(&definer);
    let mut statements =
        vec![format!("UPDATE mysql.event SET definer = '{HEIR}@%' WHERE definer = {literal}")];

    for object in client.ask(&[DEFINED.replace("@definer", &literal)]).await? {
        let schema = quoted_name(column(&object, "db"));
        let name = quoted_name(column(&object, "name"));
        let shown = client.one(&format!("SHOW CREATE {} {schema}.{name}", column(&object, "kind"))).await?;
        let new_definer = (column(&object, "definer") == definer).then(|| format!("`{HEIR}`@`%`"));
        let replacement = replacement(&shown, new_definer.as_deref())
            .ok_or_else(|| io::Error::other(format!("the definition of {schema}.{name} cannot be read")))?;

        // An object keeps the mode and the collation of the session that creates it.
        statements.push(format!("USE {schema}"));
        statements.push(format!(
            "SET @mode = @@sql_mode, @collation = @@collation_connection, sql_mode = {}, collation_connection = {}",
            quoted(column(&shown, "sql_mode")),
            quoted(column(&shown, "collation_connection"))
        ));
        statements.push(replacement);
        statements.push("SET sql_mode = @mode, collation_connection = @collation".into());
    }
    Ok(statements)
}

/// Turns the result of `SHOW CREATE` into a statement that replaces the object.
fn replacement(shown: &Line, new_definer: Option<&str>) -> Option<String> {
    let is_definition = |name: &str| name.starts_with("Create ") || name == "SQL Original Statement";
    let (_, definition) = shown.iter().find(|(name, _)| is_definition(name))?;
    let (options, rest) = definition.strip_prefix("CREATE ")?.split_once("DEFINER=")?;
    let (definer, body) = rest.split_once(' ')?;
    Some(format!("CREATE OR REPLACE {options}DEFINER={} {body}", new_definer.unwrap_or(definer)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_changes_only_the_definer() {
        let definition = "CREATE ALGORITHM=MERGE DEFINER=`ana`@`%` VIEW v AS select 'DEFINER=x y'";
        let shown = Line::from([("Create View".to_owned(), definition.to_owned())]);
        assert_eq!(
            replacement(&shown, Some("heir")).unwrap(),
            "CREATE OR REPLACE ALGORITHM=MERGE DEFINER=heir VIEW v AS select 'DEFINER=x y'"
        );
    }
}
