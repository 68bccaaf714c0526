//! Types for searching a node's audit log of applied commands and checking its integrity.

use std::{fmt, sync::Arc};

use scp_model::{Digest, Proposal, Timestamp};
use scp_state::{State, audit::AuditNote};
use serde::{Deserialize, Serialize};

/// The service that fails while its node's audit files are changed.
pub const CHECK_SERVICE: &str = "audit-check";
/// The service that fails while the audit log is about to lose entries before they expire.
pub const RETENTION_SERVICE: &str = "audit-retention";

/// A command that was applied, and what was on record then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditEntry {
    /// Its index in the city's log.
    pub index: u64,
    pub proposal: Proposal,
    pub note: AuditNote,
    /// The chain's head after it.
    pub hash: Digest,
}

/// Which entries somebody wants, the newest first.
#[derive(Clone)]
pub struct AuditSearch {
    /// Only those with a lower index.
    pub before: Option<u64>,
    pub since: Timestamp,
    pub most: usize,
    pub is_wanted: Arc<dyn Fn(&AuditEntry) -> bool + Send + Sync>,
    /// The entries come from one pass that verifies all files against this state, and none is newer than the state.
    pub verified_by: Option<Arc<State>>,
}

impl fmt::Debug for AuditSearch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { before, since, most, is_wanted: _, verified_by: _ } = self;
        f.debug_struct("AuditSearch")
            .field("before", before)
            .field("since", since)
            .field("most", most)
            .finish()
    }
}

/// What a search gave.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditFound {
    /// The newest first.
    pub entries: Vec<AuditEntry>,
    /// There may be older ones.
    pub more: bool,
    /// Something could not be read, or is not here.
    pub is_incomplete: bool,
    /// Of a verified search.
    pub check: Option<AuditCheck>,
}

/// What a look through all files of a node gave.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditCheck {
    pub files: u64,
    pub entries: u64,
    /// Index of the oldest entry that is kept.
    pub from: u64,
    /// Index up to which the city's state vouches for the entries.
    pub to: u64,
    /// Where the files are not what was applied, the oldest first.
    pub changed: Vec<AuditFault>,
    /// What this node has missed: entries after the first index and before the second one.
    pub missing: Vec<(u64, u64)>,
    /// Why nothing is written at the moment.
    pub trouble: Option<String>,
}

/// A place that is not what was applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditFault {
    /// Path of the file; none: it is not there.
    pub file: Option<String>,
    /// The entry, where that can still be told.
    pub entry: Option<u64>,
    /// The last good one before it.
    pub after: u64,
    pub why: String,
}

impl fmt::Display for AuditFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.entry {
            Some(entry) => write!(f, "entry {entry}: {}", self.why),
            None if self.after == 0 => f.write_str(&self.why),
            None => write!(f, "after entry {}: {}", self.after, self.why),
        }
    }
}
