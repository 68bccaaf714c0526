//! The logical databases that owners create with `CREATE DATABASE`.

use std::io;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use scp_model::Name;

use super::{OWNERS, Postgres, routines};
use crate::engine::Schemas;

/// Role 10 is the platform's. A connection limit of -2 marks a database whose removal was interrupted.
const OF_OWNERS: &str =
    "SELECT datname, oid FROM pg_database WHERE datdba <> 10 AND datallowconn AND datconnlimit <> -2";

impl Postgres {
    /// Lets the owners create databases. Those get the platform's routines from the template, so that their first migration can
    /// install an extension.
    pub(super) async fn allow_new_schemas(&self) -> io::Result<()> {
        routines::install(&self.connect("template1").await?).await?;

        let is_allowed = format!("SELECT 1 FROM pg_roles WHERE rolname = '{OWNERS}' AND rolcreatedb");
        if self.query(&is_allowed).await?.is_empty() {
            self.query(&format!("ALTER ROLE {OWNERS} CREATEDB")).await?;
        }
        Ok(())
    }

    pub(super) async fn list_schemas(&self) -> io::Result<Schemas> {
        let rows = self.query(OF_OWNERS).await?.into_iter();
        Ok(rows.filter_map(|row| <[String; 2]>::try_from(row).ok()).map(|[name, id]| (name, id)).collect())
    }

    /// Closes a new database to those who are not its owners, as PostgreSQL opens it to everybody.
    pub(super) async fn prepare_created(&self, schema: &Name) -> io::Result<()> {
        let literal = escape_literal(schema.as_str());
        let is_open = format!("SELECT 1 WHERE has_database_privilege('public', {literal}, 'CONNECT')");
        if !self.query(&is_open).await?.is_empty() {
            let name = escape_identifier(schema.as_str());
            self.query(&format!("REVOKE ALL ON DATABASE {name} FROM PUBLIC")).await?;
            self.query(&format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                 WHERE datname = {literal} AND NOT has_database_privilege(usesysid, datid, 'CONNECT')"
            ))
            .await?;
        }

        self.settle_routines(schema).await
    }
}
