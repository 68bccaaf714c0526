//! Runs the tenant's scheduled events on the primary, and only there.
//!
//! A replica stores every event as `SLAVESIDE_DISABLED`, whether it is enabled or not. So the primary lists the enabled ones in a
//! replicated table, and a replica enables exactly those when it is promoted.
//!
//! Databases of release 0.2 never ran their events, and an upgrade does not start them.

use std::io;

use scp_host::lock;
use scp_model::database::events;
use tokio::task::JoinHandle;

use super::{
    MariaDb,
    client::{Line, column, quoted, quoted_name},
    config::Defaults,
};

const ENABLED: &str = "mysql.scp_enabled_events";
/// SQL expression for the key of a row of `mysql.event`.
const KEY: &str = "UNHEX(SHA1(CONCAT(HEX(db), '.', HEX(name))))";
/// Columns that `ALTER EVENT` overwrites with the values of its own session.
const PRESERVED: [&str; 4] = ["sql_mode", "character_set_client", "collation_connection", "db_collation"];

pub(super) fn create_table() -> String {
    format!("CREATE TABLE {ENABLED} (id BINARY(20) PRIMARY KEY) ENGINE = InnoDB;\n")
}

/// Statements that enable an event, and leave the rest of it as it is.
fn statements_to_enable(event: &Line) -> [String; 2] {
    let db = column(event, "db");
    let name = column(event, "name");
    let (user, address) = column(event, "definer").rsplit_once('@').unwrap_or_default();
    let preserved = PRESERVED.map(|name| format!("{name} = {}", quoted(column(event, name)))).join(", ");
    [
        format!(
            "ALTER DEFINER = {}@{} EVENT {}.{} ENABLE",
            quoted(user),
            quoted(address),
            quoted_name(db),
            quoted_name(name)
        ),
        format!("UPDATE mysql.event SET {preserved} WHERE db = {} AND name = {}", quoted(db), quoted(name)),
    ]
}

impl MariaDb {
    /// Resumes scheduled events, as part of a promotion.
    pub(super) async fn resume_events(&self) -> io::Result<()> {
        if Defaults::of(&self.site) == Defaults::Legacy {
            return Ok(());
        }

        let paused = format!(
            "SELECT db, name, definer, {} FROM mysql.event
             WHERE status = 'SLAVESIDE_DISABLED' AND {KEY} IN (SELECT id FROM {ENABLED})",
            PRESERVED.join(", ")
        );

        for event in self.here.ask(&[paused]).await? {
            // One broken event must not hold up a failover.
            if let Err(error) = self.here.ask(&statements_to_enable(&event)).await {
                tracing::error!(database = %self.site.database, %error, "an event stays disabled on the new primary");
            }
        }

        Ok(())
    }

    /// Keeps the event scheduler as the owner has set it and the list of events current, and returns whether both hold. Both
    /// pause while commits wait for a replica, because each run of an event would add another waiting thread.
    pub(super) async fn run_events(&self) -> io::Result<bool> {
        if Defaults::of(&self.site) == Defaults::Legacy {
            return Ok(true);
        }

        let enabled = format!("SELECT {KEY} AS id FROM mysql.event WHERE status = 'ENABLED'");
        let query = format!(
            "SELECT @@event_scheduler AS scheduler,
                EXISTS ({enabled} EXCEPT SELECT id FROM {ENABLED}) OR
                EXISTS (SELECT id FROM {ENABLED} EXCEPT {enabled}) AS differs"
        );

        let status = self.here.one(&query).await?;
        let is_stalled = self.has_waiting_commits();
        let is_enabled = events::are_enabled(&self.site.settings.borrow());
        let wanted = if is_enabled && !is_stalled { "ON" } else { "OFF" };
        if column(&status, "scheduler") != wanted {
            self.run(&[&format!("SET GLOBAL event_scheduler = {wanted}")]).await?;
        }

        let mut listing = lock(&self.event_listing);
        let is_idle = listing.as_ref().is_none_or(JoinHandle::is_finished);
        if column(&status, "differs") == "1" && is_idle && !is_stalled {
            let client = self.here.replicated();
            let database = self.site.database;
            let update = [
                format!("DELETE FROM {ENABLED} WHERE id NOT IN ({enabled})"),
                format!("INSERT IGNORE INTO {ENABLED} {enabled}"),
            ];
            *listing = Some(tokio::spawn(async move {
                if let Err(error) = client.ask(&update).await {
                    tracing::warn!(%database, %error, "the list of enabled events is not updated yet");
                }
            }));
        }

        Ok(!is_stalled && column(&status, "differs") == "0")
    }
}
