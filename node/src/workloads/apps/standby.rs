//! Unpacks the images of services on the nodes with a replica of their share, so that a failover does not wait for that.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use scp_model::{Digest, NodeId, ResourceId};
use scp_state::{State, feasibility::ban_of_app};
use tokio::time::Instant;

use super::Applications;
use crate::{consensus::proposer::Proposer, startup::services::Service};

const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before a retry. It is long because an attempt can write gigabytes before it fails.
const RETRY_AFTER: Duration = Duration::from_secs(600);

pub(super) struct StandbyImages {
    pub(super) apps: Arc<Applications>,
    pub(super) proposer: Proposer,
    pub(super) tried_at: BTreeMap<(ResourceId, Digest), Instant>,
}

/// Lists the applications that can fail over to this node and whose live release's archive is stored here,
/// each with that archive's digest.
fn wanted(state: &State, me: NodeId) -> Vec<(ResourceId, Digest)> {
    let all = state.apps().filter_map(|app| {
        let release = app.status.releases.get(&app.status.live?)?;
        if !release.template.program.is_composed() {
            return None;
        }

        let share = release.template.local_share()?;
        let archive = state.compute.images.get(&release.code?)?;
        let is_wanted = state.storage.volumes.get(&share)?.replicas.contains_key(&me)
            && archive.holders().any(|node| node == me)
            && ban_of_app(state, app.resource.id, state.nodes.get(&me)?).is_none();
        is_wanted.then_some((app.resource.id, archive.content.digest))
    });
    all.collect()
}

impl Service for StandbyImages {
    const NAME: &str = "app-standby";
    const DEADLINE: Duration = Duration::from_secs(3600);

    async fn reconcile(&mut self) -> Result<()> {
        self.tried_at.retain(|_, at| at.elapsed() < RETRY_AFTER);
        let wanted = wanted(&self.proposer.published.state(), self.proposer.me());
        for (app, code) in wanted {
            if !self.tried_at.contains_key(&(app, code)) && !self.apps.instances.has_images(app, code)? {
                self.tried_at.insert((app, code), Instant::now());
                self.apps.images.verify_base(code).await?;
                let unpacked =
                    self.apps.instances.unpack_images(app, code, &self.apps.archive_file(code)).await;
                // Return after one application, so that the next is chosen from a newer state.
                return unpacked.with_context(|| format!("cannot unpack the images of app {app}"));
            }
        }

        Ok(())
    }

    async fn wait(&mut self) {
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}
