//! The cluster of a dry run. It passes on only what is listed here as a query, so a new kind of request to a node is withheld.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use axum::{body::Body, http};
use bytes::Bytes;
use scp_backend::{
    Agreement, ByteStream, CityQuestion, Cluster, ClusterError, Connections, Consensus, Consistency, Contact,
    Credentials, Duplex, Federation, JoinHint, LiveNode, Nodes, OpenFolder, OpenedFolder, Placement,
    SavedVolume, ServerCopy, ServiceHealth, SignedTreaty, Snapshot, Storage, TreatyTerms, VmCapture,
    audit::{AuditFound, AuditSearch},
    requests::NodeRequest,
};
use scp_model::{
    Actor, Answer, Command, Digest, ImageId, JoinTokenId, NodeId, ProjectId, Proposal, Report, RequestId,
    ResourceId, ResourceKey, Text, Timestamp, VmId,
    app::InstanceKey,
    command::RemoveNode,
    compliance::approval::ApprovalNeed,
    encryption::keys::KeyName,
    fact::ReportBatch,
    health::{
        alert::Alert,
        impact::{Departure, Impact},
    },
    image::{Firmware, Image, ImageContent},
    node::disk::DiskSource,
    unit::explain::{CopiesExplanation, Explanation},
    vm::snapshot::SnapshotConsistency,
    volume::snapshot::{SnapshotOwner, SnapshotReport, TakenSnapshot},
};
use scp_state::State;
use tokio::sync::watch;
use uuid::Uuid;

use super::Withheld;

pub(crate) struct DryCluster {
    real: Arc<dyn Cluster>,
    private: Mutex<Private>,
    applied: watch::Sender<u64>,
}

struct Private {
    state: Arc<State>,
    effects: Effects,
    /// The approval that the latest request lacked.
    need: Option<ApprovalNeed>,
}

/// What a handler has tried to do outside the state.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) withheld: Vec<Withheld>,
    /// It tried something that [`Withheld`] cannot describe.
    pub(super) has_unknown: bool,
}

/// The error of a withheld effect. It ends the handler, and reaches no user.
fn not_done() -> ClusterError {
    ClusterError::refused("a dry run changes nothing")
}

impl DryCluster {
    pub(super) fn new(real: Arc<dyn Cluster>, state: Arc<State>) -> Self {
        let applied = watch::Sender::new(state.index);
        let private = Mutex::new(Private { state, effects: Effects::default(), need: None });
        Self { real, private, applied }
    }

    fn private(&self) -> MutexGuard<'_, Private> {
        self.private.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn state(&self) -> Arc<State> {
        self.private().state.clone()
    }

    pub(super) fn edit<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut private = self.private();
        let result = change(Arc::make_mut(&mut private.state));
        self.applied.send_replace(private.state.index);
        result
    }

    pub(super) fn take_effects(&self) -> Effects {
        take(&mut self.private().effects)
    }

    pub(crate) fn note_need(&self, need: ApprovalNeed) {
        self.private().need = Some(need);
    }

    pub(super) fn take_need(&self) -> Option<ApprovalNeed> {
        self.private().need.take()
    }

    fn apply(&self, proposal: &Proposal) -> Answer {
        self.edit(|state| {
            let index = state.index + 1;
            state.apply(index, proposal).answer
        })
    }

    fn withhold<T>(&self, effect: Withheld) -> Result<T, ClusterError> {
        let mut private = self.private();
        if !private.effects.withheld.contains(&effect) {
            private.effects.withheld.push(effect);
        }
        Err(not_done())
    }

    /// Refuses an effect that leaves the request without a dry run.
    pub(crate) fn deny<T>(&self) -> Result<T, ClusterError> {
        self.private().effects.has_unknown = true;
        Err(not_done())
    }
}

#[async_trait]
impl Consensus for DryCluster {
    fn node(&self) -> NodeId {
        self.real.node()
    }

    fn now(&self) -> Timestamp {
        self.real.now()
    }

    async fn propose(&self, proposal: Proposal) -> Result<Answer, ClusterError> {
        let state = self.state();
        if let Some(rejection) = self.real.precheck(&proposal.command).await? {
            return Ok(Answer { index: state.index, result: Err(rejection) });
        }

        let needed = proposal.command.level();
        if needed > state.level {
            let behind = state.held_back_by(needed, self.now()).map(|node| node.profile.name.to_string());
            return Err(ClusterError::LevelTooLow { needed, level: state.level, behind: behind.collect() });
        }

        if let Command::RemoveNode(RemoveNode { node, force: false }) = proposal.command
            && state.nodes.get(&node).is_some_and(|node| node.is_up() && node.draining)
            && self.impact(&state, node, Departure::Removal).has_only_surplus()
        {
            return self.withhold(Withheld::Removal(node));
        }

        Ok(self.apply(&proposal))
    }

    async fn read(&self, _: Consistency) -> Result<Snapshot, ClusterError> {
        Ok(Snapshot { state: self.state(), age_ms: 0 })
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn agreement(&self) -> Agreement {
        self.real.agreement()
    }

    async fn search_audit(&self, _: AuditSearch) -> Result<AuditFound, ClusterError> {
        self.deny()
    }
}

#[async_trait]
impl Nodes for DryCluster {
    async fn send(
        &self,
        node: NodeId,
        request: NodeRequest,
        timeout: Duration,
    ) -> Result<Bytes, ClusterError> {
        match request {
            NodeRequest::CheckRestore(_)
            | NodeRequest::GetKeyStanding(_)
            | NodeRequest::GetMailQueue(_)
            | NodeRequest::InspectCertificate(_)
            | NodeRequest::ListShareClients(_) => self.real.send(node, request, timeout).await,

            // These only add to a response, which nobody reads.
            NodeRequest::GetBackupPassword(_) | NodeRequest::RunProbes(_) => Err(not_done()),

            NodeRequest::Reboot(_) => self.withhold(Withheld::Restart(node)),
            NodeRequest::ShutDown(_) => self.withhold(Withheld::Shutdown(node)),
            NodeRequest::FormatDisk(_) => self.withhold(Withheld::NewDisk(node)),
            NodeRequest::AttachDisk(order) => self.withhold(match order.source {
                DiskSource::Lun { may_overwrite: true, .. } => Withheld::NewDisk(node),
                DiskSource::Lun { may_overwrite: false, .. } => Withheld::NewLun(node),
                DiskSource::LogicalVolume { .. } => Withheld::LogicalVolume(node),
            }),
            NodeRequest::ZeroDamagedBlocks(order) => self.withhold(Withheld::Zeroing(order.volume)),
            NodeRequest::PrepareAuthority(_) => self.withhold(Withheld::NewAuthority),
            _ => self.deny(),
        }
    }

    fn services(&self) -> Vec<ServiceHealth> {
        self.real.services()
    }

    fn copies(&self) -> Vec<ServerCopy> {
        self.real.copies()
    }

    fn live_nodes(&self) -> BTreeMap<NodeId, LiveNode> {
        self.real.live_nodes()
    }

    async fn contacts(&self) -> BTreeMap<NodeId, Contact> {
        self.real.contacts().await
    }

    async fn test_alert(&self, _: &Alert, _: Option<ProjectId>) -> Result<(), Text> {
        self.deny().map_err(|error| Text::of(&error))
    }

    async fn servers_there(&self, nodes: Vec<NodeId>) -> BTreeSet<NodeId> {
        self.real.servers_there(nodes).await
    }
}

#[async_trait]
impl Placement for DryCluster {
    fn impact(&self, state: &State, node: NodeId, departure: Departure) -> Impact {
        self.real.impact(state, node, departure)
    }

    async fn explain(&self, state: &State, vm: VmId) -> Result<Explanation, ClusterError> {
        self.real.explain(state, vm).await
    }

    fn explain_copies(&self, state: &State, key: ResourceKey) -> Result<CopiesExplanation, ClusterError> {
        self.real.explain_copies(state, key)
    }
}

#[async_trait]
impl Credentials for DryCluster {
    /// A signature that nobody accepts.
    fn sign(&self, _: &[u8]) -> [u8; 64] {
        [0; 64]
    }

    fn open_secret(&self, key: KeyName, value: &[u8]) -> Result<Vec<u8>, ClusterError> {
        self.real.open_secret(key, value)
    }

    /// Leaves the secret unencrypted, because the real node would create the project's key. The copy is never stored.
    /// The added space keeps a right guess from equalling the stored secret in a city without encryption.
    async fn seal_secret(&self, _: KeyName, value: String) -> Result<String, ClusterError> {
        Ok(format!("{value} "))
    }

    fn certificate(&self) -> Result<String, ClusterError> {
        self.real.certificate()
    }

    fn database_authority(&self) -> Result<String, ClusterError> {
        self.real.database_authority()
    }

    fn join_hint(&self) -> JoinHint {
        self.real.join_hint()
    }

    fn join_token_text(&self, id: JoinTokenId, secret: &[u8; 16]) -> String {
        self.real.join_token_text(id, secret)
    }
}

#[async_trait]
impl Storage for DryCluster {
    async fn take_image(&self, _: ImageId, _: ByteStream) -> Result<ImageContent, ClusterError> {
        self.deny()
    }

    async fn take_disk(&self, _: ImageId, _: ByteStream) -> Result<ImageContent, ClusterError> {
        self.deny()
    }

    async fn image_piece(&self, _: &Image, _: Digest) -> Result<Bytes, ClusterError> {
        self.deny()
    }

    async fn firmware(&self, _: ImageId) -> Option<Result<Firmware, Text>> {
        None
    }

    async fn read_volume(&self, _: ResourceId) -> Result<(u64, ByteStream), ClusterError> {
        self.deny()
    }

    async fn capture_vm(&self, _: VmId, _: &[ResourceId]) -> Result<VmCapture, ClusterError> {
        self.deny()
    }

    /// Records in the copy what the node reports when all replicas have taken a snapshot.
    async fn take_snapshot(
        &self,
        _: Option<VmId>,
        volumes: &[ResourceId],
        owner: SnapshotOwner,
    ) -> Result<Option<TakenSnapshot>, ClusterError> {
        let state = self.state();
        let id = ImageId(Uuid::now_v7());
        let mut reports = Vec::new();
        for &volume in volumes {
            let Some(status) = state.storage.volumes.get(&volume) else { return Ok(None) };
            let holders = status.replicas.keys().copied().collect();
            let steps = [SnapshotReport::Begin(owner), SnapshotReport::Taken { head: status.epoch, holders }];
            reports.extend(steps.map(|report| Report::Snapshot { volume, id, report }));
        }

        let node = self.node();
        let time = self.now();
        let command = Command::Report(ReportBatch { node, reports });
        let report = Proposal { request: RequestId(Uuid::new_v4()), actor: Actor::Node(node), time, command };
        let taken = TakenSnapshot { id, at: time, consistency: SnapshotConsistency::Crash };
        Ok(self.apply(&report).result.is_ok().then_some(taken))
    }

    /// Assumes that the folder accepts backups, because opening it writes to it.
    async fn open_backup_folder(&self, _: OpenFolder) -> Result<OpenedFolder, ClusterError> {
        Ok(OpenedFolder { repository: Digest::default(), key: String::new(), wrapped_key: None })
    }

    async fn backups(&self, schedule: ResourceId) -> Result<Vec<SavedVolume>, ClusterError> {
        self.real.backups(schedule).await
    }

    async fn read_backup(&self, _: ResourceId, _: SavedVolume) -> Result<(u64, ByteStream), ClusterError> {
        self.deny()
    }
}

#[async_trait]
impl Connections for DryCluster {
    async fn console(&self, _: VmId) -> Result<Box<dyn Duplex>, ClusterError> {
        self.deny()
    }

    async fn screen(&self, _: VmId) -> Result<Box<dyn Duplex>, ClusterError> {
        self.deny()
    }

    async fn connect(&self, _: VmId, _: u16) -> Result<Box<dyn Duplex>, ClusterError> {
        self.deny()
    }

    async fn connect_database(&self, _: ResourceId) -> Result<Box<dyn Duplex>, ClusterError> {
        self.deny()
    }

    async fn terminal(&self, _: NodeId, _: InstanceKey) -> Result<Box<dyn Duplex>, ClusterError> {
        self.deny()
    }
}

#[async_trait]
impl Federation for DryCluster {
    async fn offer_treaty(&self, _: TreatyTerms, _: &str, _: &str) -> Result<String, ClusterError> {
        self.deny()
    }

    /// The signed treaty goes only into the copy and the dropped response.
    async fn sign_treaty(
        &self,
        document: &str,
        controller: Option<&str>,
        by: &str,
    ) -> Result<SignedTreaty, ClusterError> {
        self.real.sign_treaty(document, controller, by).await
    }

    async fn ask_city(&self, _: CityQuestion) -> Result<http::Response<Body>, ClusterError> {
        self.deny()
    }
}
