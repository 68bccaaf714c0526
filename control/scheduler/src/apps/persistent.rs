//! The steps of a persistent application, whose files only one release may use at a time.
//!
//! ```text
//!  rollout:  build ─▶ stage beside the old instance ─▶ stop it ─▶ release command ─▶ start ─▶ promote
//!  drain:    stop the instance ─▶ the share's server moves ─▶ start there
//! ```
//! The router holds requests between the stop and the start. An instance is stopped only if its successor has a place. If the
//! new release fails, the live one starts again after the data has [returned](scp_model::app::update).
//!
//! A disposable application takes the same steps up to the end of a release command.

use scp_model::{
    NodeId, ResourceId, Unit,
    app::{
        Template,
        order::InstanceRun,
        status::{Instance, Job, ReleasePhase},
        update::AppUpdatePhase,
    },
    command::AppStep,
    node::Node,
    unit::{Eviction, sandbox::Power},
};
use scp_state::{
    apps::{AppRecord, takes_of_instance},
    feasibility::{self, Room},
};

use super::{Placed, Plan};
use crate::{Round, board::Board};

/// Number of consecutive failed starts after which another server is tried.
const FAILURES_BEFORE_MOVE: u32 = 3;
/// A node that has not removed an instance within this time probably has a hung disk. The share's server is
/// then moved, which fences that node.
const REMOVAL_MS: u64 = 60_000;

/// The application that runs on the server of a share, with the release that is to run there next.
pub(crate) struct Resident<'r, 'a> {
    plan: Plan<'r, 'a>,
    template: &'a Template,
}

impl<'r, 'a> Resident<'r, 'a> {
    pub(crate) fn of(round: &'r Round<'a>, share: ResourceId) -> Option<Self> {
        let app = *round.local_apps.get(&share)?;
        let plan = Plan { round, app };
        let is_local = |template: &&Template| template.local_share() == Some(share);
        let [next, live] =
            [app.status.next, app.status.live].map(|release| plan.template(release?).filter(is_local));
        // Choose the share's server for the live release, until the next release starts to take over the files.
        let template = match (next, live) {
            (Some(next), None) => next,
            (Some(next), Some(_)) if plan.is_switching() => next,
            (_, live) => live?,
        };
        Some(Self { template, plan })
    }

    /// Whether a sandbox on the node uses the share's file system, or may still do so.
    pub(crate) fn occupies(&self, node: NodeId) -> bool {
        let is_local = |instance: &Instance| self.plan.app.local_share_of(instance).is_some();
        self.plan.instances().any(|(_, instance)| instance.node == node && is_local(instance))
            || self.plan.evictions().any(|eviction| eviction.node == node && !self.plan.is_stuck(eviction))
    }

    /// Whether the application can start on the node. Always true for a stopped application.
    pub(crate) fn accepts(&self, node: &Node) -> bool {
        let Plan { round, app } = self.plan;
        let failures = app.status.failures.as_ref();
        let keeps_failing = failures
            .is_some_and(|failures| failures.node == node.id && failures.count >= FAILURES_BEFORE_MOVE);
        let is_unfit = keeps_failing
            || self.plan.evictions().any(|eviction| eviction.node == node.id && self.plan.is_stuck(eviction));
        app.spec.power == Power::Stopped || (!is_unfit && can_move_to(round, app, self.template, node))
    }
}

fn can_move_to(round: &Round<'_>, app: AppRecord<'_>, template: &Template, node: &Node) -> bool {
    let state = round.state;
    let needs = takes_of_instance(template, Job::Web(0));
    let room = Room::of(state, node);
    feasibility::obstacle_of_instance(state, app.resource.id, &template.program, needs, node, room).is_none()
}

impl<'a> Plan<'_, 'a> {
    pub(super) fn template(&self, release: u64) -> Option<&'a Template> {
        Some(&self.app.status.releases.get(&release)?.template)
    }

    pub(super) fn is_persistent(&self, release: u64) -> bool {
        self.template(release).is_some_and(|template| template.persistence.is_some())
    }

    /// Whether a release's instances have to end before the next release runs.
    pub(super) fn stops_first(&self, release: u64) -> bool {
        self.is_persistent(release) || self.round.state.pauses_for_migration(self.app)
    }

    /// Whether the data belongs to an update, so that no instance of the live release may start.
    pub(super) fn is_updating(&self) -> bool {
        let status = self.app.status;
        status.update_in(AppUpdatePhase::Running).is_some()
            || status.has_kept_data()
            || (self.round.state.pauses_for_migration(self.app) && self.is_switching())
    }

    /// The instances of other releases that use the application's persistent files, or the data that is to be migrated.
    fn rivals_of(&self, release: u64) -> impl Iterator<Item = Placed<'a>> {
        self.instances().filter(move |(_, instance)| {
            instance.release != release && instance.job.merges() && self.stops_first(instance.release)
        })
    }

    fn is_stuck(&self, eviction: &Eviction) -> bool {
        self.age_ms(eviction.since) >= REMOVAL_MS
    }

    /// Whether an evicted instance may still use the files that a release needs.
    fn awaits_files(&self, release: u64) -> bool {
        let state = self.round.state;
        let share = self.template(release).and_then(Template::local_share);
        let is_fenced = |eviction: &Eviction| {
            self.is_stuck(eviction)
                && share.is_some_and(|share| state.server_of(share) != Some(eviction.node))
        };
        self.evictions()
            .any(|eviction| state.nodes.get(&eviction.node).is_some_and(Node::is_up) && !is_fenced(eviction))
    }

    fn has_tasks(&self) -> bool {
        self.instances().any(|(_, instance)| matches!(instance.job, Job::Task(_)))
    }

    /// Whether the share's server and the instance could both move to another node.
    fn can_move(&self, template: &Template, share: ResourceId) -> bool {
        let state = self.round.state;
        let fits = |node: &Node| {
            Some(node.id) != state.server_of(share)
                && !self.round.is_suspected(node.id)
                && feasibility::obstacle_of_share_server(state, share, node).is_none()
                && can_move_to(self.round, self.app, template, node)
        };
        // The share's server cannot move while the application has tasks.
        !self.has_tasks() && state.nodes.values().any(fits)
    }

    /// Whether some node can take the release's instance once the instances of other releases have ended.
    fn fits_alone(&self, release: u64) -> bool {
        let state = self.round.state;
        let Some(template) = self.template(release) else { return false };
        let fits = |node: &Node| {
            let ending = self.rivals_of(release).filter(|(_, instance)| instance.node == node.id);
            let room = Room::of(state, node);
            let free = ending.fold(room.free, |sum, (_, instance)| {
                sum.plus(instance.takes).plus(state.sandbox_overhead())
            });
            let room = Room { free, ..room };
            feasibility::obstacle_of_job(state, self.app.resource.id, template, Job::Web(0), node, room)
                .is_none()
        };

        let Some(share) = template.local_share() else { return state.nodes.values().any(fits) };
        state.server_of(share).and_then(|node| state.nodes.get(&node)).is_some_and(fits)
            || self.can_move(template, share)
    }

    /// Whether the next release is taking over the data, so that no instance of the live release
    /// may start.
    pub(super) fn is_switching(&self) -> bool {
        let status = self.app.status;
        let Some(number) = status.next else { return false };
        let Some(release) = status.newest() else { return false };
        let has_begun =
            || self.instances().any(|(_, instance)| instance.release == number && instance.job.merges());

        let is_due = match release.phase {
            ReleasePhase::Preparing => true,
            ReleasePhase::Starting => self.app.spec.power == Power::Running,
            _ => false,
        };
        is_due
            && self.stops_first(number)
            && !status.needs_staging(number)
            && self.round.state.awaited_backup(self.app, self.round.view.now).is_none()
            && (has_begun()
                || (self.has_data(number) && self.unarchived_database().is_none() && self.fits_alone(number)))
    }

    /// Plans the next step of a release that takes over the files. `job` is the release command or the first
    /// web instance.
    pub(super) fn take_over(&self, board: &mut Board<'a>, number: u64, job: Job) -> Option<AppStep> {
        if self.app.status.needs_staging(number) {
            let is_busy = self.instances().any(|(_, instance)| instance.job == Job::Stage);
            let staging = if is_busy { None } else { self.place(board, number, Job::Stage) };
            return staging.or_else(|| self.fail_if_overdue(board, number, Job::Stage));
        }

        let own = self.instances().find(|(_, instance)| instance.release == number && instance.job == job);
        if let Some((epoch, instance)) = own {
            let is_ready = instance.is_web() && self.is_serving(instance);
            return self.relapsed(&[(epoch, instance)]).or(is_ready.then_some(AppStep::Promote));
        }
        if !self.is_switching() {
            return self.fail_if_unarchived().or_else(|| self.fail_if_overdue(board, number, job));
        }

        // No share's server can move to fence a node that does not remove a disposable instance.
        if !self.is_persistent(number)
            && self.awaits_files(number)
            && self.evictions().any(|eviction| self.is_stuck(eviction))
            && let Some(step) = self.fail_if_overdue(board, number, job)
        {
            return Some(step);
        }

        let rivals: Vec<Placed<'a>> = self.rivals_of(number).collect();
        if !rivals.is_empty() || self.awaits_files(number) {
            let running =
                rivals.iter().find(|(_, instance)| instance.is_web() && instance.draining_since.is_none());
            return running.map(|(epoch, _)| AppStep::Drain(*epoch));
        }

        self.place(board, number, job).or_else(|| self.fail_if_overdue(board, number, job))
    }

    /// Whether the live release may get another web instance. The first instance must finish merging the
    /// files before others start.
    pub(super) fn may_start(&self, live: u64) -> bool {
        let web = self.web_of(Some(live));
        let is_merging =
            !web.is_empty() && web.iter().all(|(_, instance)| instance.run == InstanceRun::Starting);
        let lacks_files = web.is_empty() && self.awaits_files(live);
        !self.is_switching()
            && !self.is_updating()
            && self.rivals_of(live).next().is_none()
            && !is_merging
            && !lacks_files
    }

    /// Keeps the only instance of the live release running on the share's server.
    pub(super) fn keep_local(&self, board: &mut Board<'a>, live: u64, share: ResourceId) -> Option<AppStep> {
        let Some((epoch, instance)) =
            self.instances().find(|(_, instance)| instance.release == live && instance.is_web())
        else {
            return if self.may_start(live) { self.place(board, live, Job::Web(0)) } else { None };
        };

        let state = self.round.state;
        let template = self.template(live)?;
        let node = state.nodes.get(&instance.node).filter(|node| node.is_up())?;
        let is_leaving = self.must_leave(epoch, instance) || self.round.must_leave(Unit::Head(share), node);
        let must_stop = state.server_of(share) != Some(node.id)
            || self.is_sick(live, instance)
            || (is_leaving && self.can_move(template, share));
        if must_stop && instance.draining_since.is_none() { Some(AppStep::Drain(epoch)) } else { None }
    }
}
