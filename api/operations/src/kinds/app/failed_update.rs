//! The return of a [failed update](scp_model::app::update). The state has decided on it, so it needs no client.
//!
//! ```text
//! restore each stand-in's primary ─▶ publish ─┬─▶ copy its first replica ───────────────┬─▶ switch
//!                                             └─▶ snapshot ─▶ revert ─▶ mount the share ─┘
//! ```
//! The application is down throughout, so the files return while the replicas are copied. If the databases then cannot follow,
//! the share is reverted to that snapshot, which has the failed release's files.

use std::{sync::Arc, time::Duration};

use scp_api_core::{call::Call, run::Run, shared::Server};
use scp_backend::requests::{GetDatabaseActivity, GetUnchangedSince, QUICK};
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Actor, Command, Kind, Name, ResourceId, ResourceKey, Subject, Text, Timestamp,
    app::update::{AppUpdate, AppUpdatePhase},
    operation::{OperationUpdate, Work, Workflow},
    volume::snapshot::VolumeSnapshot,
};
use scp_state::{State, apps::AppRecord};
use tokio::time::{sleep, timeout};

use super::{
    point::{Plan, refused},
    rollback::{AppRollbackSteps, WAIT_S, await_revert, begin_revert, wait},
    stand_ins::Restored,
};
use crate::{Prefer, Steps, admission::revert::have_not_failed, restore::data::renew, texts, workflow};

/// How long the sessions of a stopped release may take to end. A statement that outlives its client can still commit.
const SESSIONS_END_WITHIN: Duration = Duration::from_secs(3);
const SESSIONS_POLL: Duration = Duration::from_millis(100);
/// How far a primary's clock may be ahead of the restore point's. A release starts more than this after its point.
const CLOCK_MARGIN_MS: u64 = 50;

/// Starts the returns that are due, if this node is the leader. They run with the identity of this server's root user.
/// The scheduler gives up a return that keeps failing to start.
pub(crate) async fn start_returns(server: &Server, state: &Arc<State>) {
    let cluster = &server.shared.cluster;
    if cluster.leader() != Some(cluster.node()) {
        return;
    }

    let returning: Vec<(AppRecord<'_>, AppUpdate)> =
        state.apps().filter_map(|app| Some((app, state.awaited_return(app)?))).collect();

    for (app, update) in returning {
        if let Err(problem) = start(server, state, app, update).await {
            tracing::warn!(app = %app.resource.id, code = problem.code, "the return of an update cannot start yet");
        }
    }
}

async fn start(
    server: &Server,
    state: &Arc<State>,
    app: AppRecord<'_>,
    update: AppUpdate,
) -> Result<(), Problem> {
    let mut call = Call::of_operation(server, state.clone(), Actor::Local(server.shared.cluster.node()))?;
    let plan = call.made(Plan::of_failed_update(app, update))?;

    // The operation takes no lock, because that of a push may be held by the push that waits for it.
    let mut work =
        AppRollbackSteps::work(&call, Subject::Resource(app.resource.key()), app.resource.name.clone());
    work.parameters = workflow::seal(call.cluster(), work.project, &plan).await?;
    let id = State::return_operation(update);
    crate::perform(&mut call, id, Work::Workflow(work), Prefer::RespondAsync).await.map(drop)
}

/// Whether it is certain that nobody has written to a database since `at`, and that nobody is about to.
async fn is_unchanged(run: &Run, database: ResourceId, at: Timestamp) -> bool {
    let status = run.call.state.storage.databases.get(&database);
    let Some(primary) = status.filter(|status| status.since <= at).and_then(|status| status.primary) else {
        return false;
    };

    let cluster = run.call.cluster();
    let asked = async {
        while cluster.call(primary, GetDatabaseActivity { database }, QUICK).await.ok()?.connections > 0 {
            sleep(SESSIONS_POLL).await;
        }
        cluster.call(primary, GetUnchangedSince { database }, QUICK).await.ok()?
    };
    let since = timeout(SESSIONS_END_WITHIN, asked).await.ok().flatten();
    since.is_some_and(|since| since <= at.plus_ms(CLOCK_MARGIN_MS))
}

/// The size of a database's data, or of its disk if its primary does not answer.
async fn size_mib(run: &Run, database: ResourceId) -> Option<u64> {
    let (spec, status) = run.call.state.database_with_status(database)?;
    let Some(primary) = status.primary else { return Some(spec.resources.disk_mib) };
    let activity = run.call.cluster().call(primary, GetDatabaseActivity { database }, QUICK).await;
    Some(activity.map_or(spec.resources.disk_mib, |activity| activity.used_mib))
}

fn takes_too_long(name: &Name) -> Problem {
    Problem::new(Code::WrongState, texts::return_takes_too_long(name))
}

impl Plan {
    /// Undoes a failed update. The state keeps the application from starting until this operation has ended.
    pub(super) async fn undo_update(mut self, run: &mut Run, work: &Workflow) -> Result<(), Problem> {
        let app = work.subject;
        let name = &work.name;
        let overdue = refused(name, "is stopped, but still has an instance or a task");
        wait(run, WAIT_S, &move |state| !state.is_at_work(app), overdue).await?;
        self.skip_unchanged_databases(run).await?;
        self.skip_deleted_stand_ins(run);

        // Once it is published, an earlier attempt may have returned the files.
        if !run.record().is_some_and(|record| record.is_published) {
            self.restore_primaries(run, work).await?;
            run.update(OperationUpdate::Publish).await?;
        }

        self.returning_update(run, name)?;
        let taken = self.save_files(run, name).await?;
        self.revert_files(run, name, taken).await?;

        match self.switch_databases(run, work).await {
            Ok(()) => Ok(()),
            Err(problem) => self.keep_data(run, name, &problem).await.and(Err(problem)),
        }
    }

    /// Restores each database on one server. A failure leaves the application's data as it is.
    async fn restore_primaries(&mut self, run: &mut Run, work: &Workflow) -> Result<(), Problem> {
        self.check_writers(run, &work.name)?;
        if let Some(switch) = self.pending_switch(&run.call.state) {
            run.call
                .state
                .may_switch(&switch)
                .map_err(|rejection| run.call.refused(None, None, rejection))?;
        }

        let patience = self.patience(run).await;
        let restored = self.restore_stand_ins(run, work, Restored::Primaries);
        timeout(patience, restored).await.map_err(|_| takes_too_long(&work.name))??;

        renew(run).await?;
        self.check_writers(run, &work.name)
    }

    /// Puts the restored databases in place, once each has the replica that its commits need.
    async fn switch_databases(&mut self, run: &mut Run, work: &Workflow) -> Result<(), Problem> {
        if self.pending_switch(&run.call.state).is_none() {
            return self.returning_update(run, &work.name).map(drop);
        }

        let patience = self.patience(run).await;
        let completed = timeout(patience, self.restore_stand_ins(run, work, Restored::Replicas)).await;
        completed.map_err(|_| takes_too_long(&work.name))??;

        // If others may have written to the returned files, those stay, and the databases have to follow.
        if self.has_private_files(self.returning_update(run, &work.name)?) {
            self.check_writers(run, &work.name)?;
        }
        run.commit(Command::SwitchData(Box::new(self.switch()))).await
    }

    /// Gives the share the failed release's files again, because the databases have not returned.
    async fn keep_data(&self, run: &mut Run, name: &Name, cause: &Problem) -> Result<(), Problem> {
        renew(run).await?;
        if self.pending_switch(&run.call.state).is_none() {
            return Ok(());
        }

        let may_revert = self.returning_update(run, name).is_ok_and(|update| self.has_private_files(update));
        if may_revert && let Some(share) = self.share {
            let status = run.call.made(run.call.state.storage.volumes.get(&share))?;
            let is_saved = |snapshot: &&VolumeSnapshot| snapshot.owner == self.owner() && snapshot.is_taken;
            let saved = run.call.made(status.snapshots.iter().find(is_saved))?.id;

            begin_revert(run, share, saved).await?;
            await_revert(run, name, share).await?;
            have_not_failed(&run.call.state, &[share])?;
        }

        // After these errors, the next attempt continues with the same stand-ins.
        if matches!(cause.status, 502 | 503) { Ok(()) } else { self.abandon(run, None).await }
    }

    /// Fails if a restore in place has made another release live meanwhile.
    fn returning_update(&self, run: &Run, name: &Name) -> Result<AppUpdate, Problem> {
        let update = self.app(run)?.status.update_in(AppUpdatePhase::Returning);
        update.ok_or_else(|| refused(name, "has got another release meanwhile"))
    }

    fn has_private_files(&self, update: AppUpdate) -> bool {
        self.share.is_none() || update.may_return_files
    }

    /// Why a return could lose another client's writes. Those are lost only in a share or a database that is replaced.
    fn endangered_writes(&self, update: AppUpdate, name: &Name) -> Option<Text> {
        if !self.has_private_files(update) {
            Some(texts::return_could_lose_files(name))
        } else if !self.databases.is_empty() && !update.may_return {
            Some(texts::return_could_lose_writes(name))
        } else {
            None
        }
    }

    fn check_writers(&self, run: &Run, name: &Name) -> Result<(), Problem> {
        match self.endangered_writes(self.returning_update(run, name)?, name) {
            Some(why) => Err(Problem::new(Code::InUse, why)),
            None => Ok(()),
        }
    }

    /// How much longer the application may be down for the restore of its databases. All attempts share that time.
    async fn patience(&self, run: &Run) -> Duration {
        let mut limit_s = WAIT_S;
        for &(database, _) in &self.databases {
            limit_s += size_mib(run, database).await.unwrap_or_default();
        }
        let spent_ms = run.record().map_or(0, |record| run.call.cluster().now().since_ms(record.started_at));
        Duration::from_secs(limit_s).saturating_sub(Duration::from_millis(spent_ms))
    }

    /// Leaves out the databases that the failed release has not written to. An attempt keeps those that an earlier one has
    /// begun to restore, and adds none once files may have returned.
    async fn skip_unchanged_databases(&mut self, run: &Run) -> Result<(), Problem> {
        let record = run.call.made(run.record())?;
        let subject = |id| Subject::Resource(ResourceKey { kind: Kind::Database, id });

        for (database, copy) in std::mem::take(&mut self.databases) {
            let is_begun = record.created.contains(&subject(copy));
            if is_begun || (!record.is_published && !is_unchanged(run, database, self.at).await) {
                self.databases.push((database, copy));
            } else {
                run.say(texts::no_writes_to_undo(&run.call.state.title(subject(database))).period().into());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use scp_model::ImageId;

    use super::*;

    #[test]
    fn a_return_is_refused_only_if_others_could_write_to_what_it_replaces() {
        let id = ResourceId::from_u128(1);
        let name = Name::new("shop").expect("it is a name");
        let reached = AppUpdate {
            release: 2,
            share: Some(id),
            snapshot: ImageId::from_u128(2),
            at: Timestamp(1),
            has_backups: true,
            may_return: false,
            may_return_files: false,
            phase: AppUpdatePhase::Returning,
            ended_at: Timestamp(2),
            is_admitted: true,
        };
        let mut plan = Plan {
            app: id,
            share: reached.share,
            snapshot: reached.snapshot,
            at: reached.at,
            release: 1,
            live: 2,
            next: 2,
            databases: Vec::new(),
            keeps_names: true,
            is_automatic: true,
        };
        let private_files = AppUpdate { may_return_files: true, ..reached };
        assert!(plan.endangered_writes(reached, &name).is_some());
        assert!(plan.endangered_writes(private_files, &name).is_none());

        plan.share = None;
        assert!(plan.endangered_writes(reached, &name).is_none());

        plan.databases.push((id, id));
        assert!(plan.endangered_writes(private_files, &name).is_some());
        assert!(plan.endangered_writes(AppUpdate { may_return: true, ..private_files }, &name).is_none());
    }
}
