//! Updates this server's profile in the state after an upgrade, an address change, added memory, or the
//! installation of a hypervisor.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result};
use scp_model::{
    Actor, Command,
    command::UpdateNode,
    node::{Compute, NodeProfile},
};
use scp_state::State;
use tokio::sync::watch;

use crate::{
    consensus::proposer::Proposer,
    startup::{
        config::{Config, Names},
        server::Server,
        services::Service,
    },
};

/// Computes this server's actual profile from the one that the city knows; `None` if it cannot be determined
/// at the moment.
pub type Truth = Box<dyn Fn(&NodeProfile) -> Option<NodeProfile> + Send + Sync>;

/// Notifies the city when this server differs from its profile in the state.
pub struct Profile {
    pub proposer: Proposer,
    pub truth: Truth,
    /// Whether and how this server can run VMs. A change triggers a new check of the profile.
    pub compute: watch::Receiver<Compute>,
}

/// Combines what the server detects about itself with its configuration.
pub fn truth(server: Arc<Server>, config: Arc<Config>) -> Truth {
    Box::new(move |known| {
        let known_names = Names {
            name: Some(known.name.clone()),
            zone: Some(known.zone.clone()),
            country: Some(known.country),
        };
        server.profile(&config, config.names.clone().or(known_names)).ok()
    })
}

/// The service that keeps a [`Profile`] up to date.
pub struct ProfileUpdates {
    profile: Profile,
    applied: watch::Receiver<u64>,
    has_failed: bool,
}

impl Service for ProfileUpdates {
    const NAME: &str = "server-profile";
    const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

    async fn reconcile(&mut self) -> Result<()> {
        let outcome = self.profile.publish().await;
        self.has_failed = outcome.is_err();
        outcome
    }

    async fn wait(&mut self) {
        tokio::select! {
            Ok(()) = self.profile.compute.changed() => {}
            // After a failure, do not wake on new log entries: a rejected update is an entry too, and would
            // trigger the next attempt in a loop.
            Ok(()) = self.applied.changed(), if !self.has_failed => {}
            else => std::future::pending().await,
        }
    }
}

impl Profile {
    pub fn into_service(self) -> ProfileUpdates {
        ProfileUpdates { applied: self.proposer.published.applied(), profile: self, has_failed: false }
    }

    /// Updates the profile in the state, if it is outdated.
    pub(crate) async fn publish(&self) -> Result<()> {
        let Some(profile) = self.outdated(&self.proposer.published.state()) else { return Ok(()) };
        self.update(profile).await.context("the city has not accepted this server's new profile")
    }

    /// Returns the node's actual profile if it differs from the one in the state.
    fn outdated(&self, state: &State) -> Option<NodeProfile> {
        let known = &state.nodes.get(&self.proposer.me())?.profile;
        let mut profile = (self.truth)(known)?;
        profile.protocol = profile.protocol.min(state.protocol_max().max(known.protocol));
        (profile != *known).then_some(profile)
    }

    async fn update(&self, profile: NodeProfile) -> Result<()> {
        let node = self.proposer.me();
        let command = Command::UpdateNode(Box::new(UpdateNode { node, profile }));
        Ok(self.proposer.command(Actor::Node(node), command).await?.result?)
    }
}
