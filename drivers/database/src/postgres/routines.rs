//! Installs the platform's routines in each logical database, and inspects its tables.
//!
//! The routines are members of the built-in extension `plpgsql`, so `pg_dump` and `pg_upgrade` leave them out. After a major
//! upgrade they are installed again.

use std::io;

use scp_host::lock;
use scp_model::{Name, database::extensions};
use tokio_postgres::Client;

use super::{Postgres, column, readers};

/// Overrides the defaults that a tenant can set for its database.
const OWN_SESSION: &str = "SET ROLE NONE; SET search_path = pg_catalog, pg_temp; SET default_transaction_read_only = off; SET lock_timeout = '1s'";
const IS_INSTALLED: &str = "SELECT 1 FROM pg_event_trigger WHERE evtname = 'scp_keep_tables_logged'";
const HAS_EXTENSION_ROUTINES: &str =
    "SELECT 1 FROM pg_event_trigger WHERE evtname = 'scp_install_extensions'";
/// The restricted roles that can connect to the database, if it has row security.
const SECURED_ROLES: &str = "
    SELECT rolname FROM pg_roles JOIN pg_auth_members ON member = pg_roles.oid AND roleid = 'scp_restricted'::regrole
    WHERE rolname !~ '^scp(_|$)' AND has_database_privilege(pg_roles.oid, current_database(), 'CONNECT')
        AND EXISTS (SELECT FROM pg_class WHERE relrowsecurity)
    ORDER BY rolname";
/// The roles are examples in a message, and each report of the member repeats them.
const REPORTED_ROLES_MAX: usize = 10;

/// Installs the routines that the logical database of `client` lacks. The session keeps the settings of [`OWN_SESSION`].
pub(super) async fn install(client: &Client) -> io::Result<()> {
    column(client, OWN_SESSION).await?;
    if column(client, IS_INSTALLED).await?.is_empty() {
        column(client, include_str!("routines.sql")).await?;
    }

    if column(client, HAS_EXTENSION_ROUTINES).await?.is_empty() {
        let untrusted: Vec<&str> = extensions::untrusted().collect();
        column(client, &include_str!("extensions.sql").replace("@untrusted", &untrusted.join(" "))).await?;
    }
    Ok(())
}

impl Postgres {
    pub(super) async fn settle_routines(&self, database: &Name) -> io::Result<()> {
        let client = self.connect(database.as_str()).await?;
        install(&client).await?;

        readers::confine(&client, database).await?;
        self.note_row_security(database, &client).await?;
        self.convert_unlogged_tables(database, client).await
    }

    async fn note_row_security(&self, database: &Name, client: &Client) -> io::Result<()> {
        let roles = column(client, SECURED_ROLES).await?;

        let mut secured = lock(&self.row_security);
        secured.remove(database);
        if !roles.is_empty() {
            let users = roles.into_iter().filter_map(|role| Name::new(role).ok());
            secured.insert(database.clone(), users.take(REPORTED_ROLES_MAX).collect());
        }
        Ok(())
    }
}
