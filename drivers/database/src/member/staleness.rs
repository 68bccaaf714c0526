//! Checks that a member's data has everything that the member has acknowledged. See [`sequence`](super::sequence).
//!
//! Sequence numbers miss a snapshot of the member's last second. Such a snapshot has the files of a running engine, so a member
//! that starts from those is *unverified* until it follows a primary, or the state has compared its log with the others'.

use std::{fs, io, time::Duration};

use scp_model::op::{EnsureMember, Role};
use tokio::time::Instant;

use super::RunningMember;
use crate::{engine::Engine, texts, witness::Witnesses};

/// With this file in a member's directory, an administrator forces stale data to be used.
const ACCEPT_STALE: &str = "accept-older-data";
/// Both engines keep this file beside their data while they run.
const ENGINE_PID: &str = "run/pid";
/// How long a member whose log may lack acknowledged commits delays the choice of a primary, so that the
/// other members can report their log positions.
const COMPARED_WITHIN: Duration = Duration::from_secs(60);

impl RunningMember {
    /// Stops the engine if its data is stale.
    pub(super) async fn verify_data(&mut self, engine: &dyn Engine, order: &EnsureMember) -> io::Result<()> {
        // Query the other members only if the engine is stopped, because a running engine has had its data in
        // use all the time.
        if !self.has_recalled && !engine.is_running() {
            let was_running = self.current_site().data.join(ENGINE_PID).symlink_metadata().is_ok();
            self.keep(|note| note.is_unverified |= was_running)?;
            let witnesses = self.witnesses(order);
            let nodes = self.place.backup_stores.nodes.clone();
            let is_up = |node| {
                let up = &nodes.borrow().up;
                up.is_empty() || up.iter().any(|place| place.node == node)
            };
            self.sequence.recall(&witnesses, is_up).await?;
        }

        self.has_recalled = true;
        self.is_stale = self.sequence.is_stale(order.sequence)? && self.note().is_made;

        // Always remove the administrator's override file, so that it applies only once, and only to data that is stale now.
        let is_accepted = fs::remove_file(self.place.dir().join(ACCEPT_STALE)).is_ok();
        if self.is_stale && is_accepted {
            tracing::warn!(database = %self.place.database, "an administrator accepted a member's older data");
            self.sequence.reset().await?;
            self.is_stale = false;
        } else if self.is_stale {
            self.close_to_clients().await?;
            engine.stop().await?;
        }

        Ok(())
    }

    /// Clears `is_unverified`, the suspicion that the member's log lacks acknowledged commits, once its log
    /// has been compared with the other members' or cannot be.
    pub(super) fn update_verification(
        &mut self,
        engine: &dyn Engine,
        order: &EnsureMember,
    ) -> io::Result<()> {
        if !self.note().is_unverified {
            return Ok(());
        }

        let is_over = match &order.role {
            // A primary is verified once the members' logs were compared, or if it has no confirmed replica.
            // The comparison needs a Raft quorum, so without one the primary stays halted.
            Role::Primary { confirmed, .. } => self.compared_since.is_some() || confirmed.is_empty(),
            Role::Halted => {
                engine.end_timeline();
                self.compared_since.get_or_insert_with(Instant::now).elapsed() > COMPARED_WITHIN
            }
            Role::Replica { .. } | Role::Dormant => {
                self.compared_since = None;
                false
            }
        };

        let is_unverified = !is_over && self.require_data(order).is_ok();
        self.keep(|note| note.is_unverified = is_unverified)
    }

    pub(super) fn witnesses(&self, order: &EnsureMember) -> Witnesses {
        Witnesses {
            way: self.place.backup_stores.way.clone(),
            database: order.database,
            places: order.peers.clone(),
        }
    }

    /// Fails unless the member still has all the data that it has acknowledged.
    pub(super) fn require_data(&mut self, order: &EnsureMember) -> io::Result<()> {
        if !self.note().is_made || self.note().is_rewinding || self.has_former_data(order) {
            return Err(io::Error::other(texts::data_missing_cannot_be_primary()));
        }

        if self.is_stale {
            return Err(io::Error::other(format!(
                "its data is older than what it had acknowledged (was the server restored?), so it cannot be the primary. \
                 Only if no other member will return, give up the newer commits, as root on its server: touch {}",
                self.place.dir().join(ACCEPT_STALE).display()
            )));
        }

        Ok(())
    }
}
