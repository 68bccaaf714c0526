//! Handles sessions of a MariaDB primary that are stuck waiting for a replica's acknowledgement (ACK).
//!
//! A replica sends an ACK when a transaction arrives; if the connection breaks in between, that ACK is never sent. An ACK covers
//! all earlier transactions, so this module writes a new transaction. That may be too late: MariaDB writes only one more group
//! of transactions while a group waits.

use std::{io, time::Duration};

use scp_host::lock;
use scp_model::database::Position;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{
    CONFIRMS, MariaDb, PULSE, WAITS_FOR_REPLICA,
    client::{Line, column, quoted},
};
use crate::engine::{ADMIN, LOOK_EVERY};

/// A replica that is following acknowledges within this time.
const WORD_WITHIN_MS: u32 = 200;
/// If sessions wait for this long while nothing is written, they count as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of outstanding pulses (dummy writes that prompt a replica to acknowledge). Each blocks a
/// session until it is acknowledged, and MariaDB never writes more than two of them to the binlog meanwhile.
const PULSES_MAX: u32 = 2;

/// A log position, and since when it has not changed.
#[derive(Clone, Copy)]
struct Standstill {
    since: Instant,
    position: Position,
}

impl Standstill {
    /// Continues the `earlier` standstill if it is at this position, and otherwise begins a new one.
    fn at(position: Position, earlier: Option<Self>) -> Self {
        match earlier {
            Some(earlier) if earlier.position == position => earlier,
            Some(_) | None => Self { since: Instant::now(), position },
        }
    }
}

#[derive(Default)]
pub(super) struct Waits {
    /// The latest write that was issued to make a replica acknowledge.
    pulse: Option<JoinHandle<()>>,
    /// Since when sessions have been waiting although nothing is written, and the primary's position.
    written: Option<Standstill>,
    /// Since when a replica has been reporting the same log position, and that position.
    received: Option<Standstill>,
}

impl MariaDb {
    pub(super) fn forget_waits(&self) {
        let mut waits = lock(&self.waits);
        waits.written = None;
        waits.received = None;
    }

    /// Prompts a replica to acknowledge, if sessions are waiting for that. Returns the primary's position if
    /// any are.
    pub(super) async fn look_at_waits(&self) -> io::Result<Option<Position>> {
        let late_ms = u128::from(WORD_WITHIN_MS) + self.slack().as_millis();
        let waiting = format!(
            "SELECT COUNT(IF(State LIKE '{WAITS_FOR_REPLICA}%' AND TIME_MS > {late_ms}, 1, NULL)) AS waiting,
                COUNT(IF(User = '{ADMIN}' AND Info LIKE 'REPLACE INTO {PULSE} VALUES (FLOOR%', 1, NULL)) < {PULSES_MAX} AS may_pulse
             FROM information_schema.PROCESSLIST"
        );

        let sessions = self.here.one(&waiting).await?;
        let is_waiting = column(&sessions, "waiting") != "0";
        let (_, written) = self.applied().await?;
        let mut waits = lock(&self.waits);
        if !is_waiting {
            waits.written = None;
            return Ok(None);
        }

        if column(&sessions, "may_pulse") == "1" && waits.pulse.as_ref().is_none_or(JoinHandle::is_finished) {
            let client = self.here.replicated();
            waits.pulse = Some(tokio::spawn(async move {
                // Use a different row each time, because a write to the previous one may still be waiting.
                let _ =
                    client.ask(&[format!("REPLACE INTO {PULSE} VALUES (FLOOR(RAND() * 100), NOW(3))")]).await;
            }));
        }

        waits.written = Some(Standstill::at(written, waits.written));
        Ok(Some(written))
    }

    /// Whether commits have been waiting for a while, as of the last poll.
    pub(super) fn has_waiting_commits(&self) -> bool {
        let waits = lock(&self.waits);
        waits.written.is_some_and(|written| written.since.elapsed() > STUCK_AFTER)
    }

    /// Disconnects clients that still wait for the acknowledgement of transactions that a replica already
    /// has. Their commits are durable, although the clients never learn that.
    pub(super) async fn release(
        &self,
        written: Option<Position>,
        asked: &[String],
        followers: &[Line],
    ) -> io::Result<()> {
        let Some(written) = written else { return Ok(()) };
        let has_all = |line: &Line| {
            asked.contains(&format!("{CONFIRMS}{}", column(line, "node")))
                && column(line, "position").parse().is_ok_and(|position: u64| position >= written.offset)
        };

        if !followers.iter().any(has_all) {
            return Ok(());
        }

        let received = {
            let mut waits = lock(&self.waits);
            let received = Standstill::at(written, waits.received);
            waits.received = Some(received);
            received
        };

        // Give the replica some more time, because it reports a transaction before its final sync, and
        // acknowledges it only afterwards.
        if received.since.elapsed() <= STUCK_AFTER + self.slack() {
            return Ok(());
        }

        tracing::warn!(database = %self.site.database, "clients that wait for a replica are cut off: it has everything");
        self.end_sessions(&format!("State LIKE '{WAITS_FOR_REPLICA}%'")).await
    }

    /// Breaks deadlocks in which sessions that wait for a replica keep any replica from joining.
    ///
    /// A physical copy waits for commits, and those wait for a replica, which may be the member being copied.
    /// An account change that outlives [`Self::hurry`] is worse: it locks the grant tables, which
    /// `mariabackup` and the next change need first. Killing a wait makes the engine report success, which
    /// [`ack_guard`](super::ack_guard) hides from clients. With a replica connected, the tenant's commits are
    /// only slow.
    pub(super) async fn end_obstacles(&self) -> io::Result<()> {
        let exists =
            |which: &str| format!("EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE {which})");
        let copy_waits = exists("State = 'Waiting for backup lock'");
        let change_is_stuck =
            exists(&format!("User = '{ADMIN}' AND Info RLIKE '^(CREATE|ALTER|GRANT) ' AND TIME_MS > 3000"));
        let has_replica = exists(r"Command = 'Binlog Dump' AND User LIKE 'scp\_confirms\_%'");
        self.end_sessions(&format!(
            "State LIKE '{WAITS_FOR_REPLICA}%' AND TIME_MS > 1000 AND
             (User = '{ADMIN}' AND {change_is_stuck} OR NOT {has_replica} AND ({copy_waits} OR {change_is_stuck}))"
        ))
        .await
    }

    /// Periodically ends the platform's own statements that wait too long for a replica, because they would
    /// block switching to another replica.
    pub(super) async fn hurry(&self) {
        let late_ms = (STUCK_AFTER + self.slack()).as_millis();
        let own = format!("User = '{ADMIN}' AND State LIKE '{WAITS_FOR_REPLICA}%' AND TIME_MS > {late_ms}");
        loop {
            sleep(LOOK_EVERY * 50).await;
            if let Err(error) = self.end_sessions(&own).await {
                tracing::debug!(database = %self.site.database, %error, "nobody knows whether something waits");
            }
        }
    }

    /// Disconnects the replicas whose acknowledgement is no longer required.
    pub(super) async fn dismiss(&self, asked: &[String]) -> io::Result<()> {
        let asked: String = asked.iter().map(|name| format!(", {}", quoted(name))).collect();
        self.end_sessions(&format!("User LIKE '{CONFIRMS}%' AND User NOT IN (''{asked})")).await
    }

    pub(super) async fn end_sessions(&self, which: &str) -> io::Result<()> {
        let query = format!("SELECT ID AS id FROM information_schema.PROCESSLIST WHERE {which}");
        for line in self.here.ask(&[query]).await? {
            // The session may have ended by itself.
            let _ = self.run(&[&format!("KILL {}", column(&line, "id"))]).await;
        }
        Ok(())
    }
}
