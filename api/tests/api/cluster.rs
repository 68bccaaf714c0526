//! In-process test cluster: applies every command immediately, and supports fault injection.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use axum::{
    Router,
    body::{Body, Bytes},
    http,
};
use ed25519_dalek::{Signer, SigningKey};
use scp_api_core::cities::FromCity;
use scp_backend::{
    Agreement, CityQuestion, ClusterError, Consensus, Consistency, Contact, Credentials, Federation,
    JoinHint, LiveNode, Nodes, Placement, SavedVolume, ServerCopy, ServiceHealth, SignedTreaty, Snapshot,
    TreatyTerms, VmStats,
    audit::{AuditCheck, AuditEntry, AuditFound, AuditSearch},
    history::Row,
    probe::{Outcome, Target},
    records::{Found, Record},
    requests::{NodeRequest, Request},
    vault::{
        VaultReply, VaultRequest,
        repository::{RepositoryReply, RepositoryRequest},
    },
};
use scp_model::{
    Actor, Answer, Command, ImageId, JoinTokenId, NodeId, Proposal, PublicKey, RequestId, ResourceKey,
    Timestamp, VmId,
    health::{
        alert::Alert,
        impact::{Departure, Impact},
    },
    unit::explain::{CopiesExplanation, Explanation, NodeVerdict, Obstacle},
};
use scp_state::{State, node_id_of};
use tokio::sync::{Barrier, mpsc, oneshot, watch};
use tower::ServiceExt;
use uuid::Uuid;

use crate::{city::name, cluster_replies};

/// Initial time of the test clock: 2026-01-01.
pub const BEGINNING: u64 = 1_767_225_600_000;

/// A fault to inject into the next call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    NoQuorum,
    ReadOnly,
    Overloaded,
    /// The command is applied, and the answer is lost.
    AnswerLost,
    Panic,
    /// The call never returns.
    Hang,
    /// The command is applied, and no answer ever comes.
    AppliedAndHang,
}

pub type Intercepted = (Proposal, oneshot::Sender<Result<Answer, ClusterError>>);

pub struct TestCluster {
    pub key: SigningKey,
    pub node: NodeId,
    pub state: Mutex<State>,
    applied: watch::Sender<u64>,
    pub now: AtomicU64,
    fault: Mutex<Option<Fault>>,
    meeting: Mutex<Option<Arc<Barrier>>>,
    /// The number of proposals, without the audit records of refused requests.
    pub proposals: AtomicU64,
    /// The number of reboots, which is also the boot id of every server.
    pub reboots: AtomicU64,
    pub upgrades: Mutex<BTreeMap<NodeId, scp_backend::upgrade::Status>>,
    pub is_disk_full: Mutex<bool>,
    /// Receives all proposals, and answers them in place of the cluster.
    pub interceptor: OnceLock<mpsc::Sender<Intercepted>>,
    pub images: Mutex<BTreeMap<ImageId, Bytes>>,
    pub quorum: Mutex<bool>,
    /// The staleness that reads report while there is no quorum, in milliseconds.
    pub outage_ms: AtomicU64,
    voters: Mutex<Vec<NodeId>>,
    leader: Mutex<NodeId>,
    /// The free disk space that the node reports.
    pub disk_mib_free: Mutex<Option<u64>>,
    /// The addresses that are connected to every share.
    pub share_clients: Mutex<Vec<std::net::IpAddr>>,
    pub problems: Mutex<Vec<scp_backend::server_health::ServerProblem>>,
    /// The nodes' reachability and status, as this node sees them.
    pub contacts: Mutex<BTreeMap<NodeId, Contact>>,
    /// The audit log.
    pub audit: Mutex<Vec<AuditEntry>>,
    /// The ranges of audit entries that each node lacks.
    pub audit_gaps: Mutex<BTreeMap<NodeId, Vec<(u64, u64)>>>,
    /// The backups in the folder /mnt/backup.
    pub backups: Mutex<Vec<SavedVolume>>,
    /// The partner city's router, which receives this city's queries. The treaty has the same id there.
    pub partner: OnceLock<Router>,
    /// Modifies the state that reads return, to simulate the scheduler and the nodes.
    pub seen_as: OnceLock<fn(&mut State, NodeId)>,
    /// Decides the outcome of each probe. Returning `None` simulates nodes whose release does not support probes.
    pub probes: Mutex<fn(&Target) -> Option<Outcome>>,
    /// The metrics history that each node returns for any object; `None` makes the node hang.
    pub history: Mutex<BTreeMap<NodeId, Option<Vec<Row>>>>,
    /// What each node has counted of any object.
    pub tallies: Mutex<scp_backend::history::TallyReport>,
    /// The past verdicts that each node returns for any service.
    pub spans: Mutex<Vec<scp_backend::availability::Span>>,
    /// What the local node reports about space.
    pub space: Mutex<Vec<scp_backend::space::SpaceReport>>,
}

impl TestCluster {
    pub fn new(seed: u8) -> Self {
        let key = SigningKey::from_bytes(&[seed; 32]);
        let node = node_id_of(&PublicKey(key.verifying_key().to_bytes()));
        Self {
            key,
            node,
            state: Mutex::default(),
            applied: watch::Sender::new(0),
            now: AtomicU64::new(BEGINNING),
            fault: Mutex::new(None),
            meeting: Mutex::new(None),
            proposals: AtomicU64::new(0),
            upgrades: Mutex::default(),
            reboots: AtomicU64::new(0),
            is_disk_full: Mutex::new(false),
            interceptor: OnceLock::new(),
            images: Mutex::default(),
            quorum: Mutex::new(true),
            outage_ms: AtomicU64::new(7000),
            voters: Mutex::new(vec![node]),
            leader: Mutex::new(node),
            disk_mib_free: Mutex::default(),
            share_clients: Mutex::default(),
            problems: Mutex::default(),
            contacts: Mutex::default(),
            audit: Mutex::default(),
            audit_gaps: Mutex::default(),
            partner: OnceLock::new(),
            backups: Mutex::default(),
            probes: Mutex::new(|_| Some(Outcome::Passed)),
            history: Mutex::default(),
            tallies: Mutex::default(),
            spans: Mutex::default(),
            space: Mutex::default(),
            seen_as: OnceLock::new(),
        }
    }

    /// An independent cluster with a copy of this one's data, and the same partner.
    pub fn fork(&self) -> Self {
        Self {
            state: self.snapshot().into(),
            audit: self.audit.lock().expect("no panic").clone().into(),
            images: self.images.lock().expect("no panic").clone().into(),
            backups: self.backups.lock().expect("no panic").clone().into(),
            partner: self.partner.clone(),
            ..Self::new(1)
        }
    }

    /// Replaces the state, and clears the audit log.
    pub fn reset(&self, state: State) {
        self.applied.send_replace(state.index);
        *self.state.lock().expect("no panic") = state;
        self.audit.lock().expect("no panic").clear();
    }

    pub fn fail_next(&self, fault: Fault) {
        *self.fault.lock().expect("no panic") = Some(fault);
    }

    /// Holds the next proposals back until `count` of them have arrived.
    pub fn gather(&self, count: usize) {
        *self.meeting.lock().expect("no panic") = Some(Arc::new(Barrier::new(count)));
    }

    pub fn set_voters(&self, voters: Vec<NodeId>) {
        *self.voters.lock().expect("no panic") = voters;
    }

    pub fn set_leader(&self, leader: NodeId) {
        *self.leader.lock().expect("no panic") = leader;
    }

    pub fn set_quorum(&self, there: bool) {
        *self.quorum.lock().expect("no panic") = there;
    }

    /// Applies a command as `actor`, bypassing the API's checks.
    pub fn apply_as(&self, actor: Actor, command: Command) -> Answer {
        let time = self.now();
        self.apply(Proposal { request: RequestId(Uuid::new_v4()), actor, time, command })
    }

    pub fn apply(&self, proposal: Proposal) -> Answer {
        let mut state = self.state.lock().expect("no panic");
        let index = state.index + 1;
        let scp_state::Applied { answer, audit, .. } = state.apply(index, &proposal);
        if let Some(audited) = audit {
            let note = scp_codec::from_payload(&audited.note).expect("a note");
            let redacted =
                audited.redacted.as_ref().map(|it| scp_codec::from_payload(it).expect("a proposal"));
            let proposal = redacted.unwrap_or(proposal);
            self.audit.lock().expect("no panic").push(AuditEntry {
                index,
                proposal,
                note,
                hash: audited.head,
            });
        }

        self.applied.send_replace(index);
        answer
    }

    pub fn must(&self, command: Command) {
        let answer = self.apply_as(Actor::Local(self.node), command);
        answer.result.expect("the test's own command is accepted");
    }

    pub fn advance_ms(&self, ms: u64) {
        self.now.fetch_add(ms, Ordering::Relaxed);
    }

    pub fn snapshot(&self) -> State {
        self.state.lock().expect("no panic").clone()
    }
}

fn lacks<T>(what: &str) -> Result<T, ClusterError> {
    Err(ClusterError::NotFound { why: format!("this server has no {what}; ask another one").into() })
}

#[async_trait]
impl Consensus for TestCluster {
    fn node(&self) -> NodeId {
        self.node
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.now.load(Ordering::Relaxed))
    }

    async fn propose(&self, proposal: Proposal) -> Result<Answer, ClusterError> {
        if !matches!(proposal.command, Command::RecordAttempt(_)) {
            self.proposals.fetch_add(1, Ordering::Relaxed);
        }

        let needed = proposal.command.level();
        let level = self.snapshot().level;
        if needed > level {
            return Err(ClusterError::LevelTooLow { needed, level, behind: Vec::new() });
        }

        if let Some(interceptor) = self.interceptor.get().filter(|it| !it.is_closed()) {
            let (reply, answer) = oneshot::channel();
            interceptor.send((proposal, reply)).await.map_err(|_| ClusterError::Overloaded)?;
            return answer.await.unwrap_or(Err(ClusterError::Overloaded));
        }

        let meeting = self.meeting.lock().expect("no panic").clone();
        if let Some(meeting) = meeting {
            meeting.wait().await;
            *self.meeting.lock().expect("no panic") = None;
        }

        let fault = self.fault.lock().expect("no panic").take();
        let why = || "the test wants it".into();
        match fault {
            None => Ok(self.apply(proposal)),
            Some(Fault::AnswerLost) => {
                self.apply(proposal);
                Err(ClusterError::NoQuorum { why: why() })
            }
            Some(Fault::NoQuorum) => Err(ClusterError::NoQuorum { why: why() }),
            Some(Fault::ReadOnly) => Err(ClusterError::ReadOnly { why: why() }),
            Some(Fault::Overloaded) => Err(ClusterError::Overloaded),
            Some(Fault::Panic) => panic!("the test wants it"),
            Some(Fault::Hang) => std::future::pending().await,
            Some(Fault::AppliedAndHang) => {
                self.apply(proposal);
                std::future::pending().await
            }
        }
    }

    async fn read(&self, consistency: Consistency) -> Result<Snapshot, ClusterError> {
        let quorum = *self.quorum.lock().expect("no panic");
        let age_ms = match (consistency, quorum) {
            (Consistency::Linearizable, false) => {
                return Err(ClusterError::NoQuorum { why: "the test wants it".into() });
            }
            (Consistency::Linearizable, true) => 0,
            (Consistency::Stale, true) => 7,
            (Consistency::Stale, false) => self.outage_ms.load(Ordering::Relaxed),
        };

        let mut state = self.snapshot();
        if let Some(change) = self.seen_as.get() {
            change(&mut state, self.node);
        }

        Ok(Snapshot { state: Arc::new(state), age_ms })
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn agreement(&self) -> Agreement {
        let quorum = *self.quorum.lock().expect("no panic");
        let applied = *self.applied.borrow();
        let leader = quorum.then_some(*self.leader.lock().expect("no panic"));
        let voters = self.voters.lock().expect("no panic").clone();
        Agreement { leader, term: 3, applied, voters, learners: Vec::new() }
    }

    async fn search_audit(&self, search: AuditSearch) -> Result<AuditFound, ClusterError> {
        let before = search.before.unwrap_or(u64::MAX);
        let all = self.audit.lock().expect("no panic");
        let is_wanted = |entry: &&AuditEntry| {
            entry.index < before && entry.proposal.time >= search.since && search.accepts(entry)
        };
        let mut wanted = all.iter().rev().filter(is_wanted);
        let entries = wanted.by_ref().take(search.most).cloned().collect();
        Ok(AuditFound { entries, more: wanted.next().is_some(), is_incomplete: false, check: None })
    }
}

#[async_trait]
impl Nodes for TestCluster {
    async fn send(&self, node: NodeId, request: NodeRequest, _: Duration) -> Result<Bytes, ClusterError> {
        let reply = match request {
            NodeRequest::GetConsoleLog(it) => it.reply(&format!("<html>{}", it.bytes_max).into_bytes()),
            NodeRequest::CheckAudit(it) => {
                if matches!(self.contacts.lock().expect("no panic").get(&node), Some(Contact::Silent(_))) {
                    return Err(ClusterError::NodeUnreachable {
                        node,
                        why: String::from("it is off").into(),
                    });
                }

                let missing =
                    self.audit_gaps.lock().expect("no panic").get(&node).cloned().unwrap_or_default();
                it.reply(&AuditCheck { files: 1, missing, ..AuditCheck::default() })
            }
            NodeRequest::GetVmStats(it) => it.reply(&VmStats { cpu_time_ms: 12, ..VmStats::default() }),
            NodeRequest::ListDevices(it) => it.reply(&Ok(cluster_replies::devices())),
            NodeRequest::FormatDisk(it) => it.reply(&cluster_replies::added(&it.device, it.disk)),
            NodeRequest::AttachDisk(it) => it.reply(&cluster_replies::added("/dev/sdb", it.disk)),
            NodeRequest::GetChapPassword(it) => it.reply(&Ok("sixteen-letters!".into())),
            NodeRequest::ListShareClients(it) => {
                it.reply(&Ok(self.share_clients.lock().expect("no panic").clone()))
            }
            NodeRequest::CompareReplicas(it) => it.reply(&Ok(None)),
            NodeRequest::ShutDown(it) => it.reply(&Ok(())),
            NodeRequest::GetOldestAuditTime(it) => it.reply(&None),
            NodeRequest::Reboot(it) => it.reply(&Err("this server cannot be restarted".into())),
            NodeRequest::GetBootId(it) => it.reply(&Ok(self.reboots.load(Ordering::Relaxed).to_string())),
            NodeRequest::UpgradePackages(it) => it.reply(&Ok(self.step_upgrade(node, it.step))),
            NodeRequest::RebootOnce(it) => {
                self.reboots.fetch_max(it.boot_id.parse::<u64>().expect("a boot id") + 1, Ordering::Relaxed);
                it.reply(&Ok(()))
            }
            NodeRequest::GetRecords(it) => {
                let rows = self.history.lock().expect("no panic").get(&node).cloned();
                let Some(rows) = rows.unwrap_or(Some(Vec::new())) else {
                    return std::future::pending().await;
                };
                let record = |object| Record { origin: node, object, rows: rows.clone() };
                let items = it.selection.objects(node).into_iter().map(record).collect();
                it.reply(&Found { replicas_of: Vec::new(), items })
            }
            NodeRequest::GetTallies(it) => it.reply(&self.tallies.lock().expect("no panic").clone()),
            NodeRequest::GetSpans(it) => {
                let items = self.spans.lock().expect("no panic").clone();
                it.reply(&Found { replicas_of: Vec::new(), items })
            }
            NodeRequest::GetSpace(it) => {
                let mut reports = self.space.lock().expect("no panic").clone();
                reports.retain(|report| {
                    node == self.node && it.full_by.is_none_or(|by| report.full_at.is_some_and(|at| at <= by))
                });
                it.reply(&reports)
            }
            NodeRequest::GetDiskContents(it) => it.reply(&Some(Vec::new())),
            NodeRequest::GetReadings(it) => it.reply(&cluster_replies::readings(node)),
            NodeRequest::UseHostedVault(it)
                if matches!(it.request, VaultRequest::Repository(RepositoryRequest::ListDirectories)) =>
            {
                it.reply(&Ok(VaultReply::Repository(RepositoryReply::Directories(Vec::new()))))
            }
            NodeRequest::UseHostedVault(it) if matches!(it.request, VaultRequest::Repository(_)) => {
                it.reply(&Ok(VaultReply::Repository(RepositoryReply::Page { files: Vec::new(), next: None })))
            }
            NodeRequest::UseHostedVault(it) => it.reply(&Ok(VaultReply::Listing(Default::default()))),
            NodeRequest::AskPartnerVault(it) => it.reply(&Ok(VaultReply::Listing(Default::default()))),
            NodeRequest::TestBackupTarget(it) => it.reply(&cluster_replies::findings(self, node, &it.test)),
            NodeRequest::GetBackupPassword(it) => it.reply(&Ok("restic-password".into())),
            NodeRequest::RunProbes(it) => {
                let outcomes: Option<_> =
                    it.targets.iter().map(*self.probes.lock().expect("no panic")).collect();
                it.reply(&outcomes.ok_or(ClusterError::Internal { why: "unknown request".into() })?)
            }
            NodeRequest::GetBackendHealth(it) => {
                let target = Target::Application { pool: it.pool.clone(), http: None };
                it.reply(&self.probes.lock().expect("no panic")(&target).map(|it| it == Outcome::Passed))
            }
            NodeRequest::GetAppServices(it) => it.reply(&Vec::new()),
            NodeRequest::GetReplacedFiles(it) => it.reply(&0),
            NodeRequest::SearchLog(it) => it.reply(&Default::default()),
            // A fake certificate chain is just the host name that it is valid for.
            NodeRequest::InspectCertificate(it) => {
                let (chain, key, not_after) = (it.chain.clone(), it.key.clone(), self.now().plus_ms(1 << 30));
                let issued = scp_model::site::Issued {
                    chain,
                    key,
                    issuer: "CA".into(),
                    not_before: self.now(),
                    not_after,
                };
                it.reply(&Ok((issued, vec![it.chain.clone()])))
            }
            other => return lacks(&format!("answer to {other:?}")),
        };
        Ok(reply.expect("a reply can be encoded"))
    }

    fn services(&self) -> Vec<ServiceHealth> {
        Vec::new()
    }

    fn copies(&self) -> Vec<ServerCopy> {
        Vec::new()
    }

    fn live_nodes(&self) -> BTreeMap<NodeId, LiveNode> {
        let disk_mib_free = *self.disk_mib_free.lock().expect("no panic");
        let uptime_s = Some(self.now().since_ms(Timestamp(BEGINNING)) / 1000);
        let problems = self.problems.lock().expect("no panic").clone();
        BTreeMap::from([(self.node, LiveNode { disk_mib_free, problems, uptime_s, ..LiveNode::default() })])
    }

    async fn contacts(&self) -> BTreeMap<NodeId, Contact> {
        self.contacts.lock().expect("no panic").clone()
    }

    async fn test_alert(&self, _: &Alert, _: Option<scp_model::ProjectId>) -> Result<(), scp_model::Text> {
        Err("this server sends no warnings".into())
    }

    async fn servers_there(&self, _: Vec<NodeId>) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }
}

#[async_trait]
impl Placement for TestCluster {
    fn impact(&self, state: &State, node: NodeId, departure: Departure) -> Impact {
        let mut voters = self.agreement().voters.into_iter().collect();
        // No leader runs here, so replace a voter that drains as a leader would.
        if state.nodes.values().any(|node| node.draining) {
            let caught_up = state.nodes.keys().copied().collect();
            let view = scp_scheduler::VoterView { now: self.now(), me: self.node, voters, caught_up };
            voters = scp_scheduler::choose_voters(state, &view).unwrap_or(view.voters);
        }

        scp_scheduler::impact(state, &voters, node, departure, self.now())
    }

    async fn explain(&self, _state: &State, vm: VmId) -> Result<Explanation, ClusterError> {
        let group = name("secret-group");
        let obstacle = Some(Obstacle::AntiAffinity { group, vm: name("secret-vm") });
        let nodes = vec![NodeVerdict { node: self.node, name: name("n1"), obstacle }];
        Ok(Explanation { vm, summary: "waits".into(), nodes, remedy: Some("add a node".into()) })
    }

    fn explain_copies(&self, _: &State, _: ResourceKey) -> Result<CopiesExplanation, ClusterError> {
        let nodes = vec![NodeVerdict { node: self.node, name: name("n1"), obstacle: None }];
        Ok(CopiesExplanation { summary: "fits on n1".into(), nodes, remedy: None })
    }
}

#[async_trait]
impl Credentials for TestCluster {
    fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.key.sign(message).to_bytes()
    }

    fn certificate(&self) -> Result<String, ClusterError> {
        lacks("certificate")
    }

    fn database_authority(&self) -> Result<String, ClusterError> {
        lacks("databases")
    }

    fn join_hint(&self) -> JoinHint {
        JoinHint { ca_fingerprint: [7; 32], mesh_address: "10.0.0.1:7100".parse().expect("an address") }
    }

    fn join_token_text(&self, id: JoinTokenId, secret: &[u8; 16]) -> String {
        format!("SCP-{id}-{}", Uuid::from_bytes(*secret))
    }
}

#[async_trait]
impl Federation for TestCluster {
    async fn offer_treaty(&self, _: TreatyTerms, _: &str, _: &str) -> Result<String, ClusterError> {
        lacks("key for treaties")
    }

    async fn sign_treaty(&self, _: &str, _: Option<&str>, _: &str) -> Result<SignedTreaty, ClusterError> {
        lacks("key for treaties")
    }

    async fn ask_city(&self, question: CityQuestion) -> Result<http::Response<Body>, ClusterError> {
        let request = http::Request::get(question.path).extension(FromCity(question.treaty));
        let mut request = request.body(Body::empty()).expect("a request");
        *request.headers_mut() = question.headers;
        let Ok(answer) = self.partner.get().expect("the test has two cities").clone().oneshot(request).await;
        Ok(answer)
    }
}
