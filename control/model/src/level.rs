//! The city's format version (*level*): the formats that all of its servers can read.
//!
//! Two releases run side by side during a rolling upgrade. The older release must be able to read everything that is stored
//! or sent, so nothing is written in a format above the city's level. The level rises when every server supports
//! the next one, and never falls.
//!
//! | level | first written by | log entries | snapshots |
//! |---|---|---|---|
//! | 1 | release 0.1 | version 2 | version 1 |
//! | 2 | release 0.2 | version 3 | version 2 |
//! | 3 | release 0.3 | version 4 | version 3 |
//! | 4 | release 0.4 | version 5 | version 4 |
//! | 5 | release 0.5 | version 6 | version 5 |
//!
//! Both versions increase with the level. A binary that finds a version above those it knows can therefore distinguish
//! "written by a newer release" from "damaged", although it cannot read the contents.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{PROTOCOL, texts};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Level(pub u32);

impl Level {
    /// The formats of release 0.1. Every city starts at this format level, whichever release creates it.
    pub const FIRST: Self = Self(1);
    /// The formats of release 0.2, the first with generic [resources](crate::resource).
    pub const RESOURCES: Self = Self(2);
    /// The formats of release 0.3, the first in which stored types have [added fields](crate::Since).
    pub const THIRD: Self = Self(3);
    /// The formats of release 0.4.
    pub const FOURTH: Self = Self(4);
    /// The formats of release 0.5.
    pub const FIFTH: Self = Self(5);
    /// The highest level that this release can read.
    pub const KNOWN: Self = Self(PROTOCOL);

    /// The encoding version of Raft log entries at this format level.
    pub fn entry_version(self) -> u16 {
        self.snapshot_version().saturating_add(1)
    }

    /// The format level that writes Raft log entries with this encoding version.
    pub fn of_entry(version: u16) -> Self {
        Self(version.saturating_sub(1).into())
    }

    /// The encoding version of Raft snapshots at this format level.
    pub fn snapshot_version(self) -> u16 {
        u16::try_from(self.0).unwrap_or(u16::MAX)
    }

    /// The format level that writes Raft snapshots with this encoding version.
    pub fn of_snapshot(version: u16) -> Self {
        Self(version.into())
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", texts::level(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_level_has_the_versions_that_release_0_1_writes() {
        assert_eq!((Level::FIRST.entry_version(), Level::FIRST.snapshot_version()), (2, 1));
    }

    #[test]
    fn a_version_tells_its_level() {
        for level in (1..100).map(Level) {
            assert_eq!(Level::of_entry(level.entry_version()), level);
            assert_eq!(Level::of_snapshot(level.snapshot_version()), level);
        }
    }
}
