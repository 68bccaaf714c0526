//! Installs the extensions of a database that are on the allow list.

use std::io;

use postgres_protocol::escape::escape_identifier;
use scp_model::{Name, database::extensions, op::EnsureMember};

use super::{Postgres, column, failed};

impl Postgres {
    /// Installs the missing extensions in one database. One that fails does not hold up the others.
    pub(super) async fn settle_extensions(&self, database: &Name, order: &EnsureMember) -> io::Result<()> {
        if order.extensions.is_empty() {
            return Ok(());
        }
        let client = self.connect(database.as_str()).await?;
        let installed = column(&client, "SELECT extname FROM pg_catalog.pg_extension").await?;
        let mut outcome = Ok(());
        for extension in
            order.extensions.iter().filter(|it| !installed.iter().any(|name| name == it.as_str()))
        {
            let problem = if extensions::is_allowed(extension, &order.allowed_extensions) {
                let create = format!(
                    "CREATE EXTENSION IF NOT EXISTS {} CASCADE",
                    escape_identifier(extension.as_str())
                );
                let Err(error) = client.batch_execute(&create).await else { continue };
                format!("{}. Install its package on each of its servers", failed(&error))
            } else {
                extensions::refusal(extension)
            };
            let remove = format!("scpctl db extension {} {extension} --remove", order.name());
            outcome = outcome.and(Err(io::Error::other(format!("{problem}, or do without: {remove}"))));
        }
        outcome
    }
}
