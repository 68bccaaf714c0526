//! The format versions (levels) that this binary can read, and its behaviour when the city's level is higher or lower.
//!
//! ```text
//!   command ─▶ above the city's level? ─yes─▶ refused, naming the outdated nodes                           (Proposer)
//!                      │no
//!                      ▼
//!        entry of the city's level ─▶ committed ─▶ above this binary's level? ─yes─▶ scpd exits, naming what to install
//!                                                        │no                                               (Machine)
//!                                                        ▼
//!                                                     applied
//! ```
//!
//! A city of release 0.1 to 0.3 is stopped for its upgrade, so it starts below [`WORKING_LEVEL`]. Until its level has risen,
//! the servers only keep the log, track which of them are up, and answer reads. No other code has to support those levels.

use scp_backend::ClusterError;
use scp_model::{Command, Level, Timestamp, node::Node};
use scp_raft::TooNew;
use scp_state::{State, level};

use crate::{consensus::machine::Published, startup::server::SOFTWARE};

/// The lowest format level at which this release places workloads, reconciles them and runs its services.
pub const WORKING_LEVEL: Level = Level::FOURTH;

/// Exit code of `scpd` when a restart would not help: the city has moved to a format level that it cannot
/// read, or another server has its identity. `scpd.service` uses the same code.
pub const EXIT_NO_RESTART: u8 = 3;

/// The properties of a release that matter to other nodes. Every build is [`Release::default`]. Tests and
/// simulations also model cities with mixed releases.
#[derive(Debug, Clone, Copy)]
pub struct Release {
    /// The highest format level that the release can read.
    pub known: Level,
    /// Returns the lowest format level that supports a command.
    pub level_of: fn(&Command) -> Level,
}

impl Default for Release {
    fn default() -> Self {
        Self { known: Level::KNOWN, level_of: Command::level }
    }
}

impl Release {
    /// Checks that a command may be written to the log. The error names the nodes that could not read it.
    pub fn admits(&self, command: &Command, state: &State, now: Timestamp) -> Result<(), ClusterError> {
        if state.level == Level::KNOWN {
            return Ok(());
        }

        let needed = (self.level_of)(command);
        if needed <= state.level {
            return Ok(());
        }

        let behind = state.held_back_by(needed, now).map(named).collect();
        Err(ClusterError::LevelTooLow { needed, level: state.level, behind })
    }

    /// Builds the error for the administrator when the city uses a format level that this release cannot
    /// read.
    pub fn too_old(&self, state: &State, city: Level) -> TooNew {
        let whose = state.nodes.values().find(|node| level::knows(node, city));
        let install = match whose {
            Some(node) => {
                format!("the scpd that {} runs (release {})", node.profile.name, node.profile.software)
            }
            None => "the scpd that the other servers run".into(),
        };

        TooNew(format!(
            "this scpd is too old for its city: it is release {SOFTWARE} and reads up to {}, the city is at {city}. \
             Nothing was changed here, and VMs keep running. Install {install} on this server, then: systemctl \
             restart scpd",
            self.known
        ))
    }
}

/// Waits until this node's state has reached [`WORKING_LEVEL`].
pub async fn working_level(published: Published) {
    let mut applied = published.applied();
    while published.state().level < WORKING_LEVEL {
        applied.changed().await.expect("`published` holds the sender");
    }
}

/// Formats a node's name with the release that it runs.
fn named(node: &Node) -> String {
    format!("{} (release {}, {})", node.profile.name, node.profile.software, Level(node.profile.protocol))
}
