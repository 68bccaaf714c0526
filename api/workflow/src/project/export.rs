//! The part of a project's export that runs on the servers: a dump, read by a temporary database user.
//!
//! Each dump is an operation of its own. So the data rules of its database place the runner, the servers store one dump at a time,
//! and a failed dump does not undo the others.

use scp_client::v1::{Database, DatabaseChange, DatabaseUser};
use scp_formats::push::new_password;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    Host, Result,
    dump::{self, DatabaseLogin, DumpExport},
    job::Outcome,
    wait,
};

/// Writes one dump of a project's export, without a password. The result's `file` is for `GET /v1/files`.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectDump {
    /// The managed database's id or name.
    pub name: String,
    /// The logical database that is dumped.
    pub database: String,
    /// The start of the temporary user's name.
    pub user: String,
    /// The file to write if `scpctl` is the host. It then also removes the user, even after a failure.
    #[serde(skip)]
    pub path: String,
}

pub(crate) async fn run(request: &ProjectDump, host: &dyn Host) -> Result<Outcome> {
    // Make the database user's name unique with the operation's id. An operation from an interrupted export
    // may still be running, with its own database user.
    let suffix = host.attempt().map(|attempt| format!("-{:08x}", attempt.operation.as_u128() as u32));
    let name = format!("{}{}", request.user, suffix.unwrap_or_default());
    let client = host.client().await?;
    let user = DatabaseUser { name, password: new_password() };
    let change = DatabaseChange { user: Some(user.clone()), ..Default::default() };
    let database = client.change_resource::<Database>(&request.name, None, &change).await?;
    wait::ready_database(host, client, &database.id).await?;

    let from = DatabaseLogin::of(&database, &request.database, &user);
    let outcome = dump::export(&DumpExport { from, path: request.path.clone() }, host).await?;

    if host.attempt().is_some() {
        let change = DatabaseChange { without_user: Some(user.name), ..Default::default() };
        client.change_resource::<Database>(&database.id, None, &change).await?;
    }
    Ok(outcome)
}
