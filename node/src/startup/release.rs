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

use scp_cluster::ClusterError;
use scp_model::{Command, Level, Timestamp, node::Node};
use scp_raft::TooNew;
use scp_state::{State, level};

use crate::server::SOFTWARE;

/// `scpd` ends with this code when to start it again would change nothing: the city has gone on to what it cannot read, or
/// another server has its identity. `scpd.service` names the same code.
pub const EXIT_NO_RESTART: u8 = 3;

/// A release, as far as others have to know it. Every build is [`Release::default`]; tests and simulations play cities in
/// which another one runs, too.
#[derive(Debug, Clone, Copy)]
pub struct Release {
    /// The highest level that it can read.
    pub known: Level,
    /// From which level on there is a command.
    pub level_of: fn(&Command) -> Level,
}

impl Default for Release {
    fn default() -> Self {
        Self { known: Level::KNOWN, level_of: Command::level }
    }
}

impl Release {
    /// Whether a command may become an entry of the log; if not, who could not read it.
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

    /// What to tell the administrator of a server whose city is at a level that is not known here.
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

/// A node and what it runs.
fn named(node: &Node) -> String {
    format!("{} (release {}, {})", node.profile.name, node.profile.software, Level(node.profile.protocol))
}
