//! Starts replication on a MariaDB member, and stops it without losing transactions.

use std::{io, time::Duration};

use scp_host::lock;
use scp_model::database::Position;
use tokio::time::{Instant, sleep};

use super::{
    FOLLOWERS, MariaDb,
    client::{Line, column, quoted},
    config::APPLIER_THREADS,
    confirmer,
    identity::{Identity, last},
    keyless::ScanCheck,
};
use crate::engine::{ADMIN, LOOK_EVERY, UPSTREAM_PORT, vitals::ReplayProgress};

/// A replica applies all received log before it stops. That fails if the applier makes no progress for this
/// long.
const APPLIER_STALLED_AFTER: Duration = Duration::from_secs(4);

/// If commits wait for this long while this replica receives nothing, their acknowledgement was lost.
const STALLED_AFTER: Duration = Duration::from_secs(3);
/// Minimum interval between reconnections.
const JOIN_EVERY: Duration = Duration::from_secs(5);
/// Timeout for connecting, which takes a fraction of a second. MariaDB retries by itself.
const CONNECTED_WITHIN: Duration = Duration::from_secs(2);
/// Timeout for the handshake after connecting. It is a dozen queries, to which a busy primary responds
/// slowly.
const PREPARED_WITHIN: Duration = Duration::from_secs(30);

/// A primary's response to a replica.
pub(super) struct Answer {
    pub(super) is_asked: bool,
    /// Whether a commit waits for a replica.
    pub(super) is_waiting: bool,
}

/// Since when the primary's commits have been waiting while this replica has received no new bytes.
pub(super) struct Stall {
    since: Instant,
    read_to: String,
}

/// The status that a replica reports.
pub(super) struct Replica {
    pub(super) user: String,
    pub(super) receives: bool,
    /// The replica is connected, and has not requested the log yet.
    is_preparing: bool,
    pub(super) applies: bool,
    pub(super) received: Position,
    /// The replica's read position in the primary's binlog. It also advances within a transaction.
    read_to: String,
    pub(super) error: Option<String>,
    pub(super) behind_ms: Option<u64>,
}

impl From<Line> for Replica {
    fn from(line: Line) -> Self {
        let errors = ["Last_IO_Error", "Last_SQL_Error"].map(|name| column(&line, name).to_owned());
        Self {
            user: column(&line, "Master_User").into(),
            receives: column(&line, "Slave_IO_Running") == "Yes",
            is_preparing: column(&line, "Slave_IO_Running") == "Preparing",
            applies: column(&line, "Slave_SQL_Running") == "Yes",
            received: last(column(&line, "Gtid_IO_Pos")).1,
            read_to: format!("{} {}", column(&line, "Master_Log_File"), column(&line, "Read_Master_Log_Pos")),
            behind_ms: column(&line, "Seconds_Behind_Master").parse().ok().map(|seconds: u64| seconds * 1000),
            error: errors.into_iter().find(|error| !error.is_empty()),
        }
    }
}

impl MariaDb {
    pub(super) async fn replica(&self) -> io::Result<Option<Replica>> {
        let rows = self.here.ask(&["SHOW SLAVE STATUS".into()]).await?;
        Ok(rows.into_iter().next().map(Replica::from))
    }

    /// Stops following the primary, after applying everything received.
    pub(super) async fn leave(&self) -> io::Result<()> {
        self.wait_for_replay_indexes().await?;
        if self.replica().await?.is_some_and(|replica| replica.receives) {
            self.run(&["STOP SLAVE IO_THREAD"]).await?;
        }

        if let Some(replica) = self.replica().await? {
            if replica.applies {
                self.wait_until_applied(self.received(Some(&replica)).await?).await?;
            }
            self.run(&["STOP SLAVE"]).await?;
        }

        let received = self.received(self.replica().await?.as_ref()).await?;
        self.apply_relay_logs(received).await
    }

    pub(super) async fn wait_until_applied(&self, received: Position) -> io::Result<()> {
        let mut progress = ReplayProgress::new(self.site.vitals());
        let mut scans = ScanCheck::new();
        while let (_, applied) = self.applied().await?
            && applied < received
        {
            if !self.replica().await?.is_some_and(|replica| replica.applies)
                || self.interrupt_scan(&mut scans).await?
            {
                return Ok(());
            }
            if progress.stalled_for(applied.offset) > APPLIER_STALLED_AFTER {
                return Err(io::Error::other("it applies what it has received"));
            }
            sleep(LOOK_EVERY).await;
        }

        Ok(())
    }

    /// Reports this replica's position, if one is given, and asks the primary whether it requires and awaits acknowledgements.
    pub(super) async fn inquire(&self, position: Option<Position>) -> io::Result<Answer> {
        let me = quoted(&self.site.me.to_string());
        let user = quoted(&self.confirmer());
        let report = match position {
            Some(Position { timeline, offset }) => {
                format!("REPLACE INTO {FOLLOWERS} VALUES ({me}, {timeline}, {offset}, NOW(3));")
            }
            None => String::new(),
        };
        let query = format!(
            "{report} SELECT User FROM mysql.global_priv WHERE Host = '%' AND User = {user};
             SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_wait_sessions'"
        );

        let rows = self.primary.ask(&[query]).await?;
        Ok(Answer {
            is_asked: rows.iter().any(|row| row.contains_key("User")),
            is_waiting: rows.last().is_some_and(|row| column(row, "Value") != "0"),
        })
    }

    pub(super) fn confirmer(&self) -> String {
        confirmer(self.site.me)
    }

    /// Whether this replica must reconnect to the primary: to start or stop acknowledging, or because commits are stalled.
    /// MariaDB 10.11 waits for ever for a replica that connected and left unnoticed, until another connection arrives.
    /// Reconnecting discards a partly received transaction, so commits do not count as stalled while one is arriving.
    pub(super) fn should_reconnect(&self, replica: &Replica, answer: &Answer) -> bool {
        let joined = *lock(&self.joined);
        let has_just_joined = joined.is_some_and(|at| at.elapsed() < JOIN_EVERY);

        let mut stall = lock(&self.stall);
        let unchanged = stall.take().filter(|stall| stall.read_to == replica.read_to);
        let since = match unchanged {
            Some(stall) => stall.since,
            None => Instant::now(),
        };
        *stall = answer.is_waiting.then(|| Stall { since, read_to: replica.read_to.clone() });

        // Commits do not count as stalled while this replica's disk is busy, because the acknowledgement may
        // just be waiting for a sync.
        let is_stalled = answer.is_waiting
            && since.elapsed() > STALLED_AFTER
            && self.site.vitals().requests().in_flight == 0;
        let is_confirming = replica.user == self.confirmer();
        answer.is_asked != is_confirming || answer.is_asked && is_stalled && !has_just_joined
    }

    /// Whether the replica's last attempt to connect is still in progress. The caller must not restart it, or
    /// a slow connection would never complete.
    pub(super) async fn is_joining(&self, answer: &Answer) -> io::Result<bool> {
        let joined = *lock(&self.joined);
        let Some(elapsed) = joined.map(|at| at.elapsed()) else { return Ok(false) };
        let is_in_progress = |replica: Replica| {
            // Use the longer timeout for a replica that is receiving too, because it may have connected since the caller checked.
            let within =
                if replica.is_preparing || replica.receives { PREPARED_WITHIN } else { CONNECTED_WITHIN };
            elapsed <= within && replica.applies && answer.is_asked == (replica.user == self.confirmer())
        };
        Ok(self.replica().await?.is_some_and(is_in_progress))
    }

    pub(super) async fn join(&self, confirms: bool) -> io::Result<()> {
        self.leave().await?;
        let user = if confirms { self.confirmer() } else { ADMIN.into() };
        let password = quoted(&self.site.password());
        self.run(&[
            &format!("SET GLOBAL rpl_semi_sync_slave_enabled = {}", u8::from(confirms)),
            // Use a new server ID. With the old one, the primary would first wait for the previous connection
            // to end.
            &format!("SET GLOBAL server_id = {}", Identity::replica().0),
            &format!("SET GLOBAL slave_parallel_threads = {APPLIER_THREADS}"),
            "SET GLOBAL slave_transaction_retries = DEFAULT",
            "SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos",
            &format!(
                "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {UPSTREAM_PORT}, MASTER_USER = {}, \
                 MASTER_PASSWORD = {password}, MASTER_USE_GTID = slave_pos, MASTER_CONNECT_RETRY = 1, \
                 MASTER_HEARTBEAT_PERIOD = 3, MASTER_SSL = 0, MASTER_SSL_VERIFY_SERVER_CERT = 0",
                quoted(&user)
            ),
            "START SLAVE",
        ])
        .await?;

        *lock(&self.joined) = Some(Instant::now());
        Ok(())
    }
}
