//! Gives an empty logical database another sort order.
//!
//! PostgreSQL fixes a database's locale at its creation. So a new database is created, and takes the old one's name in a transaction
//! that also proves the old one to be empty. An interruption leaves at most a spare database, which nobody has used.

use std::io;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use scp_model::{Name, database::locale::CODE_POINTS};

use super::{OWNERS, Postgres, column};

const NEW: &str = "scp_replacement";
const OLD: &str = "scp_replaced";
/// The exchange fails if a client connects just after the sessions were ended.
const EXCHANGE_ATTEMPTS: usize = 3;

/// A condition on a row of `pg_database`: no tenant has an object, a privilege or a setting in it. What the platform has
/// installed belongs to the bootstrap superuser, for whom PostgreSQL records no dependency. The privileges on built-in functions
/// are the platform's too.
const IS_EMPTY: &str = "NOT EXISTS (SELECT FROM pg_shdepend WHERE dbid = pg_database.oid
        AND NOT (classid = 'pg_proc'::regclass AND objid < 16384))
    AND NOT EXISTS (SELECT FROM pg_db_role_setting WHERE setdatabase = pg_database.oid)";
/// The ICU locale of a row of `pg_database`. PostgreSQL 17 has renamed the column.
const ICU_LOCALE: &str =
    "coalesce(to_jsonb(pg_database) ->> 'datlocale', to_jsonb(pg_database) ->> 'daticulocale')";

impl Postgres {
    pub(super) async fn drop_spare_databases(&self) -> io::Result<()> {
        let spare = format!("SELECT datname FROM pg_database WHERE datname IN ('{NEW}', '{OLD}')");
        for name in self.query(&spare).await?.concat() {
            self.query(&format!("DROP DATABASE {name} WITH (FORCE)")).await?;
        }
        Ok(())
    }

    pub(super) async fn settle_sort_order(&self, database: &Name, order: &str) -> io::Result<()> {
        let is_due = format!(
            "SELECT 1 FROM pg_database WHERE datname = {} AND {IS_EMPTY}
                AND lower(coalesce({ICU_LOCALE}, '{CODE_POINTS}')) <> lower({})",
            escape_literal(database.as_str()),
            escape_literal(order)
        );
        if self.query(&is_due).await?.is_empty() {
            return Ok(());
        }

        // The database works with its present order, and the import reports that it has kept it.
        if let Err(error) = self.recreate(database, order).await {
            tracing::warn!(database = %self.site.database, %error, "a logical database keeps its sort order");
        }
        self.drop_spare_databases().await
    }

    async fn recreate(&self, database: &Name, order: &str) -> io::Result<()> {
        let provider = match order {
            CODE_POINTS => "libc".to_owned(),
            locale => format!("icu ICU_LOCALE {}", escape_literal(locale)),
        };
        let client = self.connect("postgres").await?;
        column(
            &client,
            &format!("CREATE DATABASE {NEW} OWNER {OWNERS} TEMPLATE template0 LOCALE_PROVIDER {provider}"),
        )
        .await?;
        column(&client, &format!("REVOKE ALL ON DATABASE {NEW} FROM PUBLIC")).await?;

        let literal = escape_literal(database.as_str());
        let name = escape_identifier(database.as_str());
        // The first renaming waits for the sessions to end, and keeps new ones out.
        let exchange = format!(
            "DO $$BEGIN
                PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = {literal};
                ALTER DATABASE {name} RENAME TO {OLD};
                IF NOT EXISTS (SELECT FROM pg_database WHERE datname = '{OLD}' AND {IS_EMPTY}) THEN
                    RAISE 'the database is not empty';
                END IF;
                ALTER DATABASE {NEW} RENAME TO {name};
                EXECUTE (SELECT format('COMMENT ON DATABASE %I IS %L', {literal}, shobj_description(oid, 'pg_database'))
                    FROM pg_database WHERE datname = '{OLD}');
            END$$"
        );
        for _ in 1..EXCHANGE_ATTEMPTS {
            if column(&client, &exchange).await.is_ok() {
                return Ok(());
            }
        }
        column(&client, &exchange).await.map(drop)
    }
}
