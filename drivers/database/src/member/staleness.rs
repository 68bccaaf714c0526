//! Checks that a member's data has everything that the member has acknowledged. See [`sequence`](super::sequence).

use std::{fs, io};

use scp_model::op::EnsureMember;

use super::Member;
use crate::{engine::Engine, witness::Witnesses};

/// With this file in a member's directory, an administrator forces stale data to be used.
const ACCEPT_STALE: &str = "accept-older-data";

impl Member {
    /// Stops the engine if its data is stale.
    pub(super) async fn verify_data(&mut self, engine: &dyn Engine, order: &EnsureMember) -> io::Result<()> {
        // Query the other members only if the engine is stopped, because a running engine has had its data in
        // use all the time.
        if !self.has_recalled && !engine.is_running() {
            let (witnesses, nodes) = (self.witnesses(order), self.place.vaults.nodes.clone());
            let is_up = |node| {
                let up = &nodes.borrow().up;
                up.is_empty() || up.iter().any(|place| place.node == node)
            };
            self.sequence.recall(&witnesses, is_up).await?;
        }
        self.has_recalled = true;
        self.is_stale = self.sequence.is_stale(order.sequence)? && self.note().is_made;
        // The marker counts only once, and only for data that is stale now.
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

    pub(super) fn witnesses(&self, order: &EnsureMember) -> Witnesses {
        Witnesses {
            way: self.place.vaults.way.clone(),
            database: order.database,
            places: order.peers.clone(),
        }
    }

    /// Fails unless the member still has all the data that it has acknowledged.
    pub(super) fn require_data(&mut self, order: &EnsureMember) -> io::Result<()> {
        if !self.note().is_made || self.note().is_rewinding || self.has_former_data(order) {
            return Err(io::Error::other("its data is missing or incomplete, so it cannot be the primary"));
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
