//! Installs the extensions of a database that are on the allow list.
//!
//! An untrusted extension's script runs as the superuser, with the extension's schema on its search path, and tenants own that schema.
//! A function, operator or type there could be a better match for a name in the script than the intended one. So the installation is
//! refused while such an object exists, and none can be created, renamed or moved between that check and the end of the transaction.
//! A script with dynamic SQL can compose any name, so it tolerates only tables whose types cannot run a tenant's code.
//!
//! That guard is in `extensions.sql`, because it also runs within an owner's own `CREATE EXTENSION`.

use std::io;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use scp_model::{Name, database::extensions, op::EnsureMember};
use tokio_postgres::Client;

use super::{Postgres, column};

impl Postgres {
    /// Installs the missing extensions in one database. One that fails does not hold up the others.
    pub(super) async fn settle_extensions(&self, database: &Name, order: &EnsureMember) -> io::Result<()> {
        if order.extensions.is_empty() {
            return Ok(());
        }

        let client = self.connect(database.as_str()).await?;
        let installed = column(&client, "SELECT extname FROM pg_catalog.pg_extension").await?;
        let mut outcome = Ok(());
        for extension in order
            .extensions
            .iter()
            .filter(|extension| !installed.iter().any(|name| name == extension.as_str()))
        {
            let problem = if extensions::is_allowed(extension, &order.allowed_extensions) {
                let Err(error) = install(&client, extension.as_str()).await else {
                    continue;
                };
                column(&client, "ROLLBACK").await?;
                error.to_string()
            } else {
                extensions::refusal(extension)
            };

            let remove = format!("scpctl db extension {} {extension} --remove", order.name());
            outcome = outcome.and(Err(io::Error::other(format!("{problem}, or do without: {remove}"))));
        }

        outcome
    }
}

/// Installs an extension in the database's default schema. After an error the transaction is still open.
async fn install(client: &Client, extension: &str) -> io::Result<()> {
    let begin = "BEGIN ISOLATION LEVEL READ COMMITTED; SELECT pg_catalog.current_schema()";
    let schema = column(client, begin).await?.pop().unwrap_or_else(|| "public".into());
    column(client, "SET LOCAL search_path = pg_catalog, pg_temp").await?;

    let refused = |error| io::Error::other(format!("extension {extension} is not installed: {error}"));
    let guard =
        format!("SELECT scp_guard_extension({}, {})", escape_literal(extension), escape_literal(&schema));
    column(client, &guard).await.map_err(refused)?;

    let [name, schema] = [extension, &schema].map(escape_identifier);
    let create = format!("CREATE EXTENSION IF NOT EXISTS {name} SCHEMA {schema} CASCADE; COMMIT");

    let failed = |error| {
        io::Error::other(format!(
            "{error}. Install its package on each of its servers, or for PostGIS have the city build the engine: scpctl app runtime update"
        ))
    };
    column(client, &create).await.map(drop).map_err(failed)
}
