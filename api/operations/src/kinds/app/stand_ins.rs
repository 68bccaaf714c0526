//! Restores the databases of a [failed update](super::failed_update) as stand-ins, also if a server is lost meanwhile.
//!
//! A stand-in cannot fail over before it has a replica. One that loses its primary's server by then is deleted, and restored
//! again on the others. That loses nothing, because no client uses it before the switch.

use std::time::Duration;

use scp_api_core::{call::Call, run::Run};
use scp_backend::Consistency;
use scp_client::v1::Problem;
use scp_model::{
    Command, Kind, NodeId, ResourceId, ResourceKey, Subject, command::DeleteResource, database::MemberPhase,
    operation::Workflow,
};
use scp_state::{State, apply::derived_id};
use tokio::time::sleep;

use super::point::Plan;
use crate::{
    restore::{data::renew, in_place::await_replicas},
    texts,
};

const STATE_POLL: Duration = Duration::from_millis(100);

/// How far the stand-ins have to be restored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Restored {
    Primaries,
    /// Each has the replica that its commits need.
    Replicas,
}

fn key_of(id: ResourceId) -> ResourceKey {
    ResourceKey { kind: Kind::Database, id }
}

fn has_primary(state: &State, database: ResourceId) -> bool {
    let status = state.storage.databases.get(&database);
    let primary = status.and_then(|status| status.members.get(&status.primary?));
    primary.is_some_and(|primary| primary.phase == MemberPhase::Serving)
}

/// Whether a database's primary is on a server that is down, and no replica can take over.
fn is_stranded(state: &State, id: ResourceId) -> bool {
    let is_up = |node: NodeId| state.nodes.get(&node).is_some_and(|node| node.is_up());
    state.database_with_status(id).is_some_and(|(database, status)| {
        status.primary.is_some_and(|primary| !is_up(primary)) && !status.can_fail_over(database, is_up)
    })
}

async fn until(call: &Call, holds: &(dyn Fn(&State) -> bool + Sync)) -> Result<(), Problem> {
    loop {
        let state = call.cluster().read(Consistency::Stale).await?.state;
        if holds(&state) {
            return Ok(());
        }
        sleep(STATE_POLL).await;
    }
}

impl Plan {
    /// Creates the stand-ins that are missing, and waits for them. The caller limits the time, and has not switched yet.
    pub(super) async fn restore_stand_ins(
        &mut self,
        run: &mut Run,
        work: &Workflow,
        goal: Restored,
    ) -> Result<(), Problem> {
        loop {
            self.delete_stranded(run).await?;
            self.create_databases(run, work).await?;

            let call = run.call.clone();
            let ids = self.stand_ins();
            let has_stranded = |state: &State| ids.iter().any(|id| is_stranded(state, *id));
            tokio::select! {
                outcome = self.await_stand_ins(run, work, goal) => return outcome,
                outcome = until(&call, &has_stranded) => outcome?,
            }
            renew(run).await?;
        }
    }

    /// Replaces the id of each stand-in that this operation has deleted. Every attempt derives the same successor.
    pub(super) fn skip_deleted_stand_ins(&mut self, run: &Run) {
        let is_deleted = |id: ResourceId| {
            let subject = Subject::Resource(key_of(id));
            run.record().is_some_and(|record| record.created.contains(&subject))
                && run.call.state.database_with_status(id).is_none()
        };

        for (_, stand_in) in &mut self.databases {
            while is_deleted(*stand_in) {
                *stand_in = derived_id(stand_in.0, "stand-in");
            }
        }
    }

    fn stand_ins(&self) -> Vec<ResourceId> {
        self.databases.iter().map(|(_, stand_in)| *stand_in).collect()
    }

    async fn delete_stranded(&mut self, run: &mut Run) -> Result<(), Problem> {
        for id in self.stand_ins() {
            if is_stranded(&run.call.state, id) {
                let key = key_of(id);
                let title = run.call.state.title(Subject::Resource(key));
                run.commit(Command::DeleteResource(DeleteResource { key })).await?;
                run.say(texts::stand_in_lost_its_server(&title).period().into());
            }
        }

        self.skip_deleted_stand_ins(run);
        Ok(())
    }

    async fn await_stand_ins(&self, run: &mut Run, work: &Workflow, goal: Restored) -> Result<(), Problem> {
        let ids = self.stand_ins();
        let have_primaries = |state: &State| ids.iter().all(|id| has_primary(state, *id));
        // Only the wait for the complete databases notices a refused restore.
        tokio::select! {
            outcome = self.await_databases(run, work) => outcome?,
            outcome = until(&run.call, &have_primaries) => outcome?,
        }
        if goal == Restored::Primaries {
            return Ok(());
        }

        // This wait ends with the commit that confirms a replica, whereas the next one polls only once a second.
        renew(run).await?;
        if let Some(switch) = self.pending_switch(&run.call.state) {
            await_replicas(run, &switch).await?;
        }
        self.complete_databases(run, work).await
    }
}
