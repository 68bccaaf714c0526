//! `scpctl upgrade`: installs new packages on one server after the other.
//!
//! ```text
//! all servers download ─▶ a stage for each: drain ─▶ install ─▶ reboot? ─▶ services work, replicas in sync ─▶ keep ─▶ uncordon
//!                                                       └──────────┴──────────────┴─▶ roll back ─▶ the operation fails
//! ```
//! A stage is a [restart](scp_workflow::restart) with an installation, which publishes the stage. The runner's own server comes
//! last, so the previous release runs the operation for as long as possible.
//!
//! The server does the installation by itself (`debian/upgrade`), and rolls back if the runner's requests stop arriving. So the runner
//! keeps polling until it has told the server to keep the packages or roll back.

use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use scp_api_core::{call::Call, run::Run};
use scp_backend::{
    ClusterError, Consistency,
    requests::{QUICK, SLOW, UpgradePackages},
    upgrade::{Phase, Status, Step},
};
use scp_client::{
    client::{Client, ClientError},
    v1::{self, CityUpgrade, Problem},
};
use scp_model::{
    Level, Name, NodeId, Subject, Text,
    operation::{OperationKind, OperationUpdate, STAGE, Workflow},
};
use scp_workflow::{
    Error, Exit, Host, Result,
    restart::{self, NodeRestart},
    wait::{SLOW_WORK_S, until},
};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::{POLL_INTERVAL, Runner, Steps, texts};

/// How long the services may take to work again after a drain or an installation, unless the user's timeout is longer.
const SERVICES_WITHIN_S: u32 = 300;
/// Precedes each warning in a server's summary of its preparation, for example about held packages.
const WARNING: &str = "; warning: ";

pub struct CityUpgradeSteps;

#[async_trait]
impl Steps for CityUpgradeSteps {
    const KIND: OperationKind = OperationKind::CityUpgrade;
    type Parameters = CityUpgrade;

    async fn run(run: &mut Run, work: &Workflow) -> std::result::Result<Value, Problem> {
        let request = Self::parameters(run, work)?;
        Ok(steps(run, work, request).await?)
    }
}

pub fn admit(call: &Call) -> Result<Workflow> {
    require_all_up(call)?;
    let name = Name::new("servers").expect("it is a valid name");
    Ok(Workflow {
        lock: Some(super::node_restart::LOCK.into()),
        ..CityUpgradeSteps::work(call, Subject::City, name)
    })
}

fn refused(what: String) -> Error {
    Error::new(Exit::Refused, "wrong_state", what)
}

fn require_all_up(call: &Call) -> Result<()> {
    let Some(down) = call.state.nodes.values().find(|node| !node.is_up()) else { return Ok(()) };
    let name = &down.profile.name;
    Err(refused(format!("{name} is down, and an upgrade needs all servers"))
        .remedy(format!("bring it back or remove it. See why it is down: scpctl node explain {name}")))
}

async fn steps(run: &mut Run, work: &Workflow, request: CityUpgrade) -> Result<Value> {
    // Resume from the checkpoint, if any. It lists the servers that remain to be upgraded, starting with the one in progress.
    let saved = run.record().and_then(|record| record.checkpoints.get(STAGE)).cloned();
    let mut is_resuming = saved.is_some();
    let mut left: Vec<NodeId> = match saved {
        Some(ids) => ids.split(' ').flat_map(str::parse).collect(),
        None => prepare(run, work, &request).boxed().await?,
    };

    if request.check {
        run.say("Nothing was installed.".into());
        return Ok(Value::Null);
    }

    while !left.is_empty() {
        if !is_resuming {
            // The runner's own server comes last.
            left.sort_by_key(|id| *id == run.call.cluster().node());
            let ids: Vec<String> = left.iter().map(ToString::to_string).collect();
            run.update(OperationUpdate::StartStage(ids.join(" "))).await?;
            run.call.renew(Consistency::Linearizable).await?;
            require_all_up(&run.call)?;
        }
        is_resuming = false;

        let next = left.remove(0);
        Server::new(run, work, next).await?.upgrade().boxed().await?;
    }

    run.say(conclusion(run, &request).into());
    Ok(Value::Null)
}

/// The last sentence of a successful upgrade, which claims no more than the servers have checked.
fn conclusion(run: &Run, request: &CityUpgrade) -> &'static str {
    if run.live.borrow().report.notes.iter().any(|note| note.contains(WARNING)) {
        "The upgrade has ended, but updates may be missing: see the warnings above."
    } else if request.offline {
        "All servers have the packages in their /var/lib/scp-upgrade/packages. Other updates were not checked."
    } else {
        "All servers have the available updates."
    }
}

/// Has all servers download their packages concurrently, and returns those that need an installation or a reboot.
async fn prepare(run: &Run, work: &Workflow, request: &CityUpgrade) -> Result<Vec<NodeId>> {
    let step = if request.offline { Step::PrepareOffline } else { Step::Prepare };
    let mut servers = Vec::new();
    let mut outdated = Vec::new();
    let mut versions = Vec::new();

    for id in run.call.state.nodes.keys() {
        servers.push(Server::new(run, work, *id).await?);
    }
    servers.sort_by_key(|server| server.node.name.clone());

    for server in &servers {
        server.send(step, SLOW).await.map_err(Problem::from)?.map_err(|why| server.unprepared(&why))?;
    }

    for server in &servers {
        let name = &server.node.name;
        let status = server.settle(Step::Status).await?;
        match status.phase {
            Phase::Current => {}
            Phase::Prepared => outdated.push(server.id),
            _ => return Err(server.unprepared(&status.message)),
        }

        let reboot = if status.needs_reboot { "; needs a reboot" } else { "" };
        run.say(format!("{name}: {}{}.", status.message, reboot));
        versions.push((name.clone(), status.version));
    }

    if let Some([(a, first), (b, second)]) = versions.windows(2).find(|pair| pair[0].1 != pair[1].1) {
        return Err(refused(format!("nothing was installed: {a} would have scpd {first}, and {b} {second}"))
            .remedy(
                "give all servers the same apt sources, or the same files in /var/lib/scp-upgrade/packages",
            ));
    }

    for server in &servers {
        server.check_recovery().boxed().await?;
    }

    Ok(outdated)
}

struct Fault {
    id: String,
    why: String,
}

/// Whether a problem can have been listed when the upgrade began. Below level 5 a server of release 0.4 may have made that list,
/// and it checks neither load balancers nor partial failures. An old one would then count as new, and roll the last server back.
fn is_comparable(kind: v1::ServiceKind, state: v1::ServiceState, level: Level) -> bool {
    let is_new_state = matches!(state, v1::ServiceState::Degraded | v1::ServiceState::Maintenance);
    level >= Level::FIFTH || (kind != v1::ServiceKind::LoadBalancer && !is_new_state)
}

/// Lists the current faults: every service that does not work, and `node` itself if it is down or cannot run VMs.
async fn faults(client: &Client, node: &str) -> scp_client::client::Result<Vec<Fault>> {
    let status = client.status().await?;
    let level = Level(status.level);
    let mut problems = status.services.unwrap_or_default().problems;
    problems.retain(|problem| is_comparable(problem.kind, problem.state, level));
    let node = client.get_node(node).await?;

    let mut faults = Vec::new();
    for problem in problems {
        let noun = scp_api_core::probes::noun(problem.kind);
        let why = format!("{} {} does not work: {}", noun, problem.name, problem.reason);
        faults.push(Fault { id: problem.id, why });
    }

    if node.phase == v1::NodePhase::Down {
        faults.push(Fault { id: node.id, why: "the server is down".into() });
    }

    if node.compute == v1::ComputeKind::None {
        let why = format!("the server runs no VMs: {}", node.compute_reason.unwrap_or_default());
        faults.push(Fault { id: "compute".into(), why });
    }

    Ok(faults)
}

/// What was already wrong when an upgrade reached a server.
struct Baseline {
    /// The ids of the [`faults`].
    faults: String,
    before: restart::Before,
}

/// Returns the baseline of `node` if the most recent upgrade stopped there. That includes a stop before the installation: a
/// server is empty during its own check, so its faults can first appear during the next server's drain. A successful upgrade
/// yields `None`, because it keeps no checkpoints.
fn baseline_of_failure(call: &Call, node: NodeId) -> Option<Baseline> {
    let upgrades =
        call.state.operations.all().filter(|operation| operation.work.is(OperationKind::CityUpgrade));
    let started =
        upgrades.filter(|operation| operation.is_published || operation.checkpoints.contains_key("faults"));
    let saved = &started.max_by_key(|operation| operation.epoch)?.checkpoints;
    let server: NodeId = saved.get(STAGE)?.split(' ').next()?.parse().ok()?;
    if server != node {
        return None;
    }

    let faults = saved.get("faults")?.clone();
    Some(Baseline { faults, before: serde_json::from_str(saved.get("before")?).ok()? })
}

struct Server<'a> {
    run: &'a Run,
    host: Runner<'a>,
    id: NodeId,
    node: v1::Node,
    services_within: Duration,
}

impl<'a> Server<'a> {
    async fn new(run: &'a Run, work: &'a Workflow, id: NodeId) -> Result<Self> {
        let host = Runner::new(run, work)?;
        host.extend_wait(SLOW_WORK_S);
        let node = host.client().await?.get_node(&id.to_string()).await?;
        let services_within = Duration::from_secs(work.wait_s.max(SERVICES_WITHIN_S).into());
        Ok(Self { run, host, id, node, services_within })
    }

    async fn send(
        &self,
        step: Step,
        limit: Duration,
    ) -> std::result::Result<std::result::Result<Status, Text>, ClusterError> {
        let operation = self.run.record().expect("an upgrade needs level 4, so it has a record").id;
        self.run.call.cluster().call(self.id, UpgradePackages { operation, step }, limit).await
    }

    /// Polls the server by resending `step` until the server has completed it.
    async fn settle(&self, step: Step) -> Result<Status> {
        until(&self.host, &self.node.name, &self.remedy(), || async {
            let status = match self.send(step, QUICK).await {
                Ok(Ok(status)) => status,
                Ok(Err(why)) => return Ok(Err(why.into())),
                Err(_) => {
                    self.check_membership().await?;
                    return Ok(Err("waiting for scpd".into()));
                }
            };

            Ok(match status.phase {
                Phase::Preparing => Err("downloading packages".into()),
                Phase::Installing => Err("installing packages".into()),
                Phase::Starting => Err("checking the new scpd".into()),
                Phase::RollingBack => Err("putting the previous packages back".into()),
                Phase::Current
                | Phase::Prepared
                | Phase::Installed
                | Phase::Kept
                | Phase::RolledBack
                | Phase::Failed => Ok(status),
            })
        })
        .await
    }

    /// Fails if the server was removed from the city. Uses a stale read, because a city of two servers has no
    /// quorum while one restarts.
    async fn check_membership(&self) -> scp_client::client::Result<()> {
        match self.run.call.cluster().read(Consistency::Stale).await {
            Ok(read) if !read.state.nodes.contains_key(&self.id) => {
                Err(ClientError::Problem(Box::new(Problem::not_found("node", &self.node.name))))
            }
            _ => Ok(()),
        }
    }

    fn remedy(&self) -> String {
        format!("on {}, read /var/lib/scp-upgrade/log and: journalctl -u scpd -u scp-upgrade", self.node.name)
    }

    fn unprepared(&self, why: &str) -> Error {
        refused(format!("nothing was installed: {} cannot prepare the upgrade", self.node.name))
            .because(why)
            .remedy(texts::upgrade_remove_cause_try_again().colon(&"scpctl upgrade --offline"))
    }

    /// If the last upgrade stopped at this server, fails while a new fault persists, and waits for the server's replicas.
    /// Otherwise the next stage would accept these faults as old ones, and the same Debian updates would break the next server.
    async fn check_recovery(&self) -> Result<()> {
        let Some(baseline) = baseline_of_failure(&self.run.call, self.id) else { return Ok(()) };
        let client = self.host.client().await?;
        let name = &self.node.name;
        let faults = faults(client, &self.node.id).await?;
        if let Some(Fault { why, .. }) = faults.into_iter().find(|fault| !baseline.faults.contains(&fault.id))
        {
            let what =
                format!("nothing was installed: a fault remains from the upgrade that stopped at {name}");
            return Err(refused(what)
                .because(why)
                .remedy(texts::upgrade_repair_try_again().colon(&"scpctl status")));
        }

        restart::wait_for_resync(&self.host, client, &self.node, &baseline.before.stale).await
    }

    async fn upgrade(&self) -> Result<()> {
        let Self { host, node, .. } = self;
        let client = host.client().await?;
        let name = &node.name;
        let before = restart::before(host, client, node).await?;

        let known = match host.checkpoint("faults") {
            Some(saved) => saved,
            None => {
                let current = faults(client, &node.id).await?;
                let ids = current.into_iter().map(|fault| fault.id).collect::<Vec<_>>().join(" ");
                host.save("faults", &ids).await?;
                ids
            }
        };

        if !host.was_published() {
            if before.has_others {
                self.vacate(client).boxed().await?;
            }
            if let Some(why) = self.new_fault(&known).await? {
                let error = Error::failed(format!("the upgrade has stopped before {name}"));
                return Err(error.because(why).remedy("scpctl status"));
            }
            host.publish().await?;
        }

        self.install(&known, &before.stale).boxed().await?;
        if before.was_cordoned {
            host.say(format!("{name} takes no VMs until: scpctl node uncordon {name}"));
        } else if before.has_others {
            client.uncordon_node(&node.id).await?;
        }

        host.say(format!("{name} is upgraded."));
        Ok(())
    }

    fn restart(&self) -> NodeRestart {
        NodeRestart { node: self.node.id.clone(), leave_vms: false }
    }

    async fn vacate(&self, client: &Client) -> Result<()> {
        let disks_lost = client.preview_drain(&self.node.id, v1::Departure::Restart).await?.disks_lost;
        if let Some(vm) = disks_lost.first() {
            return Err(refused(format!(
                "VM {} would lose its disk, which only {} has",
                vm.name, self.node.name
            ))
            .remedy(format!("replicate it first: scpctl vm stop {0} --wait && scpctl vm start {0}", vm.id)));
        }
        restart::vacate(&self.restart(), &self.host, client, &self.node).await
    }

    /// Waits until only the `known` faults are left. Returns a new fault if it persists.
    async fn new_fault(&self, known: &str) -> Result<Option<String>> {
        let client = self.host.client().await?;
        let start = Instant::now();
        until(&self.host, &self.node.name, "scpctl status", || async {
            let current = faults(client, &self.node.id).await?;
            let unknown = current.into_iter().find(|fault| !known.contains(&fault.id));
            Ok(match unknown.map(|fault| fault.why) {
                Some(fault) if start.elapsed() < self.services_within => Err(fault),
                outcome => Ok(outcome),
            })
        })
        .await
    }

    /// Installs and verifies the new packages. Fails if they are rolled back.
    async fn install(&self, known: &str, stale: &[String]) -> Result<()> {
        let mut status = self.settle(Step::Install).await?;
        let mut fault = self.host.checkpoint("fault");
        if status.phase == Phase::Installed && fault.is_none() {
            fault = tokio::select! {
                outcome = self.verify(status.needs_reboot, known, stale).boxed() => {
                    outcome.map_err(|error| error.because("the server puts its previous packages back by itself"))?
                }
                () = self.poll_while_installed() => None,
            };

            // Save the fault before rolling back, because the rollback may restart this runner, and the next
            // attempt needs the cause. Saving also fails, and so stops this attempt, if it has been replaced.
            if let Some(why) = &fault {
                self.host.save("fault", why).await?;
            }
        }

        let last_step = if fault.is_some() { Step::RollBack } else { Step::Keep };
        status = self.settle(last_step).await?;

        let name = &self.node.name;
        let what = match status.phase {
            Phase::Kept => return Ok(()),
            Phase::RolledBack => {
                format!("the upgrade has failed on {name}, which runs its previous scpd again")
            }
            Phase::Preparing
            | Phase::Current
            | Phase::Prepared
            | Phase::Installing
            | Phase::Starting
            | Phase::Installed
            | Phase::RollingBack
            | Phase::Failed => format!("the upgrade and its rollback have failed on {name}"),
        };

        let mut error = Error::failed(what);
        error.why.extend(fault.into_iter().chain([status.message]).filter(|text| !text.is_empty()));

        // Wait for the server to come back before failing, because a failed operation ends the server's drain
        // only if the server is up.
        if let Some(fault) = self.new_fault(known).await? {
            error.why.push(format!("after the rollback, {fault}"));
        }

        Err(error
            .because("Debian's updates stay, and the servers before it stay upgraded")
            .remedy(self.remedy()))
    }

    /// Checks the server and the services after the installation. Returns the reason to roll back, if there is one.
    async fn verify(&self, needs_reboot: bool, known: &str, stale: &[String]) -> Result<Option<String>> {
        let Self { host, node, .. } = self;
        if needs_reboot || host.checkpoint("boot").is_some() {
            host.reboot(node, &self.restart()).await?;
        }

        let fault = self.new_fault(known).await?;
        if fault.is_none() {
            restart::wait_for_resync(host, host.client().await?, node, stale).await?;
        }
        Ok(fault)
    }

    /// Returns once the server reports another phase. A failed request is repeated, because the server may be rebooting.
    async fn poll_while_installed(&self) {
        loop {
            if let Ok(Ok(status)) = self.send(Step::Status, QUICK).await
                && status.phase != Phase::Installed
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use scp_client::v1::{
        ServiceKind::{Application, LoadBalancer},
        ServiceState::{Degraded, Down, Maintenance, Unchecked},
    };

    use super::{Level, is_comparable};

    #[test]
    fn what_release_0_4_cannot_have_listed_does_not_stop_its_upgrade() {
        for (kind, state, expected) in [
            (Application, Down, true),
            (Application, Unchecked, true),
            (Application, Degraded, false),
            (Application, Maintenance, false),
            (LoadBalancer, Down, false),
        ] {
            assert_eq!(is_comparable(kind, state, Level::FOURTH), expected, "{kind:?} {state:?}");
            assert!(is_comparable(kind, state, Level::FIFTH));
        }
    }
}
