//! Converts PostgreSQL's data to a later major version with `pg_upgrade`, and does what that program leaves to its user.

use std::{fs, io, process::Stdio};

use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio_postgres::Client;

use super::{Postgres, column, programs, routines};
use crate::engine::{ADMIN, Engine, Mode};

/// Query for the indexes whose order or expressions depend on ICU or a libc locale. Both libraries change
/// with the version's Debian suite. The catalog cannot tell which collations have changed, because `initdb`
/// has just recorded their new versions.
const COLLATED_INDEXES: &str = "
    WITH own AS (SELECT datlocprovider = 'i' OR datcollate !~* '^(C|POSIX|C\\.UTF-?8)$' AS is_collated
                 FROM pg_database WHERE datname = current_database())
    SELECT indexrelid::regclass FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid, own
    WHERE relkind = 'i' AND relpersistence <> 't' AND indisvalid AND relnamespace <> 'pg_catalog'::regnamespace
        AND (is_collated AND (indexprs IS NOT NULL OR indpred IS NOT NULL)
            OR EXISTS (SELECT FROM pg_collation WHERE pg_collation.oid = ANY (indcollation::oid[]) AND CASE collprovider
                WHEN 'd' THEN is_collated
                WHEN 'c' THEN collcollate !~* '^(C|POSIX|C\\.UTF-?8)$'
                ELSE collprovider = 'i' END))";
const REFRESHES: &str = "
    SELECT format('ALTER COLLATION %s REFRESH VERSION', oid::regcollation) FROM pg_collation
    WHERE collprovider <> 'd' AND collversion <> pg_collation_actual_version(oid)
    UNION ALL SELECT format('ALTER DATABASE %I REFRESH COLLATION VERSION', datname) FROM pg_database
    WHERE datname = current_database() AND datcollversion <> pg_database_collation_actual_version(oid)";
/// Lists the outdated extensions in the order of their installation, so that each follows those that it
/// requires.
const OUTDATED_EXTENSIONS: &str = "
    SELECT extname FROM pg_extension JOIN pg_available_extensions ON name = extname
    WHERE extversion <> default_version ORDER BY pg_extension.oid";
/// Tables whose recreation evaluates a tenant's function or operator: in a generated column, in a partition key, or in a check
/// constraint of a table with a parent. `pg_upgrade` recreates tables as the superuser.
const EVALUATING_TABLES: &str = "
    WITH used AS (
        SELECT classid, objid FROM pg_depend
        LEFT JOIN pg_proc ON refclassid = 'pg_proc'::regclass AND pg_proc.oid = refobjid
        LEFT JOIN pg_operator ON refclassid = 'pg_operator'::regclass AND pg_operator.oid = refobjid
        JOIN pg_roles ON pg_roles.oid = coalesce(proowner, oprowner) AND NOT rolsuper)
    SELECT adrelid::regclass FROM used JOIN pg_attrdef ON classid = 'pg_attrdef'::regclass AND pg_attrdef.oid = objid
        JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum AND attgenerated <> ''
    UNION SELECT partrelid::regclass FROM used JOIN pg_partitioned_table ON classid = 'pg_class'::regclass AND partrelid = objid
    UNION SELECT conrelid::regclass FROM used JOIN pg_constraint ON classid = 'pg_constraint'::regclass AND pg_constraint.oid = objid
        JOIN pg_inherits ON inhrelid = conrelid
    LIMIT 5";
const OWN_PATH: &str = "SET search_path = pg_catalog, pg_temp; SET default_transaction_read_only = off";

impl Postgres {
    /// Starts the old PostgreSQL version, and fails if upgrading its data would make `pg_upgrade` run a
    /// tenant's code as the superuser.
    pub(super) async fn check_for_pg_upgrade(&self) -> io::Result<()> {
        self.start(Mode::Primary).await?;
        for name in self.query("SELECT datname FROM pg_database WHERE datallowconn").await?.concat() {
            let client = self.connect(&name).await?;
            column(&client, OWN_PATH).await?;

            let tables = column(&client, EVALUATING_TABLES).await?.join(", ");
            if !tables.is_empty() {
                return Err(io::Error::other(format!(
                    "in database {name}, a generated column, a partition key or an inherited check of {tables} uses a \
                     function of the database's users, which would run as the superuser. Remove that use for the upgrade, \
                     or import a dump into a new database"
                )));
            }
        }

        self.shut_down().await;
        Ok(())
    }

    /// Runs `pg_upgrade` in a sandbox that has the programs of both versions. The new files are hard links to
    /// the old ones, so it needs little space.
    pub(super) async fn run_pg_upgrade(&self, from: &str, locale: Option<&str>) -> io::Result<()> {
        self.initdb(locale).await?;

        // Allow many locks, because dumping and restoring the schema locks every table.
        let buffers_mib = self.site.resources.memory_mib / 4;
        let options = format!("-c shared_buffers={buffers_mib}MB -c max_locks_per_transaction=1024");
        // On failure, print the log files of `pg_upgrade`, because its output only names them.
        let script = format!(
            "cd /data/run && said=$({} --old-bindir={} --old-datadir=/data/pg --new-datadir=/data/new --username={ADMIN} \
                 --link --no-sync --old-options='{options}' --new-options='{options}' 2>&1) && exit
             {{ cat /data/new/pg_upgrade_output.d/*/*.txt; grep -hs -e ERROR: -e FATAL: /data/new/pg_upgrade_output.d/*/log/*
                echo \"$said\" | grep -v ' ok$' | tail -n +3; }} 2>/dev/null | tr -s '\\n ' ' ' | head -c 450 >&2; exit 1",
            self.program("pg_upgrade"),
            programs(from).display()
        );

        self.site.shell(&script, Stdio::null(), Stdio::null()).await?;
        fs::remove_dir_all(self.data())?;
        fs::rename(self.site.data.join("new"), self.data())
    }

    /// Updates extensions, rebuilds the indexes that depend on collations, and collects statistics.
    pub(super) async fn complete_pg_upgrade(&self) -> io::Result<()> {
        self.start(Mode::Primary).await?;
        for name in self.query("SELECT datname FROM pg_database WHERE datallowconn").await?.concat() {
            // The check of an extension's update is one of the routines, which `pg_upgrade` has left out.
            routines::install(&self.connect(&name).await?).await?;

            let client = self.connect(&name).await?;
            let completed = self.complete_database(&client).await;
            completed.map_err(|error| io::Error::other(format!("in database {name}: {error}")))?;
        }

        self.shut_down().await;
        Ok(())
    }

    async fn complete_database(&self, client: &Client) -> io::Result<()> {
        column(client, OWN_PATH).await?;
        for extension in column(client, OUTDATED_EXTENSIONS).await? {
            let updated = update_extension(client, &extension).await;
            updated.map_err(|error| {
                io::Error::other(format!("extension {extension} cannot be updated: {error}"))
            })?;
        }

        for index in column(client, COLLATED_INDEXES).await? {
            column(client, &format!("REINDEX INDEX {index}")).await?;
        }

        for statement in column(client, REFRESHES).await? {
            column(client, &statement).await?;
        }

        column(client, "ANALYZE").await.map(drop)
    }
}

async fn update_extension(client: &Client, extension: &str) -> io::Result<()> {
    let check = format!(
        "SELECT scp_check_extension(extname, nspname, 'update')
         FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace WHERE extname = {}",
        escape_literal(extension)
    );
    column(client, &check).await?;

    column(client, &format!("ALTER EXTENSION {} UPDATE", escape_identifier(extension))).await.map(drop)
}
