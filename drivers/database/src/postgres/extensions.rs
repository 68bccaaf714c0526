//! Installs the extensions of a database that are on the allow list.

use std::{io, path::Path};

use postgres_protocol::escape::escape_identifier;
use scp_model::{Name, database::extensions, op::EnsureMember};
use tokio_postgres::Client;

use super::{Postgres, column, script_guard};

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
                let Err(error) = install(&client, &self.extensions_dir(), extension.as_str()).await else {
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
async fn install(client: &Client, scripts: &Path, extension: &str) -> io::Result<()> {
    let begin = "BEGIN ISOLATION LEVEL READ COMMITTED; SELECT pg_catalog.current_schema()";
    let schema = column(client, begin).await?.pop().unwrap_or_else(|| "public".into());
    column(client, "SET LOCAL search_path = pg_catalog, pg_temp").await?;

    let refused = |error| io::Error::other(format!("extension {extension} is not installed: {error}"));
    script_guard::protect(client, scripts, extension, &schema).await.map_err(refused)?;

    let [name, schema] = [extension, &schema].map(escape_identifier);
    let create = format!("CREATE EXTENSION IF NOT EXISTS {name} SCHEMA {schema} CASCADE; COMMIT");

    let failed = |error| {
        io::Error::other(format!(
            "{error}. Install its package on each of its servers, or for PostGIS have the city build the engine: scpctl app runtime update"
        ))
    };
    column(client, &create).await.map(drop).map_err(failed)
}
