//! Raft configuration: timeouts and sizes.
//!
//! Failover: a follower requests votes when `election_timeout_max` (the leader's lease) plus its own
//! random election timeout have passed since the leader's last message. With 100 to 220 ms that is
//! 0.25 to 0.44 s after the leader fails, plus two round trips and two syncs. These are the timeouts of an idle node: `delays`
//! extends them when disks, peers or the node itself are slow.

use std::time::Duration;

use scp_model::NodeId;

/// The largest command. Batches, segments and frames are sized for it.
pub const COMMAND_BYTES_MAX: usize = 1 << 20;
/// Snapshots below this size take less than a second to write, so they are taken as often as configured.
const SNAPSHOT_LARGE_BYTES: u64 = 32 << 20;
/// Maximum bytes logged between two snapshots, because all of them are held in memory.
const SNAPSHOT_DUE_BYTES_MAX: u64 = 256 << 20;
/// How long openraft accepts a late vote or a late response to a heartbeat. Longer than every extended timeout.
const RESPONSE_WAIT_MAX_MS: u64 = 10_000;

#[derive(Debug, Clone)]
pub struct Config {
    pub node: NodeId,
    /// This node has voted or acknowledged entries before, so it does not start without a log.
    pub has_taken_part: bool,
    /// The node's directory was copied from another place, so its log may be older than what it has
    /// acknowledged.
    pub is_copy: bool,
    /// All other voters are permanently lost, so this node continues as the only voter, with its own log.
    pub goes_on_alone: bool,
    /// The node communicates with no peer before [`Raft::release`](crate::Raft::release).
    pub is_held: bool,
    /// Heartbeat interval: a leader sends a heartbeat when a peer has acknowledged no message sent within
    /// this time. The interval is half of the leader's lease, and a lost heartbeat is repeated immediately,
    /// so a leader can stall for the other half without causing an election.
    pub heartbeat: Duration,
    /// A peer that has not answered a heartbeat within this time is sent another.
    pub heartbeat_timeout: Duration,
    pub election_timeout_min: Duration,
    /// Upper bound of the random election timeout. It is also the leader's lease, during which followers
    /// refuse to vote for another node.
    pub election_timeout_max: Duration,
    /// Timeout of one call to a peer. Longer than a slow sync, but short enough for a waiting user.
    pub call_timeout: Duration,
    /// How long a write waits for its quorum before its outcome is reported as unknown.
    pub write_timeout: Duration,
    /// How long a linearizable read waits for its leader, quorum and the local log.
    pub read_timeout: Duration,
    /// Maximum number of concurrent writes. Further ones are refused, because a queue would only add to their
    /// latency.
    pub writes_max: usize,
    /// Size of one log segment. At least two are allocated at any time: the current one and a spare. The
    /// spare is the reserve that lets elections and started writes finish when the disk is full.
    pub segment_bytes: u64,
    /// A snapshot is taken when this many bytes were logged since the last one, or half of that snapshot's
    /// size if that is more; see [`Config::snapshot_due`]. This also bounds what a start replays, and the
    /// entries kept in memory.
    pub snapshot_log_bytes: u64,
    /// Bytes of log kept although a snapshot covers them, for followers that are a little behind.
    pub keep_log_bytes: u64,
    /// Size of one chunk of a snapshot that is sent to a peer.
    pub chunk_bytes: usize,
    /// How often a full or failed disk is tried again.
    pub retry: Duration,
}

impl Config {
    /// The production configuration.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            has_taken_part: false,
            is_copy: false,
            goes_on_alone: false,
            is_held: false,
            heartbeat: Duration::from_millis(110),
            heartbeat_timeout: Duration::from_millis(50),
            election_timeout_min: Duration::from_millis(100),
            election_timeout_max: Duration::from_millis(220),
            call_timeout: Duration::from_secs(1),
            write_timeout: Duration::from_secs(10),
            read_timeout: Duration::from_secs(5),
            writes_max: 4096,
            segment_bytes: 16 << 20,
            snapshot_log_bytes: 96 << 20,
            keep_log_bytes: 8 << 20,
            chunk_bytes: 1 << 20,
            retry: Duration::from_secs(1),
        }
    }

    /// Returns how many bytes may be logged before the next snapshot, if the last snapshot had `bytes`. Each
    /// snapshot writes the entire state, so a fixed threshold would rewrite a large state too often. For a
    /// large state, the threshold is therefore half the snapshot's size. Replaying the log is about three
    /// times slower than reading a snapshot, so startup then takes at most 2.5 times as long as reading the
    /// snapshot alone. The threshold is capped, because entries stay in memory until a snapshot covers them.
    pub(crate) fn snapshot_due(&self, bytes: u64) -> u64 {
        let is_large = bytes > SNAPSHOT_LARGE_BYTES;
        let due = if is_large { (bytes / 2).min(SNAPSHOT_DUE_BYTES_MAX) } else { 0 };
        due.max(self.snapshot_log_bytes)
    }

    /// How long a running follower without observed delays waits for its leader before it starts an election:
    /// the lease plus the longest election timeout.
    pub(crate) fn patience_max(&self) -> Duration {
        self.election_timeout_max + self.election_timeout_max
    }

    pub(crate) fn random_election_timeout(&self) -> Duration {
        rand::random_range(self.election_timeout_min..=self.election_timeout_max)
    }

    pub(crate) fn openraft(&self) -> Result<openraft::Config, openraft::ConfigError> {
        let millis = |duration: Duration| duration.as_millis() as u64;
        openraft::Config {
            cluster_name: "scp".into(),
            // openraft requires its heartbeat interval and election timeouts to be in ascending order. Here they only
            // limit its waits for responses; the actual timers are in the modules `ticks`, `lease` and `silence`.
            heartbeat_interval: RESPONSE_WAIT_MAX_MS,
            election_timeout_min: RESPONSE_WAIT_MAX_MS + 1,
            election_timeout_max: RESPONSE_WAIT_MAX_MS + 2,
            install_snapshot_timeout: millis(self.call_timeout),
            // Batches are limited by bytes (see `LogReader`); this count only limits the bookkeeping.
            max_payload_entries: 1024,
            enable_tick: false,
            enable_elect: false,
            max_append_entries: Some(4096),
            // A learner counts as caught up when it is at most this far behind.
            replication_lag_threshold: 1000,
            // Disable openraft's own policy: the `keeper` module takes snapshots and purges the log, based on
            // the log's size in bytes.
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX >> 1,
            backoff: Some("50ms 100ms 200ms ...500ms".into()),
            // Resend entries to a node that returns with a shorter log than it acknowledged. `returning`
            // keeps it from voting meanwhile.
            allow_log_reversion: Some(true),
            // A restarted leader must not start an election before `returning` has found its log complete.
            enable_leader_restore: Some(false),
            ..Default::default()
        }
        .validate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_state_is_written_twice_for_each_time_its_size_is_logged_within_a_bound() {
        let config = Config::new(NodeId(1));
        assert_eq!(config.snapshot_due(0), 96 << 20);
        assert_eq!(config.snapshot_due(100 << 20), 96 << 20);
        assert_eq!(config.snapshot_due(200 << 20), 100 << 20);
        assert_eq!(config.snapshot_due(1 << 30), 256 << 20);
        let small = Config { snapshot_log_bytes: 8 << 10, ..config };
        assert_eq!(small.snapshot_due(1 << 20), 8 << 10);
    }
}
