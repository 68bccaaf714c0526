//! Finds out whether services work. The state only says where they are: it is stale after a cold start, without a quorum and
//! on full disks, so a service works only if a node has just seen it answer.
//!
//! ```text
//!  state ─▶ plan (which node probes what) ─▶ one request to each node ─▶ evidence ─▶ the worst result of each service
//! ```

pub(crate) mod balancers;
mod evidence;
pub(crate) mod plan;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use scp_cluster::{
    Cluster, ClusterError, Contact,
    probe::{Outcome, Recency, ShareUsage, Target},
    requests::RunProbes,
};
use scp_model::{Level, Name, NodeId, ProjectId};
use scp_state::State;
use tokio::time::timeout;

pub(crate) use self::evidence::Evidence;
use super::view::node_reference;
use crate::v1::{ProbeResult, ServiceKind, ServiceState};

/// Time allowed for a request and its reply to cross the network.
const TRANSIT_TIME: Duration = Duration::from_secs(1);

pub(crate) type Probe = (NodeId, Target);

/// An application, database, share or VM that should be running.
#[derive(Debug, Clone)]
pub(crate) struct Service {
    pub kind: ServiceKind,
    pub id: String,
    pub name: Name,
    pub project: Option<ProjectId>,
    /// The probes that have to pass, or why the service cannot work according to the state.
    pub probes: Result<Vec<Probe>, String>,
    /// The service is being created or started, so a failure is expected.
    pub is_new: bool,
    /// The databases and shares of an application.
    pub dependencies: Vec<Service>,
}

impl Service {
    fn all_probes(&self) -> impl Iterator<Item = &Probe> {
        std::iter::once(self).chain(&self.dependencies).flat_map(|service| service.probes.iter().flatten())
    }
}

/// A service with the result of its probes.
#[derive(Debug, Clone)]
pub(crate) struct Checked {
    pub service: Service,
    pub result: ProbeResult,
    pub usage: Option<ShareUsage>,
}

pub(crate) fn result(state: ServiceState, reason: impl Into<String>) -> ProbeResult {
    ProbeResult { state, reason: reason.into(), needs_upgrade: false }
}

pub(crate) fn noun(kind: ServiceKind) -> &'static str {
    match kind {
        ServiceKind::Application => "application",
        ServiceKind::Database => "database",
        ServiceKind::Share => "share",
        ServiceKind::Vm => "VM",
    }
}

/// Sends probes to the nodes.
pub(crate) struct Prober<'a> {
    cluster: &'a dyn Cluster,
    state: &'a State,
    recency: Recency,
    /// Unresponsive nodes, whose replies are not awaited.
    silent: BTreeSet<NodeId>,
    /// Nodes that are marked down and whose machines are unreachable too, so that more than `scpd` has failed.
    lost: BTreeSet<NodeId>,
}

impl<'a> Prober<'a> {
    pub(crate) fn new(cluster: &'a dyn Cluster, state: &'a State, recency: Recency) -> Self {
        let down = state.nodes.values().filter(|node| !node.is_up()).map(|node| node.id);
        Self { cluster, state, recency, silent: down.collect(), lost: BTreeSet::new() }
    }

    /// Adds the current knowledge about which nodes are reachable.
    pub(crate) fn knowing(
        mut self,
        contacts: &BTreeMap<NodeId, Contact>,
        servers_there: &BTreeSet<NodeId>,
    ) -> Self {
        self.silent.retain(|node| !matches!(contacts.get(node), Some(Contact::Answers(_))));
        self.lost = &self.silent - servers_there;
        self.silent
            .extend(contacts.iter().filter(|(_, it)| matches!(it, Contact::Silent(_))).map(|(node, _)| node));
        self
    }

    pub(crate) async fn check(&self, services: Vec<Service>) -> Vec<Checked> {
        let probes = services.iter().flat_map(Service::all_probes).cloned().collect();
        let evidence = self.gather(probes).await;
        // Detect whether this node is cut off. It would still reach its own services, although their clients
        // may not.
        let mut others = self.state.nodes_up().filter(|node| node.id != self.cluster.node()).peekable();
        let is_isolated = others.peek().is_some() && others.all(|node| self.silent.contains(&node.id));
        let check = |service: Service| {
            let mut found = evidence.result_of(self.state, &service);
            if is_isolated && found.state == ServiceState::Working {
                found = result(
                    ServiceState::Unchecked,
                    "its server reaches no other server, and may be cut off from clients",
                );
            }
            Checked { usage: evidence.usage_of(&service), result: found, service }
        };
        services.into_iter().map(check).collect()
    }

    pub(crate) async fn gather(&self, probes: Vec<Probe>) -> Evidence {
        let mut targets: BTreeMap<NodeId, BTreeSet<Target>> = BTreeMap::new();
        let mut guests: BTreeMap<NodeId, BTreeSet<_>> = BTreeMap::new();
        for (node, target) in probes {
            match target {
                // One query of the hypervisor covers all guests of a node.
                Target::Guests(vms) => guests.entry(node).or_default().extend(vms),
                target => drop(targets.entry(node).or_default().insert(target)),
            }
        }
        for (node, vms) in guests {
            targets.entry(node).or_default().insert(Target::Guests(vms));
        }
        let requests = targets.into_iter().map(|(node, targets)| self.query(node, Vec::from_iter(targets)));
        Evidence::new(join_all(requests.collect::<Vec<_>>()).await.into_iter().flatten())
    }

    async fn query(&self, node: NodeId, targets: Vec<Target>) -> Vec<(Probe, Outcome)> {
        let outcomes = self.outcomes(node, &targets).await.unwrap_or_else(|all| vec![all; targets.len()]);
        targets.into_iter().map(|target| (node, target)).zip(outcomes).collect()
    }

    /// Runs probes on a node. An `Err` is the outcome that applies to all targets.
    async fn outcomes(&self, node: NodeId, targets: &[Target]) -> Result<Vec<Outcome>, Outcome> {
        let name = node_reference(self.state, node).name;
        let no_answer = Outcome::Unknown(format!("{name} does not answer"));
        if self.lost.contains(&node) {
            return Err(Outcome::Failed(format!("{name} is down")));
        }
        if self.silent.contains(&node) {
            return Err(no_answer);
        }
        let limit = self.recency.reply_within() + TRANSIT_TIME;
        let request = RunProbes { targets: targets.to_vec(), recency: self.recency };
        match timeout(limit, self.cluster.call(node, request, limit)).await {
            Ok(Ok(outcomes)) => Ok(outcomes),
            // A node of release 0.3 cannot decode the probe request, which appears as an internal error.
            Ok(Err(ClusterError::Internal { .. })) if self.state.level < Level::FOURTH => {
                Err(Outcome::Unsupported)
            }
            Ok(Err(_)) | Err(_) => Err(no_answer),
        }
    }
}
