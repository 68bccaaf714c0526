//! A runner's part in the [restart of a server](scp_workflow::restart).
//!
//! The server's boot id is saved before the first reboot request. Each request includes it, so a repeated or late one does nothing
//! after the reboot. The server is back when it reports another id.

use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use scp_api_core::{
    authorize::{Action, Scope},
    call::Call,
    run::Run,
};
use scp_backend::{
    ClusterError, LeftVms,
    requests::{GetBootId, QUICK, RebootOnce},
};
use scp_client::v1::{self, Problem};
use scp_model::{
    NodeId, Subject,
    node::Node,
    operation::{OperationKind, OperationUpdate, Workflow},
};
use scp_workflow::{
    Error, Host, Request,
    restart::{NodeRestart, may_restart},
    wait::until,
};
use serde_json::Value;

use crate::{Steps, kinds::request, workflow};

/// Maximum age of a node's last gossip message. A node that has rejoined gossips every two seconds.
const HEARD_WITHIN_MS: u64 = 5000;
/// One lock for all servers, because two concurrent restarts could take down the quorum, or both replicas of a volume.
pub(crate) const LOCK: &str = "node restart";

pub(crate) struct NodeRestartSteps;

#[async_trait]
impl Steps for NodeRestartSteps {
    const KIND: OperationKind = OperationKind::NodeRestart;
    type Parameters = Request;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        let parameters = Self::parameters(run, work)?;
        request::run(run, work, &parameters).await
    }
}

pub(crate) fn admit(call: &Call, restart: &mut NodeRestart) -> Result<Workflow, Problem> {
    let node = find_managed_node(call, &restart.node)?;
    restart.node = node.id.to_string();
    let work = NodeRestartSteps::work(call, Subject::Node(node.id), node.profile.name.clone());
    Ok(Workflow { lock: Some(LOCK.into()), ..work })
}

fn find_managed_node<'a>(call: &'a Call, text: &str) -> Result<&'a Node, Problem> {
    call.may(Action::NodeManage, Scope::City)?;
    call.state.find_node(text).ok_or_else(|| Problem::not_found("node", text))
}

pub(crate) async fn reboot(
    run: &Run,
    host: &dyn Host,
    server: &v1::Node,
    restart: &NodeRestart,
) -> Result<(), Error> {
    let client = host.client().await?;
    let node = find_managed_node(&run.call, &server.id)?.id;
    let boot_id_before = if let Some(saved) = host.checkpoint("boot")
        && host.was_published()
    {
        saved
    } else {
        let current = boot_id(run, node).await?;
        host.save("boot", &current).await?;
        current
    };

    let vms = if restart.leave_vms { LeftVms::Wait } else { LeftVms::StartElsewhere };
    let request = RebootOnce { boot_id: boot_id_before, vms };
    let is_confirmed = AtomicBool::new(false);
    if !host.was_published() {
        let confirmed = request_reboot(run, node, &server.name, &request).await?;
        is_confirmed.store(confirmed, Ordering::Relaxed);
    }

    until(host, &server.name, "check the server's console", || async {
        let seen = client.get_node(&server.id).await?;
        let is_up = seen.phase != v1::NodePhase::Down
            && seen.live.is_none_or(|live| live.heard_ms_ago < HEARD_WITHIN_MS);

        // This is `None` while the server does not answer.
        let has_booted = boot_id(run, node).await.ok().map(|id| id != request.boot_id);
        if has_booted == Some(false) && !is_confirmed.load(Ordering::Relaxed) {
            let again = async {
                may_restart(client, server).await?;
                request_reboot(run, node, &server.name, &request).await.map_err(Error::from)
            };

            match again.await {
                Ok(confirmed) => is_confirmed.store(confirmed, Ordering::Relaxed),
                // Keep waiting even if the repeated reboot request is refused, because the server may have
                // received the first one.
                Err(error) => return Ok(Err(error.why.into_iter().next().unwrap_or(error.what))),
            }
        }

        Ok(if has_booted == Some(true) && is_up { Ok(()) } else { Err("restarting".into()) })
    })
    .await
}

async fn boot_id(run: &Run, node: NodeId) -> Result<String, Problem> {
    Ok(run.call.cluster().call(node, GetBootId {}, QUICK).await?.map_err(ClusterError::refused)?)
}

/// Requests a reboot, and returns whether the server confirmed it. The server may go down before it answers.
async fn request_reboot(run: &Run, node: NodeId, name: &str, request: &RebootOnce) -> Result<bool, Problem> {
    // This update fails if the attempt was cancelled or replaced, which keeps such an attempt from rebooting the server.
    run.update(OperationUpdate::Publish).await?;

    let Ok(reply) = run.call.cluster().call(node, request.clone(), QUICK).await else { return Ok(false) };
    reply.map_err(ClusterError::refused)?;
    run.say(scp_workflow::restart::ordered_note(name));

    // Commit the reboot message immediately, because a client connected to the rebooting server would miss
    // the next periodic progress report. Ignore a failure, since that report includes the message too.
    let report = run.live.borrow().report.clone();
    let sealed = workflow::seal(run.call.cluster(), None, &report).await?;
    let _ = run.update(OperationUpdate::Report(sealed)).await;
    Ok(true)
}
