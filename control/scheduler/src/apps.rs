//! Plans `StepApp` commands: one step for each application and round.
//!
//! ```text
//!  lost or overdue instances ─▶ finished ones ─▶ the rollout ─▶ the live release ─▶ tasks ─▶ scaling ─▶ cron
//! ```
//! - Nothing of a release starts while its data is lost or is being restored.
//! - A [`persistent`] application stops first, and then starts. So does any other for a migration.

mod archived_log;
mod archives;
mod live;
pub(crate) mod persistent;
mod rollout;

use std::cmp::Reverse;

use scp_model::{
    Command, Epoch, NodeId, Resources, Subject, Timestamp, Unit,
    app::{
        InstanceKey, Template,
        cron::{MINUTE_MS, Offsets, Schedule, split_zone},
        order::{InstanceRun, Load},
        status::{Instance, Job, TaskPhase},
    },
    backoff::Backoff,
    command::{AppStep, CancelTask, StepApp},
    fair::Occupancy,
    message::Codes,
    texts,
    unit::{Eviction, explain::Obstacle, sandbox::Power},
};
use scp_state::{
    apps::{AppRecord, local_share_of, takes_of_instance},
    feasibility,
};

use crate::{
    Round,
    board::{Board, Slot},
    placeable::Placeable,
    routing,
};

/// How long a draining instance keeps its network before it is removed. Routers stop sending it new requests
/// within milliseconds; requests still in progress get more time afterwards.
pub const DRAIN_MS: u64 = 10_000;
/// Drain time of a persistent instance. The router holds new requests, and the node lets running ones finish.
const PERSISTENT_DRAIN_MS: u64 = 250;
/// How long an instance may stay unhealthy, while its node restarts its process, before the scheduler gives
/// up on it. A live release gets longer if the cause is probably a slow database or share.
const UNHEALTHY_MS: u64 = 120_000;
/// Time allowed for fetching and unpacking a release, in addition to the health check's timeout.
const FETCH_MS: u64 = 10 * MINUTE_MS;
/// Time limit of a build. It only guards against endless loops, because the node ends an idle build and a new
/// push replaces a running one.
const BUILD_MS: u64 = 6 * 60 * MINUTE_MS;
/// Timeout of a release command, which its node renews while it makes progress. It cannot be cancelled, and all later releases wait for it.
const RELEASE_MS: u64 = 60 * MINUTE_MS;
/// Maximum run time of a task, and also its maximum wait for a node.
const TASK_MS: u64 = 24 * 60 * MINUTE_MS;
/// The pause before a failed instance is replaced.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(2_000, 5 * MINUTE_MS);
/// Below this number of failures, a failed instance is replaced after the shorter `EARLY_RETRY` delay. Early
/// failures often have a temporary cause, such as a full disk.
const EARLY_FAILURES: u32 = 24;
const EARLY_RETRY: Backoff = Backoff::from_millis(2_000, 16_000);
/// How long the load must have been high before an instance is added, and low before one is removed.
pub const SCALE_UP_MS: u64 = 30_000;
pub const SCALE_DOWN_MS: u64 = 5 * MINUTE_MS;
/// How late a cron run may still start if it was due while there was no leader.
const CRON_LATE_MS: u64 = 5 * MINUTE_MS;
/// How long the operation that returns a failed update's data may fail to start. The application is down meanwhile.
const RETURN_START_MS: u64 = 2 * MINUTE_MS;

pub(crate) fn apps<'a>(round: &Round<'a>, board: &mut Board<'a>, room: usize) -> Vec<Command> {
    let steps = round.state.apps().filter_map(|app| {
        let mut written = Codes::default();
        let step = written.record(|| Plan { round, app }.next_step(board))?;

        let codes = round.state.storable_codes(step.cause(), &written);
        let command = StepApp { app: app.resource.id, basis: app.status.revision, step, codes };
        Some(Command::StepApp(Box::new(command)))
    });

    let overdue = round.state.apps().filter_map(|app| {
        let (task, waiting) = app.status.tasks.iter().find(|(_, task)| task.phase == TaskPhase::Pending)?;
        let waited_ms = round.view.now.since_ms(waiting.created_at.max(round.view.leader_since));
        if waited_ms < TASK_MS {
            return None;
        }
        Some(Command::CancelTask(CancelTask { app: app.resource.id, task: *task }))
    });

    let unused = archives::unused_archives(round).into_iter().chain(archives::abandoned_disks(round));
    steps.chain(overdue).chain(unused).take(room).collect()
}

/// An additional instance of a release.
#[derive(Clone, Copy)]
pub(crate) struct NewInstance<'a> {
    app: AppRecord<'a>,
    release: u64,
    template: &'a Template,
    job: Job,
}

impl<'a> NewInstance<'a> {
    pub(crate) fn of(app: AppRecord<'a>, release: u64, job: Job) -> Option<Self> {
        Some(Self { app, release, template: &app.status.releases.get(&release)?.template, job })
    }

    /// Builds and tasks count against no quota, so projects share the memory that a node has left for them.
    fn exceeds_share(self, board: &Board<'a>, slot: &Slot<'_>) -> Option<Obstacle> {
        let is_shared = |job| matches!(job, Job::Build | Job::Task(_));
        if !is_shared(self.job) {
            return None;
        }

        // Count what this round has placed as the project's own. The next round knows whose it is.
        let state = board.state();
        let placed_mib = state.free(slot.node).memory_mib.saturating_sub(slot.free.memory_mib);
        let mut memory = Occupancy { total: 0, taken: placed_mib, held: placed_mib };
        for unit in state.units_on(slot.node.id) {
            if let Unit::Instance(key) = unit
                && let Some(instance) = state.instance(key).filter(|instance| is_shared(instance.job))
            {
                memory.taken += instance.takes.memory_mib;
                if state.project_of(unit.subject()) == self.project() {
                    memory.held += instance.takes.memory_mib;
                }
            }
        }
        memory.total = memory.taken + slot.free.memory_mib;

        let is_admitted = memory.admits(self.needs(board).memory_mib);
        (!is_admitted).then_some(Obstacle::ShareUsed { free: slot.free.memory_mib })
    }

    /// Returns the best feasible node among those that `accepts` matches.
    pub(crate) fn best_node(self, board: &Board<'a>, accepts: impl Fn(&Slot<'_>) -> bool) -> Option<NodeId> {
        let mut best = None;
        for slot in &board.slots {
            // Ranking is cheaper than the feasibility checks, so only a better node is checked.
            let ranked = (self.rank(board, slot), slot.node.id);
            if best.is_none_or(|best| ranked < best) && accepts(slot) && self.obstacle(board, slot).is_none()
            {
                best = Some(ranked);
            }
        }

        best.map(|(_, node)| node)
    }

    /// Orders the nodes differently for each application, but always alike, so that a Dockerfile's build finds its cache.
    fn distance_to(self, node: NodeId) -> u64 {
        // An odd multiplier spreads ids that are close together.
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

        (self.app.resource.id.0.as_u128() as u64 ^ node.0).wrapping_mul(SPREAD)
    }

    /// Number of web instances of the same release on the node.
    fn mates_on(self, node: NodeId) -> usize {
        self.app.status.web_of(self.release).filter(|(_, instance)| instance.node == node).count()
    }
}

impl<'a> Placeable<'a> for NewInstance<'a> {
    type Rank = (bool, u64, usize, Reverse<u64>, NodeId);
    const SIZE_WORD: &'static str = "--memory";

    fn project(self) -> Option<scp_model::ProjectId> {
        self.app.resource.project
    }

    fn needs(self, board: &Board<'a>) -> Resources {
        takes_of_instance(self.template, self.job).plus(board.state().sandbox_overhead())
    }

    fn obstacle(self, board: &Board<'a>, slot: &Slot<'_>) -> Option<Obstacle> {
        let id = self.app.resource.id;
        feasibility::obstacle_of_job(board.state(), id, self.template, self.job, slot.node, slot.room())
            .or_else(|| self.exceeds_share(board, slot))
    }

    fn rank(self, board: &Board<'a>, slot: &Slot<'_>) -> Self::Rank {
        let status = self.app.status;
        let node = slot.node.id;
        let zones = status.web_of(self.release).filter_map(|(_, instance)| board.slot(instance.node));
        let zone_mates = zones.filter(|other| other.zone == slot.zone).count();
        let has_failed = status.failures.as_ref().is_some_and(|failures| failures.node == node);
        let is_cached = self.job == Job::Build && self.template.program.builds_images();
        let preference = if is_cached { self.distance_to(node) } else { self.mates_on(node) as u64 };
        (has_failed, preference, zone_mates, Reverse(slot.free.memory_mib), node)
    }

    fn uses_added_disks(self, _: &Board<'a>) -> bool {
        false
    }
}

struct Plan<'r, 'a> {
    round: &'r Round<'a>,
    app: AppRecord<'a>,
}

type Placed<'a> = (Epoch, &'a Instance);

impl<'a> Plan<'_, 'a> {
    fn next_step(&self, board: &mut Board<'a>) -> Option<AppStep> {
        self.abandon()
            .or_else(|| self.clear_away())
            .or_else(|| self.give_up_return())
            .or_else(|| self.roll_out(board))
            .or_else(|| self.keep_live(board))
            .or_else(|| self.start_task(board))
            .or_else(|| self.scale())
            .or_else(|| self.cron())
    }

    fn age_ms(&self, since: Timestamp) -> u64 {
        self.round.view.now.since_ms(since)
    }

    fn instances(&self) -> impl Iterator<Item = Placed<'a>> + use<'a> {
        self.app.status.instances.iter().map(|(epoch, instance)| (*epoch, instance))
    }

    fn web_of(&self, release: Option<u64>) -> Vec<Placed<'a>> {
        release.into_iter().flat_map(|release| self.app.status.web_of(release)).collect()
    }

    fn is_serving(&self, instance: &Instance) -> bool {
        let is_up = self.round.state.nodes.get(&instance.node).is_some_and(|node| node.is_up());
        instance.is_healthy() && is_up && !self.round.is_suspected(instance.node)
    }

    fn serving(&self, instances: &[Placed<'a>]) -> usize {
        instances.iter().filter(|(_, instance)| self.is_serving(instance)).count()
    }

    fn abandon(&self) -> Option<AppStep> {
        self.instances().find_map(|(epoch, instance)| {
            let node = self.round.state.nodes.get(&instance.node)?;
            let timeout_s = self.template(instance.release)?.program.health.timeout_s;
            let limit_ms = match instance.job {
                Job::Web(_) => u64::from(timeout_s) * 1000 + FETCH_MS,
                Job::Build => BUILD_MS,
                Job::Release | Job::Stage => RELEASE_MS,
                Job::Task(_) => TASK_MS,
            };

            let is_overdue = instance.run == InstanceRun::Starting && self.age_ms(instance.since) >= limit_ms;
            let why = if self.round.is_lost(node) {
                texts::server_lost(&node.profile.name)
            } else if is_overdue {
                texts::took_more_than_minutes(&(limit_ms / MINUTE_MS))
            } else {
                return None;
            };
            Some(AppStep::Abandon { epoch, why: why.into() })
        })
    }

    /// Ends the wait for a return that does not start. Time without a leader does not count.
    fn give_up_return(&self) -> Option<AppStep> {
        let update = self.round.state.awaited_return(self.app)?;
        let waited_ms = self.age_ms(update.ended_at.max(self.round.view.leader_since));
        (waited_ms >= RETURN_START_MS).then_some(AppStep::KeepData)
    }

    /// Removes instances that have drained or failed, and those that no release needs any more.
    fn clear_away(&self) -> Option<AppStep> {
        let status = self.app.status;
        let failures = status.failures.as_ref().map_or(0, |failures| failures.count);
        let retry = if failures < EARLY_FAILURES { EARLY_RETRY } else { RETRY_BACKOFF };
        let pause_ms = retry.pause_ms(failures.saturating_sub(1));

        self.instances().find_map(|(epoch, instance)| {
            let is_current = [status.live, status.next].contains(&Some(instance.release));
            let has_served = status.releases.get(&instance.release)?.phase.was_live();
            let is_stopped = self.app.spec.power == Power::Stopped;
            let drain_ms = if self.stops_first(instance.release) { PERSISTENT_DRAIN_MS } else { DRAIN_MS };
            match (instance.job, instance.draining_since) {
                (Job::Web(_), Some(since)) => {
                    let has_drained = !has_served || is_stopped || self.age_ms(since) >= drain_ms;
                    has_drained.then_some(AppStep::Remove(epoch))
                }
                (Job::Web(_), None) if !is_current || is_stopped => Some(AppStep::Drain(epoch)),
                (Job::Web(_), None) => {
                    let has_failed = matches!(instance.run, InstanceRun::Failed { .. });
                    (has_failed && self.age_ms(instance.since) >= pause_ms).then_some(AppStep::Remove(epoch))
                }
                (Job::Build | Job::Stage, _) => {
                    (!is_current || self.must_leave(epoch, instance)).then_some(AppStep::Remove(epoch))
                }
                // Let these jobs finish, because interrupting a schema migration is worse than completing it.
                (Job::Release | Job::Task(_), _) => None,
            }
        })
    }

    fn must_leave(&self, epoch: Epoch, instance: &Instance) -> bool {
        let unit = Unit::Instance(InstanceKey { app: self.app.resource.id, epoch });
        self.round.state.nodes.get(&instance.node).is_some_and(|node| self.round.must_leave(unit, node))
    }

    /// Returns the best node for a new instance.
    fn node_for(&self, board: &Board<'a>, new: NewInstance<'a>) -> Option<NodeId> {
        let share = local_share_of(new.template, new.job);
        if share.is_some_and(|share| routing::share_server(self.round, share).is_some()) {
            return None;
        }
        let is_home = |node| share.is_none_or(|share| self.round.state.server_of(share) == Some(node));
        new.best_node(board, |slot| !self.round.is_suspected(slot.node.id) && is_home(slot.node.id))
    }

    fn has_data(&self, release: u64) -> bool {
        let state = self.round.state;
        let Some(release) = self.app.status.releases.get(&release) else { return false };
        state.awaited_data(release).is_none()
            && !self.app.status.is_returning()
            && !state.is_held_by_restore(Subject::Resource(self.app.resource.key()))
    }

    fn place(&self, board: &mut Board<'a>, release: u64, job: Job) -> Option<AppStep> {
        let new = NewInstance::of(self.app, release, job)?;
        if !self.has_data(release) {
            return None;
        }
        let node = self.node_for(board, new)?;
        board.take(node, new.needs(board));
        Some(AppStep::Place { release, job, node })
    }

    /// A web instance with the lowest index that is free.
    fn next_web(&self, release: u64) -> Job {
        let is_free = |job: &Job| self.app.status.web_of(release).all(|(_, instance)| instance.job != *job);
        (0..u8::MAX).map(Job::Web).find(is_free).unwrap_or(Job::Web(u8::MAX))
    }

    /// The application's instances that their nodes have yet to remove.
    fn evictions(&self) -> impl Iterator<Item = &'a Eviction> + use<'a> {
        let state = self.round.state;
        let unit = |epoch| Unit::Instance(InstanceKey { app: self.app.resource.id, epoch: Epoch(epoch) });
        let all = (unit(0), NodeId(0))..=(unit(u64::MAX), NodeId(u64::MAX));
        state.derived.evictions_of.range(all).filter_map(|(unit, node)| state.evictions.get(&(*node, *unit)))
    }

    fn start_task(&self, board: &mut Board<'a>) -> Option<AppStep> {
        // Cron jobs wait while the data is kept, and for a release's confirmation. Other tasks run, so that a person can repair.
        let status = self.app.status;
        let is_closed = status.has_kept_data() || self.app.admin_only().is_some();
        let mut pending = status.tasks.iter().filter(|(_, task)| task.phase == TaskPhase::Pending);
        let (number, _) = pending.find(|(_, task)| !is_closed || task.cron.is_none())?;
        let live = status.live?;
        if self.is_switching() {
            return None;
        }
        self.place(board, live, Job::Task(*number))
    }

    fn scale(&self) -> Option<AppStep> {
        let status = self.app.status;
        let scale = self.app.spec.scale;
        let web = self.web_of(status.live);
        if scale.min == scale.max || status.next.is_some() || web.is_empty() {
            return None;
        }

        let count_with_load = |load: Load, for_ms: u64| {
            let has_load = |instance: &Instance| {
                instance.run == InstanceRun::Healthy(load)
                    && self.age_ms(instance.since.max(status.scaled_at)) >= for_ms
            };
            web.iter().filter(|(_, instance)| has_load(instance)).count()
        };

        let is_complete = web.len() == usize::from(status.wanted);
        if status.wanted < scale.max
            && is_complete
            && 2 * count_with_load(Load::High, SCALE_UP_MS) >= web.len()
        {
            return Some(AppStep::Scale(status.wanted + 1));
        }
        if status.wanted > scale.min && count_with_load(Load::Low, SCALE_DOWN_MS) == web.len() {
            return Some(AppStep::Scale(status.wanted - 1));
        }
        None
    }

    fn cron(&self) -> Option<AppStep> {
        let status = self.app.status;
        let now = self.round.view.now;
        let live = status.live?;
        let is_quiet = self.round.state.is_quiet(Subject::Resource(self.app.resource.key()));
        if self.app.spec.power != Power::Running || is_quiet || !self.has_data(live) {
            return None;
        }

        self.app.spec.cron.iter().find_map(|(name, job)| {
            let after = Timestamp(now.0.saturating_sub(CRON_LATE_MS)).max(*status.cron_handled.get(name)?);
            let (zone, fields) = split_zone(&job.schedule);
            let zone = match zone {
                Some(zone) => *self.round.view.time_zones.get(zone)?,
                None => Offsets::default(),
            };
            let due = fields.parse::<Schedule>().ok()?.last_due_in(zone, after, now)?;
            Some(AppStep::RunCron { job: name.clone(), due })
        })
    }
}
