//! A member of a database in the trash keeps its disk image and nothing else: no engine, sandbox, mount or loop device.
//! It starts again as it does after a reboot, with the same checks of its data.
//!
//! A member whose added disk is missing is stopped in the same way, because its loop device would keep the failed file system
//! from being mounted again.

use std::{io, time::Duration};

use scp_model::{
    Fact, Text,
    fact::{MemberFact, MemberRun},
    op::{EnsureMember, Role},
};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};

use super::RunningMember;
use crate::{place::MemberHome, storage};

/// How long a primary gets to archive its last log. The way back from the trash may wait as long.
const ARCHIVED_WITHIN: Duration = Duration::from_secs(20);

/// The status to report if the member has to be stopped; `None` if it should run.
pub(super) fn reason(place: &MemberHome, role: &Role) -> Option<MemberRun> {
    match role {
        Role::Dormant => Some(MemberRun::Starting),
        Role::Primary { .. } | Role::Replica { .. } | Role::Halted => {
            place.require_disk().err().map(|error| MemberRun::Failing(Text::of(&error)))
        }
    }
}

pub(super) fn report(
    order: &EnsureMember,
    run: MemberRun,
    said: &watch::Sender<MemberFact>,
    facts: &mpsc::Sender<Fact>,
) {
    let is_new = said.borrow().run != run;
    said.send_modify(|fact| {
        fact.generation = order.generation;
        fact.revision = order.revision;
        fact.run = run;
    });

    if is_new && order.role != Role::Dormant {
        // If the queue is full, drop the event, because the driver's next observation reports the same status.
        let _ = facts.try_send(Fact::Member(said.borrow().clone()));
    }
}

/// Archives a primary's open log, so that the backups of a database in the trash reach its last commit.
pub(super) async fn archive_last_log(member: &mut RunningMember) {
    let Some(keeper) = member.keeper.take() else { return };
    let archiving = async {
        member.close_to_clients().await?;
        keeper.finish().await
    };

    let outcome = timeout(ARCHIVED_WITHIN, archiving).await;
    if let Err(error) = outcome.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        tracing::warn!(database = %member.place.database, %error, "the last log was not archived");
    }
}

/// Stops the member, and returns whether everything is released. `member` is `None` if this process has not
/// run it.
pub(super) async fn stop(place: &MemberHome, member: Option<RunningMember>) -> bool {
    if let Some(mut member) = member {
        member.keeper = None;
        if let Some(engine) = member.engine.clone() {
            // Ignore errors: an engine that does not stop is killed when its sandbox is removed.
            let _ = member.close_to_clients().await;
            let _ = engine.stop().await;
        }
    }

    let released = release(place).await;
    if let Err(error) = &released {
        tracing::warn!(database = %place.database, %error, "a member of a database could not be stopped");
    }
    released.is_ok()
}

async fn release(place: &MemberHome) -> io::Result<()> {
    if place.running().exists() {
        place.admit("write", false)?;
        place.admit("follow", false)?;
    }
    place.sandboxes.remove(&place.sandbox()).await?;
    storage::release(&place.paths.mounted(place.database)).await
}
