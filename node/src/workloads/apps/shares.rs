//! Serves the shares whose heads are on this node, and keeps those mounted that its instances and jobs use.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use futures::future::join_all;
use scp_model::{NodeId, ResourceId, Unit, app::Template, volume::Volume};
use scp_share::{LocalUse, Server};
use scp_state::State;
use tokio::{sync::watch, time::Instant};

use super::Applications;
use crate::{
    consensus::{freshness, machine::Published, proposer::Proposer},
    startup::services::Service,
};

/// Interval between reconciliations. It is short because it adds to the duration of a share's failover.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which a served or mounted share is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a share that seems unused is unmounted, because an instance that this service has not seen
/// yet may have just mounted it.
const UNMOUNT_AFTER: Duration = Duration::from_secs(10);

pub(super) struct ShareProcesses {
    apps: Arc<Applications>,
    me: NodeId,
    published: Published,
    fresh: watch::Receiver<Option<Instant>>,
    /// The last state that was known to be current.
    known: Option<Arc<State>>,
    unused_since: BTreeMap<ResourceId, Instant>,
    has_failed: bool,
}

impl ShareProcesses {
    pub(super) fn new(
        apps: Arc<Applications>,
        proposer: &Proposer,
        fresh: watch::Receiver<Option<Instant>>,
    ) -> Self {
        let me = proposer.me();
        let published = proposer.published.clone();
        *scp_host::lock(&apps.published) = Some(published.clone());
        Self { apps, me, published, fresh, known: None, unused_since: BTreeMap::new(), has_failed: false }
    }

    fn servers(&self, state: &State) -> Vec<Server> {
        let local = state.local_apps();
        let mounted = mounted_in_city(state);
        let heads = state.units_on(self.me).filter_map(|unit| {
            let Unit::Head(volume) = unit else { return None };
            let spec = state.spec_of::<Volume>(volume)?;

            if !state.is_share_in_use(volume) {
                return None;
            }

            if state.storage.volumes.get(&volume)?.server != Some(self.me) {
                return None;
            }

            let head_socket = self.apps.volumes.paths().guest_socket(volume);
            let local_use = match (local.contains_key(&volume), mounted.contains(&volume)) {
                (false, _) => LocalUse::None,
                (true, true) => LocalUse::Also,
                (true, false) => LocalUse::Only,
            };
            let epoch = state.grant(unit, self.me)?;
            Some(Server { volume, epoch, size_mib: spec.size_mib, head_socket, local_use })
        });

        heads.collect()
    }

    /// The shares of all releases of the applications that have instances here, including evicted ones.
    fn used(&self, state: &State) -> BTreeSet<ResourceId> {
        let units = state.units_on(self.me).chain(state.evictions_on(self.me).map(|eviction| eviction.unit));
        let apps =
            units.filter_map(|unit| if let Unit::Instance(key) = unit { state.app(key.app) } else { None });
        apps.flat_map(|app| app.status.releases.values())
            .flat_map(|release| mounted_by(&release.template))
            .collect()
    }

    async fn serve(&self, state: &State) -> Result<()> {
        let shares = &self.apps.shares;
        let wanted = self.servers(state);
        let is_wanted = |volume: ResourceId| wanted.iter().any(|server| server.volume == volume);
        let unwanted = shares.served().into_iter().filter(|(volume, _)| !is_wanted(*volume));
        let stopped = join_all(unwanted.map(|(volume, _)| shares.stop_serving(volume)).collect::<Vec<_>>());
        let served = join_all(wanted.iter().map(|server| shares.serve(server)).collect::<Vec<_>>());
        let (stopped, served) = tokio::join!(stopped, served);

        for (server, outcome) in wanted.iter().zip(&served) {
            if outcome.is_ok() {
                scp_host::lock(&self.apps.unserved).record_success(server.volume);
            } else if !shares.is_running(server.volume) {
                scp_host::lock(&self.apps.unserved).record_failure(server.volume);
            }
        }

        for (server, outcome) in wanted.iter().zip(served) {
            let name = state.name_of(Unit::Head(server.volume).subject()).map(ToString::to_string);
            outcome.with_context(|| format!("share {} is not served", name.unwrap_or_default()))?;
        }

        stopped.into_iter().collect::<Result<(), _>>().context("a share's former server does not end")
    }

    async fn keep_mounts(&mut self, state: &State) -> Result<()> {
        let mut used = self.used(state);
        let mounted = self.apps.shares.mounted();
        used.extend(self.apps.leased_shares());
        self.unused_since.retain(|volume, _| mounted.contains(volume) && !used.contains(volume));

        let mut outcome = Ok(());
        for volume in mounted {
            if used.contains(&volume) {
                outcome = outcome.and(self.apps.shares.mount(volume).await.map(drop));
                continue;
            }

            let unused_for = self.unused_since.entry(volume).or_insert_with(Instant::now).elapsed();
            if unused_for >= UNMOUNT_AFTER {
                outcome = outcome.and(self.apps.shares.unmount(volume).await);
            }
        }

        outcome.context("a share's mount does not work")
    }
}

/// The shares that instances reach over the network.
fn mounted_by(template: &Template) -> impl Iterator<Item = ResourceId> {
    template.shares().filter(|share| Some(*share) != template.local_share())
}

fn mounted_in_city(state: &State) -> BTreeSet<ResourceId> {
    state.apps().flat_map(|app| app.active_templates()).flat_map(mounted_by).collect()
}

impl Service for ShareProcesses {
    const NAME: &str = "shares";

    async fn reconcile(&mut self) -> Result<()> {
        if freshness::is_caught_up(&self.fresh) {
            self.known = Some(self.published.state());
        }
        let Some(state) = self.known.clone() else { return Ok(()) };
        let outcome = self.serve(&state).await.and(self.keep_mounts(&state).await);
        self.has_failed = outcome.is_err();
        outcome
    }

    async fn wait(&mut self) {
        let known = match &self.known {
            Some(known) if !self.has_failed => known,
            Some(_) | None => return tokio::time::sleep(ROUND_INTERVAL).await,
        };

        let mut applied = self.published.applied();
        let is_same = || {
            let state = self.published.state();
            known.storage.volumes.ptr_eq(&state.storage.volumes) && known.resources.ptr_eq(&state.resources)
        };
        let changed = async { while is_same() && applied.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(PROBE_INTERVAL, changed).await;

        if !freshness::is_caught_up(&self.fresh) {
            tokio::time::sleep(ROUND_INTERVAL).await;
        }
    }
}
