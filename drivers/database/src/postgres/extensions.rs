//! Extensions are installed as the superuser, and some give every user access to the engine's files or to other databases. So
//! only those on an allow list are installed.

use std::{fs, io};

use postgres_protocol::escape::escape_identifier;
use scp_model::{Name, op::EnsureMember};

use super::{Postgres, column, failed};

/// Further names, one on each line. It belongs to a server, as the extensions' packages do.
const ADDED_BY_ADMINISTRATOR: &str = "/etc/scp/database-extensions";

/// Those that PostgreSQL marks as trusted, and common ones that only add types, functions and indexes.
const ALLOWED: &str = "
    bloom btree_gin btree_gist citext cube dict_int earthdistance fuzzystrmatch hstore intarray isn lo ltree
    pg_stat_statements pg_trgm pgcrypto plpgsql postgis postgis_raster postgis_topology seg tablefunc tcn tsm_system_rows
    tsm_system_time unaccent uuid-ossp vector";

fn is_allowed(extension: &Name) -> bool {
    let added = fs::read_to_string(ADDED_BY_ADMINISTRATOR).unwrap_or_default();
    ALLOWED.split_whitespace().chain(added.lines().map(str::trim)).any(|name| name == extension.as_str())
}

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
            let problem = if is_allowed(extension) {
                let create = format!(
                    "CREATE EXTENSION IF NOT EXISTS {} CASCADE",
                    escape_identifier(extension.as_str())
                );
                let Err(error) = client.batch_execute(&create).await else { continue };
                format!("{}. Install its package on each of its servers", failed(&error))
            } else {
                format!(
                    "extension {extension} is not on the allow list. An administrator can add its name to \
                     {ADDED_BY_ADMINISTRATOR} on each of its servers"
                )
            };
            let remove = format!("scpctl db extension {} {extension} --remove", order.name());
            outcome = outcome.and(Err(io::Error::other(format!("{problem}, or do without: {remove}"))));
        }
        outcome
    }
}
