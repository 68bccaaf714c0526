//! Runs the iSCSI targets of the exported volumes that this node serves.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result};
use futures::future::join_all;
use scp_model::{
    Kind, NodeId, ResourceId, ResourceKey, Unit,
    encryption::keys::KeyName,
    volume::{Volume, iscsi::IscsiExport},
};
use scp_share::{IscsiTarget, Server};
use scp_state::State;
use tokio::{sync::watch, time::Instant};

use super::Applications;
use crate::{
    consensus::{freshness, machine::Published, proposer::Proposer},
    startup::services::Service,
    texts::worded,
};

/// Interval between reconciliations. It is short because it adds to the duration of a failover.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

impl Applications {
    /// The CHAP password of an export.
    pub fn chap_password(&self, state: &State, export: ResourceId) -> Result<String> {
        let known_export = state.resources.get(&ResourceKey { kind: Kind::IscsiExport, id: export });
        let (project, created_at) = known_export
            .and_then(|resource| Some((resource.project?, resource.created_at)))
            .context("this server does not know the export yet: repeat the request")?;
        let name = KeyName { project, resource: export };
        Ok(self.volumes.keys().chap_password(name, created_at.0)?)
    }
}

pub(super) struct IscsiProcesses {
    apps: Arc<Applications>,
    me: NodeId,
    published: Published,
    fresh: watch::Receiver<Option<Instant>>,
    /// The last state that was known to be current.
    known: Option<Arc<State>>,
    has_failed: bool,
}

impl IscsiProcesses {
    pub(super) fn new(
        apps: Arc<Applications>,
        proposer: &Proposer,
        fresh: watch::Receiver<Option<Instant>>,
    ) -> Self {
        Self {
            apps,
            me: proposer.me(),
            published: proposer.published.clone(),
            fresh,
            known: None,
            has_failed: false,
        }
    }

    fn target(&self, state: &State, id: ResourceId, export: &IscsiExport) -> Option<IscsiTarget> {
        let volume = export.volume;
        let epoch = state.grant(Unit::Head(volume), self.me)?;

        if state.server_of(volume) != Some(self.me) {
            return None;
        }

        let size_mib = state.spec_of::<Volume>(volume)?.size_mib;
        let head_socket = self.apps.volumes.paths().guest_socket(volume);
        let head = Server { volume, epoch, size_mib, head_socket, local_use: scp_share::LocalUse::None };
        Some(IscsiTarget {
            head,
            address: export.address?,
            password: worded(self.apps.chap_password(state, id)),
        })
    }

    async fn serve(&self, state: &State) -> Result<()> {
        let targets = &self.apps.iscsi;
        let wanted = state.each::<IscsiExport>().filter_map(|(resource, export)| {
            Some((&resource.name, self.target(state, resource.id, export)?))
        });
        let wanted: Vec<_> = wanted.collect();
        let is_wanted = |volume: ResourceId| wanted.iter().any(|(_, target)| target.head.volume == volume);
        let unwanted = targets.served().into_iter().filter(|(volume, _)| !is_wanted(*volume));
        let stopped = join_all(unwanted.map(|(volume, _)| targets.stop_serving(volume)).collect::<Vec<_>>());

        let served = join_all(wanted.iter().map(|(_, target)| targets.serve(target)).collect::<Vec<_>>());
        let (stopped, served) = tokio::join!(stopped, served);
        for ((_, target), outcome) in wanted.iter().zip(&served) {
            if outcome.is_ok() {
                scp_host::lock(&self.apps.unserved).record_success(target.head.volume);
            } else if !targets.is_ready(target.head.volume) {
                scp_host::lock(&self.apps.unserved).record_failure(target.head.volume);
            }
        }

        for ((name, _), outcome) in wanted.iter().zip(served) {
            outcome.with_context(|| format!("iSCSI export {name} is not served"))?;
        }

        stopped.into_iter().collect::<Result<(), _>>().context("a former iSCSI target does not end")
    }
}

impl Service for IscsiProcesses {
    const NAME: &str = "iscsi";

    async fn reconcile(&mut self) -> Result<()> {
        if freshness::is_caught_up(&self.fresh) {
            self.known = Some(self.published.state());
        }
        let Some(state) = self.known.clone() else { return Ok(()) };
        let outcome = self.serve(&state).await;
        self.has_failed = outcome.is_err();
        outcome
    }

    async fn wait(&mut self) {
        if self.known.is_none() || self.has_failed || !freshness::is_caught_up(&self.fresh) {
            return tokio::time::sleep(ROUND_INTERVAL).await;
        }

        let mut applied = self.published.applied();
        let is_same = || {
            let Some(known) = &self.known else { return false };
            known.storage.volumes.ptr_eq(&self.published.state().storage.volumes)
        };
        let changed = async { while is_same() && applied.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(PROBE_INTERVAL, changed).await;
    }
}
