//! Converts MariaDB's data to a later major version with `mariadb-upgrade`, and verifies the result.
//!
//! `mariadb-upgrade` exits with 0 after a failed rebuild of a table, and does not read stored programs.

use std::{io, process::Stdio};

use super::{
    MariaDb, SOCKET,
    client::{Line, column, quoted, quoted_name},
};
use crate::engine::ADMIN;

const SYSTEM_SCHEMAS: &str = "('information_schema', 'mysql', 'performance_schema', 'sys')";
/// Maximum number of objects listed in an error message.
const NAMED_MAX: usize = 5;

fn qualified_name(object: &Line) -> String {
    format!("{}.{}", quoted_name(column(object, "db")), quoted_name(column(object, "name")))
}

impl MariaDb {
    /// Starts the new MariaDB version on the old data, and runs `mariadb-upgrade`. On success, the engine is stopped again.
    pub(super) async fn run_mariadb_upgrade(&self) -> io::Result<()> {
        self.here.lift_timeouts();
        self.launch(&[]).await?;

        // Filter the output: `mariadb-upgrade` lists every table that it checks, mixed with its errors and
        // the tables that it cannot repair.
        let upgrade = format!(
            "said=$(mariadb-upgrade --no-defaults --skip-ssl --socket={SOCKET} --user={ADMIN} --force --silent 2>&1) && exit
             echo \"$said\" | tr '\\n' ' ' | tail -c 450 >&2; exit 1"
        );

        self.site.shell(&upgrade, Stdio::null(), Stdio::null()).await?;
        self.verify_tables().await?;
        self.verify_stored_programs().await?;
        self.shut_down().await
    }

    /// Verifies the tables, because a system-versioned table that was not rebuilt shows none of its rows.
    async fn verify_tables(&self) -> io::Result<()> {
        let tables = format!(
            "SELECT TABLE_SCHEMA AS db, TABLE_NAME AS name FROM information_schema.TABLES
             WHERE TABLE_TYPE <> 'VIEW' AND TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS}"
        );

        for table in self.here.ask(&[tables]).await?.iter().map(qualified_name) {
            let report = self.here.ask(&[format!("CHECK TABLE {table} FOR UPGRADE")]).await?;
            let error = report.iter().find(|line| column(line, "Msg_type").eq_ignore_ascii_case("error"));
            if let Some(error) = error {
                return Err(io::Error::other(format!(
                    "table {table} was not converted. A rebuild needs room for a copy of the table: scpctl db resize {} \
                     --storage {}MiB --wait. MariaDB reports: {}",
                    self.site.database,
                    self.site.resources.disk_mib * 2,
                    column(error, "Msg_text")
                )));
            }
        }

        Ok(())
    }

    /// Verifies that the stored programs parse. A trigger that the new version cannot parse stops all writes
    /// to its table, and such a routine stops every dump.
    async fn verify_stored_programs(&self) -> io::Result<()> {
        let lists = [
            // Find the triggers that MariaDB cannot parse. For those, it shows the whole definition instead of just the body.
            "SELECT 'TRIGGER' AS kind, TRIGGER_SCHEMA AS db, TRIGGER_NAME AS name FROM information_schema.TRIGGERS
             WHERE ACTION_STATEMENT LIKE 'CREATE DEFINER=%'"
                .into(),
            format!("SELECT type AS kind, db, name FROM mysql.proc WHERE db NOT IN {SYSTEM_SCHEMAS}"),
            "SELECT 'EVENT' AS kind, db, name FROM mysql.event".into(),
        ];

        let mut programs = Vec::new();
        for list in lists {
            programs.extend(self.here.ask(&[list]).await?);
        }

        let mut broken = Vec::new();
        for program in programs {
            let kind = column(&program, "kind");
            let name = qualified_name(&program);
            let is_readable = match kind {
                "TRIGGER" => false,
                "EVENT" => self.parse_event(&program).await.is_ok(),
                _ => self.here.one(&format!("SHOW CREATE {kind} {name}")).await.is_ok(),
            };
            if !is_readable {
                broken.push(format!("{} {name}", kind.to_lowercase()));
            }
        }

        if broken.is_empty() {
            return Ok(());
        }

        broken.truncate(NAMED_MAX);
        Err(io::Error::other(format!(
            "the new version cannot read {}. The usual cause is a name that has become a reserved word, such as vector: \
             write it in backticks there",
            broken.join(", ")
        )))
    }

    /// Prepares an event's definition without executing it, in a separate session because of the event's SQL
    /// mode.
    async fn parse_event(&self, listed: &Line) -> io::Result<()> {
        let event = self.here.one(&format!("SHOW CREATE EVENT {}", qualified_name(listed))).await?;
        let definition = quoted(column(&event, "Create Event"));
        let mode = quoted(column(&event, "sql_mode"));
        let statements = [
            format!("SET @definition = {definition}"),
            format!("USE {}", quoted_name(column(listed, "db"))),
            format!("SET sql_mode = {mode}"),
            "PREPARE parsed FROM @definition".into(),
        ];
        self.here.separate().ask(&statements).await.map(drop)
    }
}
