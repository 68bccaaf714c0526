//! A member's reconciliation loop, which reports the outcome of each iteration.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use scp_model::{
    Fact, Text,
    fact::{MemberFact, MemberRun},
    op::{EnsureMember, Role},
};
use tokio::{sync::watch, time::sleep};

use super::{
    PAUSE, RunningMember, Tells, dormant, is_same_role,
    pace::{ExitWatch, HURRIED},
};
use crate::{place::MemberHome, texts};

/// Runs a member until its channel of requests closes.
pub(super) async fn run(
    place: MemberHome,
    mut orders: watch::Receiver<Arc<EnsureMember>>,
    tells: Tells,
    is_disk_hung: Arc<AtomicBool>,
) {
    let mut member = None;
    let mut order = orders.borrow().clone();
    let mut exit = ExitWatch::default();
    let engine_pid = place.running().join("engine.pid");
    loop {
        let previous = std::mem::replace(&mut order, orders.borrow_and_update().clone());
        if let Some(run) = dormant::reason(&place, &order.role) {
            tells.engine.send_replace(None);
            if order.role == Role::Dormant {
                // The shutdown can be slow, and a restore meanwhile must not find the member serving.
                tells.said.send_modify(|fact| fact.run = MemberRun::Starting);
                if let Some(member) = &mut member {
                    dormant::archive_last_log(member).await;
                }
            }

            let is_stopped = dormant::stop(&place, member.take()).await && order.role == Role::Dormant;
            dormant::report(&order, run, &tells.said, &tells.facts);
            tokio::select! {
                changed = orders.changed() => if changed.is_err() { return },
                () = sleep(PAUSE), if !is_stopped => {}
            }
            continue;
        }

        let member = member.get_or_insert_with(|| RunningMember::new(place.clone()));
        if !Arc::ptr_eq(&previous, &order) {
            member.pace.disturb();
        }

        // Watch for role changes on a clone of the receiver. A new desired state with the same role then
        // stays unread in `orders`, and cuts the next pause short.
        let mut roles = orders.clone();
        let turn = tokio::select! {
            turn = member.turn(&order) => Some(turn),
            is_open = async { roles.wait_for(|next| !is_same_role(&order.role, &next.role)).await.is_ok() } => {
                if !is_open { return }
                None
            }
        };

        tells.engine.send_replace(member.engine.clone());
        let run = match turn {
            // A change of role has cancelled the iteration.
            None => continue,
            // A successful poll does not prove that the disk works, because the engine answers polls from
            // memory.
            Some(Ok(_)) if is_disk_hung.load(Ordering::Relaxed) => {
                MemberRun::Failing(texts::disk_completed_no_request())
            }
            Some(Ok(run)) => run,
            Some(Err(error)) => MemberRun::Failing(Text::of(&error)),
        };

        let holds_clients = member.held_since.is_some() && matches!(run, MemberRun::Serving { .. });
        let pause = if holds_clients { HURRIED } else { member.pace.pause_after(&run, &order.role) };
        report(member, &order, run, &tells);

        tokio::select! {
            changed = orders.changed() => if changed.is_err() { return },
            () = exit.exited(&engine_pid) => member.pace.disturb(),
            () = sleep(pause) => {}
        }
    }
}

fn report(member: &RunningMember, order: &EnsureMember, run: MemberRun, tells: &Tells) {
    let Tells { facts, said, .. } = tells;
    let EnsureMember { database, epoch, generation, revision, .. } = *order;
    if let MemberRun::Failing(error) = &run
        && said.borrow().run != run
    {
        tracing::warn!(%database, %error, "a member of a database fails");
    }

    let sequence = member.sequence.reported();
    let health = member.health();
    let fact = MemberFact { database, epoch, generation, revision, run, sequence, health };
    let is_new = said.send_replace(fact.clone()) != fact;

    // Always repeat the report of a halted member: a failover waits for it, and the agent may since have
    // received an older answer to an op.
    let is_halted = matches!(fact.run, MemberRun::Halted(_));
    if !is_new && !is_halted {
        return;
    }

    if facts.try_send(Fact::Member(fact)).is_err() {
        tracing::debug!(%database, "a member's report waits for the next observation");
    }
}
