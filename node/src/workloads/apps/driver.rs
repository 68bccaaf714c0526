//! Executes the agent's ops on instances, with the archives, shares and network ports that they need.

use std::{collections::BTreeMap, io, os::unix::fs::PermissionsExt, sync::Arc, time::Duration};

use async_trait::async_trait;
use scp_app::{Inputs, LocalShare};
use scp_model::{
    Digest, Fact, Op, Unit,
    app::{
        InstanceKey,
        order::{EnsureInstance, InstanceFact, InstanceRun},
        service::ServiceFact,
    },
};
use scp_vm::{Driver, DriverError};
use tokio::{sync::mpsc, time::Instant};
use tokio_util::io::ReaderStream;

use super::{Applications, written_files::EarlyCopies};

/// Polling interval. It is short because a rollout waits for each instance's first report.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL_AT_REST: Duration = Duration::from_millis(500);
/// Each change of an instance's status is sent to the agent a second time after this delay, because an older
/// observation may have overwritten the first.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
const EVENTS_MAX: usize = 256;
const READ_BYTES: usize = 1 << 20;

/// The last observed status of an instance.
struct KnownStatus {
    run: InstanceRun,
    /// When the status is sent a second time. `None` once that has happened.
    repeat_at: Option<Instant>,
}

pub struct InstanceDriver(pub Arc<Applications>);

impl Applications {
    /// The live release's code, unless it is damaged here. A push must work without it.
    async fn intact_base(&self, order: &EnsureInstance) -> Option<Digest> {
        let code = order.base?;
        let as_live = EnsureInstance { code, ..order.clone() };
        if self.instances.archives_to_unpack(&as_live).ok()?.contains(&code) {
            self.images.verify_base(code).await.ok()?;
        }
        Some(code)
    }

    async fn ensure(&self, order: &EnsureInstance) -> io::Result<InstanceFact> {
        let file = |digest: Digest| self.archive_file(digest);
        for digest in self.instances.archives_to_unpack(order)? {
            self.images.verify_base(digest).await.map_err(io::Error::other)?;
        }

        let port = order.card.as_ref().map(|card| card.port);
        let mut inputs = Inputs {
            code: file(order.code),
            root: order.root.map(file),
            base: self.intact_base(order).await.map(file),
            shares: BTreeMap::new(),
            local_share: order.local_share().map(|share| {
                let scp_share::Local { server, path, users, owner } = self.shares.local(share);
                LocalShare { server, path, users, owner }
            }),
            link: port.map(scp_network::tap),
            mtu: self.networks.as_ref().map_or(0, |networks| networks.mtu()),
            baseline: Box::pin(self.baseline(order)).await,
        };

        let shares = order
            .mounts
            .iter()
            .map(|mount| mount.share)
            .chain(order.persistence.iter().map(|persistence| persistence.share));
        for share in shares.filter(|share| Some(*share) != order.local_share()) {
            let mut dir = self.shares.mount(share).await?;
            if scp_mutant::on("share-is-local") {
                dir = self.router_run.with_file_name(share.to_string());
                tokio::fs::create_dir_all(&dir).await?;
                tokio::fs::set_permissions(&dir, PermissionsExt::from_mode(0o777)).await?;
            }
            inputs.shares.insert(share, dir);
        }

        // Wait for the port first. An interface whose port is not yet in the network configuration would be
        // deleted as stray.
        if let Some(port) = port {
            self.networks_with(port).await?;
        }

        let snapshots = scp_host::lock(&self.snapshots).upgrade();
        if let Some(snapshots) = snapshots {
            Box::pin(snapshots.before_merge(order.key)).await?;
        }

        let fact = self.instances.ensure(order, &inputs).await?;
        if fact.run == InstanceRun::Starting
            && let Some(port) = port
            && let Err(error) = self.networks_with(port).await?.plug(port).await
        {
            // Removing the instance interrupts nothing: its program starts only once the network link is connected.
            self.instances.remove(order.key).await?;
            return Err(io::Error::other(error));
        }
        Ok(fact)
    }

    pub(crate) fn services(&self, key: InstanceKey) -> Vec<ServiceFact> {
        self.instances.services(key)
    }

    pub(crate) fn replaced_files(&self, key: InstanceKey) -> u64 {
        self.instances.replaced_files(key)
    }

    async fn store_build(&self, key: InstanceKey) -> io::Result<Fact> {
        let file = tokio::fs::File::open(self.instances.build_result(key)).await?;
        let state = scp_host::lock(&self.published).as_ref().map(|published| published.state());
        let project = state.and_then(|state| state.project_of(Unit::Instance(key).subject()));
        let _arrival = project.map(|project| self.images.disk().charge(key.archive(), project));
        let stored =
            self.images.take_disk(key.archive(), ReaderStream::with_capacity(file, READ_BYTES)).await;
        Ok(Fact::BuildStored { key, content: stored.map_err(io::Error::other)? })
    }

    pub(super) async fn instance_facts(self: &Arc<Self>) -> io::Result<Vec<InstanceFact>> {
        let apps = self.clone();
        tokio::task::spawn_blocking(move || apps.instances.observe()).await.map_err(io::Error::other)?
    }

    /// Polls the instances and sends their status changes to `events`, until the receiver is dropped.
    async fn watch(self: Arc<Self>, events: mpsc::Sender<Fact>) {
        let mut known: BTreeMap<InstanceKey, KnownStatus> = BTreeMap::new();
        let mut support = self.support();
        let mut early_copies = EarlyCopies::new();
        while !events.is_closed() {
            let is_busy = known.values().any(|status| status.run == InstanceRun::Starting);
            tokio::time::sleep(if is_busy { POLL_INTERVAL } else { POLL_INTERVAL_AT_REST }).await;

            let Ok(facts) = self.instance_facts().await else { continue };
            self.copy_early(facts.iter().map(|fact| fact.key).collect(), &mut early_copies);

            let mut before = std::mem::take(&mut known);
            let mut news = Vec::new();
            for InstanceFact { key, run } in facts {
                let unchanged = before.remove(&key).filter(|status| status.run == run);
                let (is_due, repeat_at) = match unchanged {
                    None => (true, Some(Instant::now() + REPEAT_AFTER)),
                    Some(KnownStatus { repeat_at: Some(at), .. }) if at <= Instant::now() => (true, None),
                    Some(status) => (false, status.repeat_at),
                };
                if is_due {
                    news.push(Fact::Instance(InstanceFact { key, run: run.clone() }));
                }
                known.insert(key, KnownStatus { run, repeat_at });
            }

            news.extend(before.into_keys().map(|key| Fact::UnitGone { unit: Unit::Instance(key) }));
            let former = std::mem::replace(&mut support, self.support());
            if former != support {
                news.push(Fact::AppSupport(support.clone()));
            }

            // Drop facts that do not fit in the channel. The next observation finds them again.
            for fact in news {
                let _ = events.try_send(fact);
            }
        }
    }
}

#[async_trait]
impl Driver for InstanceDriver {
    async fn carry_out(&self, op: &Op) -> Result<Vec<Fact>, DriverError> {
        match op {
            Op::EnsureInstance(order) => {
                let started = self.0.ensure(order).await;
                let fact = started.map_err(|error| DriverError::retryable("starting the instance", error))?;
                Ok(vec![Fact::Instance(fact)])
            }
            Op::StoreBuild(key) => {
                let stored = self.0.store_build(*key).await;
                let fact =
                    stored.map_err(|error| DriverError::retryable("storing the build's result", error))?;
                Ok(vec![Fact::ImageHeld { image: key.archive() }, fact])
            }
            Op::RemoveUnit { unit: unit @ Unit::Instance(key), .. } => {
                let removed = self.0.remove_instance(*key).await;
                removed.map_err(|error| DriverError::retryable("removing the instance", error))?;
                Ok(vec![Fact::UnitGone { unit: *unit }])
            }
            _ => Err(DriverError::terminal(
                "carrying out an op on an instance",
                "this op is about something else",
            )),
        }
    }

    async fn observe(&self) -> Result<Vec<Fact>, DriverError> {
        let facts = self.0.instance_facts().await;
        let facts = facts.map_err(|error| DriverError::retryable("looking at instances", error))?;
        Ok(facts.into_iter().map(Fact::Instance).chain([Fact::AppSupport(self.0.support())]).collect())
    }

    fn events(&self) -> Option<mpsc::Receiver<Fact>> {
        let (facts, events) = mpsc::channel(EVENTS_MAX);
        tokio::spawn(self.0.clone().watch(facts));
        Some(events)
    }
}

/// Wraps the volume driver to stop a share's NFS server before the volume's head, so that the file system is
/// unmounted cleanly.
pub struct VolumesAndShares(pub Arc<Applications>);

#[async_trait]
impl Driver for VolumesAndShares {
    async fn carry_out(&self, op: &Op) -> Result<Vec<Fact>, DriverError> {
        if let Op::RemoveUnit { unit: Unit::Head(volume), epoch } = op
            && self.0.shares.served().iter().any(|(served, since)| served == volume && since <= epoch)
        {
            let stopped = self.0.shares.stop_serving(*volume).await;
            stopped.map_err(|error| DriverError::retryable("stopping the share's server", error))?;
        }

        if let Op::RemoveUnit { unit: Unit::Head(volume), epoch } = op
            && self.0.iscsi.served().iter().any(|(served, since)| served == volume && since <= epoch)
        {
            let stopped = self.0.iscsi.stop_serving(*volume).await;
            stopped.map_err(|error| DriverError::retryable("stopping the iSCSI target", error))?;
        }

        if let Op::EnsureReplica(order) = op
            && let Some((_, digest)) = order.base
        {
            self.0.images.until_readable(digest).await?;
            if !self.0.volumes.paths().copy(order.volume, order.epoch).exists() {
                self.0.images.verify_before_use(digest).await?;
            }
        }

        self.0.volumes.carry_out(op).await
    }

    async fn observe(&self) -> Result<Vec<Fact>, DriverError> {
        self.0.volumes.observe().await
    }

    fn events(&self) -> Option<mpsc::Receiver<Fact>> {
        self.0.volumes.events()
    }
}
