//! Leaves a city gracefully: `scpctl leave`.
//!
//! ```text
//!   drained ─▶ new leader ─▶ our vote and key are not needed ─▶ RemoveNode ─▶ the leader no longer knows us
//!                               └─ not within seconds ─▶ refused, no longer drained
//! ```
//! A removed node is disconnected immediately, so it first hands over leadership and, if it is the only voter,
//! waits for another voter. The disconnection may lose the reply to the removal; the node then
//! counts as removed once the leader no longer knows it.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, anyhow};
use scp_model::{
    Actor, Command, NodeId, Proposal, Rejection, RequestId, Subject, Timestamp, Unit,
    command::{DrainNode, RemoveNode, SetNodeSchedulable},
    holding::Holding,
    outside::CopyContent,
};
use scp_state::State;
use tokio::time::Instant;
use uuid::Uuid;

use crate::{
    apps::Applications,
    daemon::LifeError,
    issuer::Issuer,
    proposer::{Proposer, Try},
    removal,
};

/// Timeout for leaving. A leader change and the removal take seconds, so a longer wait indicates another
/// problem.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait until the city can do without this node. A change of voters begins within half a second,
/// and a new voter fetches the city key within two.
const NEEDED_TIMEOUT: Duration = Duration::from_secs(8);
const PAUSE: Duration = Duration::from_millis(200);

/// Removes this node from its city. If that fails, it stays a member.
pub async fn leave(proposer: &Proposer, issuer: &Issuer) -> Result<(), LifeError> {
    leave_unless_mail_waits(proposer, issuer, None).await
}

/// Like [`leave`], but refuses while the node's applications have queued mail.
pub(crate) async fn leave_unless_mail_waits(
    proposer: &Proposer,
    issuer: &Issuer,
    apps: Option<&Applications>,
) -> Result<(), LifeError> {
    check_mail_queue(apps).await?;
    let node = proposer.me();
    let state = proposer.published.state();
    if state.nodes.len() <= 1 {
        return remove(proposer).await;
    }
    check_backups(&state, node)?;
    let before = state.nodes.get(&node).map(|node| (node.draining, node.schedulable));
    change(proposer, Command::DrainNode(DrainNode { node, keeps_data: false })).await?;
    let gone = async {
        hand_over(proposer).await?;
        dispensable(proposer, issuer).await?;
        // Check again, because instances may have accepted mail during the drain.
        check_mail_queue(apps).await?;
        check_backups(&proposer.published.state(), node)?;
        remove(proposer).await
    };
    let gone = gone.await;
    if gone.is_err() && before == Some((false, true)) {
        let stay = Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable: true });
        if let Err(error) = change(proposer, stay).await {
            tracing::warn!(%error, "this node stays, but is still cordoned: scpctl node uncordon {node}");
        }
    }
    gone
}

async fn check_mail_queue(apps: Option<&Applications>) -> Result<(), LifeError> {
    let Some(apps) = apps else { return Ok(()) };
    let (total, _) = apps.mail_queue().await.context("cannot read the mail queue")?;
    if total == 0 { Ok(()) } else { Err(LifeError::QueuedMail(total)) }
}

/// Refuses to leave if backups would be lost. The city cannot read the backups on a server that has left, and
/// `--erase` deletes them.
fn check_backups(state: &State, node: NodeId) -> Result<(), LifeError> {
    let servers = || state.nodes.values().filter(|it| it.id != node);
    let up: BTreeSet<NodeId> = servers().filter(|it| it.is_up()).map(|it| it.id).collect();
    let down: Vec<_> =
        servers().filter(|it| !it.is_up()).map(|it| (it.id, it.profile.name.as_str())).collect();
    for (id, status) in &state.storage.databases {
        if !status.backup.holders.contains(&node) || status.backup.full_at == Timestamp(0) {
            continue;
        }
        let content = CopyContent::Holding(Holding::Backup(*id));
        let left_behind = state.outside_copies().filter(|(_, copy)| copy.content == content);
        let former = left_behind.filter_map(|(_, copy)| Some(copy.place.server()?.0)).collect();
        if let Some(why) = backup_obstacle(&status.backup.holders, &former, &up, &down) {
            let name = state.name_of(Unit::Member(*id).subject()).map_or(id.to_string(), ToString::to_string);
            let state = format!("needed for its backups of database {name}: {why}");
            return Err(LifeError::Leave(Rejection::WrongState { subject: Subject::Node(node), state }));
        }
    }
    Ok(())
}

/// Returns why the other servers (`up` or `down`) may lack this server's backups. A holder that is down is an
/// obstacle even after it was replaced, because its replacement may still be syncing.
fn backup_obstacle(
    holders: &BTreeSet<NodeId>,
    former_holders: &BTreeSet<NodeId>,
    up: &BTreeSet<NodeId>,
    down: &[(NodeId, &str)],
) -> Option<String> {
    match down.iter().find(|(id, _)| holders.contains(id) || former_holders.contains(id)) {
        Some((_, name)) => {
            Some(format!("their other holder, {name}, is down; bring it back or remove it first"))
        }
        None => holders.is_disjoint(up).then(|| "no other server has them yet".into()),
    }
}

async fn change(proposer: &Proposer, command: Command) -> Result<(), LifeError> {
    let answer = proposer.command(Actor::Local(proposer.me()), command).await.map_err(anyhow::Error::from)?;
    answer.result.map_err(LifeError::Leave)
}

/// Hands over leadership, and waits until another node leads.
async fn hand_over(proposer: &Proposer) -> Result<(), LifeError> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let status = proposer.raft.status().borrow().clone();
        if status.leader.is_some_and(|leader| leader != proposer.me()) {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(anyhow!("no other node takes over as the leader; see scpctl status").into());
        }
        if status.voters.len() > 1 {
            // Ignore a failure: the transfer is rejected while the voters change, and the loop retries it.
            let _ = proposer.raft.transfer_leadership().await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Waits until the city can do without this node. The voters may be changing, or a new voter may still be
/// fetching the city key.
async fn dispensable(proposer: &Proposer, issuer: &Issuer) -> Result<(), LifeError> {
    let deadline = Instant::now() + NEEDED_TIMEOUT;
    loop {
        let refused = removal::refused(proposer, issuer, proposer.me()).await;
        let Some(rejection) = refused else { return Ok(()) };
        if Instant::now() > deadline {
            return Err(LifeError::Leave(rejection));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn remove(proposer: &Proposer) -> Result<(), LifeError> {
    let proposal = Proposal {
        request: RequestId(Uuid::new_v4()),
        actor: Actor::Local(proposer.me()),
        time: proposer.clock.now(),
        command: Command::RemoveNode(RemoveNode { node: proposer.me(), force: false }),
    };
    let entry = proposer.entry(&proposal).await.context("the removal cannot be written")?;
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let why = match proposer.attempt(entry.clone()).await {
            Ok(answer) => return answer.result.map_err(LifeError::Leave),
            Err(Try::NotAMember(_)) => return Ok(()),
            Err(Try::Never(error)) => return Err(anyhow::Error::from(error).into()),
            Err(Try::Again(why)) => why,
        };
        if Instant::now() > deadline {
            return Err(anyhow!("the city does not confirm the removal: {why}").into());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_of_backups_leaves_only_while_another_holder_is_up() {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        // n1 leaves, n2 is up, and n3 is down. n4 was removed.
        let obstacle = |holders: &[u64], former: &[u64]| {
            backup_obstacle(&nodes(holders), &nodes(former), &nodes(&[2]), &[(NodeId(3), "n3")])
        };
        assert_eq!(obstacle(&[1, 2], &[4]), None);
        assert!(obstacle(&[1, 3], &[]).unwrap().contains("n3, is down"));
        assert!(obstacle(&[1, 2], &[3]).unwrap().contains("n3, is down"));
        assert!(obstacle(&[1, 4], &[]).unwrap().contains("no other server"));
    }
}
