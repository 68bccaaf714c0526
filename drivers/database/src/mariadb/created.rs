//! The logical databases that owners create with `CREATE DATABASE`. The proxy gets the creator its grant, and this module the others'.

use std::{collections::BTreeSet, io};

use scp_model::{Name, op::EnsureMember};

use super::{
    client::{Client, quoted, quoted_name},
    readers,
    users::{names, pattern},
};
use crate::engine::Schemas;

/// The engine also lists foreign directories of its data, with a name that starts with `#`.
const OF_OWNERS: &str = "SELECT SCHEMA_NAME AS name FROM information_schema.SCHEMATA
    WHERE SCHEMA_NAME NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys') AND LEFT(SCHEMA_NAME, 1) <> '#'";

pub(super) async fn list(client: &Client) -> io::Result<Schemas> {
    // Grants outlast a database, so one that is created again needs nothing, and has no id.
    Ok(names(client, OF_OWNERS).await?.into_iter().map(|name| (name, String::new())).collect())
}

/// Gives all owners and readers their privileges in a logical database.
pub(super) async fn prepare(client: &Client, schema: &Name, order: &EnsureMember) -> io::Result<()> {
    let grantees = |database: &str| {
        format!("SELECT User AS name FROM mysql.db WHERE HEX(Db) = HEX({})", quoted(database))
    };
    let escaped = pattern(schema.as_str());
    // Only owners may call all of the platform's procedures.
    let owners = names(client, &grantees("mysql")).await?;
    let granted = names(client, &grantees(&escaped)).await?;

    let mut changes = readers::shared_grants(client, order, &BTreeSet::from([schema.clone()])).await?;
    for user in order.users.keys().filter(|user| !order.read_only_users.contains(*user)) {
        if owners.contains(user.as_str()) && !granted.contains(user.as_str()) {
            changes.push(format!(
                "GRANT ALL ON {}.* TO {}@'%'",
                quoted_name(&escaped),
                quoted(user.as_str())
            ));
        }
    }

    if !changes.is_empty() {
        client.replicated().ask(&changes).await?;
    }
    Ok(())
}
