//! Decides when services start, restart and stop, and derives the instance's state from theirs. It does no I/O.
//!
//! A new release starts when all services are ready, and otherwise fails. A live release serves as soon as it can, and is
//! degraded while a service does not work.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use scp_model::{
    Name, Text,
    app::{
        Program,
        order::{InstanceRun, Load},
        service::{Service, ServiceFact, ServicePhase as Phase, StartCondition},
    },
    texts as terms,
    unit::sandbox::RestartPolicy,
};
use tokio::time::Instant;

use crate::{
    supervisor::{
        failed,
        web::{BACKOFF, STABLE_AFTER},
    },
    texts,
};

/// A new release fails after this many consecutive crashes of one service. Many services exit until their
/// database accepts them.
const CRASHES_MAX: u32 = 7;
/// After this many crashes, a service counts as broken until it has run for [`STABLE_AFTER`].
const CRASH_LOOP: u32 = 3;
/// A service that has crashed is ready only after running for this long. A live release waits equally long
/// for its other services.
const SETTLED_AFTER: Duration = Duration::from_secs(10);
/// Longest wait of a new release's workers for the check of its pages. The pages may need a service that only looks like a worker.
const CHECK_AWAITED_FOR: Duration = Duration::from_secs(30);

pub(super) struct Roster {
    pub(super) is_live: bool,
    members: BTreeMap<Name, SupervisedService>,
    routed: Option<Name>,
    /// All services have been ready at the same time.
    has_started: bool,
    has_served: bool,
}

struct SupervisedService {
    service: Service,
    /// Whether another service waits for this service to complete.
    is_one_shot: bool,
    /// The service is a worker of a quiet application. It does not start, and nothing waits for it.
    is_held: bool,
    /// The service is a worker of a new release. Until this time, it starts only if the routed service has passed its check.
    awaits_check_until: Option<Instant>,
    phase: Phase,
    since: Instant,
    /// The service's process has been started at least once.
    has_run: bool,
    restarts: u32,
    /// Number of consecutive crashes.
    crashes: u32,
    last_failure: Text,
}

impl SupervisedService {
    fn enter(&mut self, phase: Phase, now: Instant) {
        if self.phase != phase {
            self.phase = phase;
            self.since = now;
        }
    }

    fn is_settled(&self, now: Instant) -> bool {
        self.phase == Phase::Running && now - self.since >= SETTLED_AFTER
    }

    fn is_ready(&self, now: Instant) -> bool {
        let runs = self.phase == Phase::Running && (self.crashes == 0 || self.is_settled(now));
        self.is_held || self.phase == Phase::Completed || runs && !self.is_one_shot
    }

    fn meets(&self, condition: StartCondition) -> bool {
        match condition {
            StartCondition::Started => self.has_run,
            StartCondition::Healthy => matches!(self.phase, Phase::Running | Phase::Completed),
            StartCondition::Completed => self.phase == Phase::Completed,
        }
    }

    /// Describes the service's problem, in words that follow its name in a message. The text stays the same
    /// during a crash loop, because each change would send a report to the leader.
    fn trouble(&self) -> Option<Text> {
        let why = &self.last_failure;
        match self.phase {
            Phase::Waiting | Phase::Completed => None,
            Phase::Unhealthy => Some(texts::member_is_unhealthy(why)),
            Phase::Failed => Some(texts::member_has_failed(why)),
            _ if self.crashes >= CRASH_LOOP => Some(texts::member_keeps_crashing(why)),
            Phase::Starting | Phase::Restarting if self.crashes > 0 => Some(texts::member_is_restarting(why)),
            Phase::Starting | Phase::Restarting | Phase::Running => None,
        }
    }
}

impl Roster {
    pub(super) fn new(program: &Program, now: Instant) -> Self {
        let mut members = BTreeMap::new();
        for (name, service) in program.all_services() {
            let awaits =
                |service: &Service| service.depends_on.get(&name) == Some(&StartCondition::Completed);

            let member = SupervisedService {
                service,
                is_one_shot: program.services.values().any(awaits),
                is_held: false,
                awaits_check_until: None,
                phase: Phase::Waiting,
                since: now,
                has_run: false,
                restarts: 0,
                crashes: 0,
                last_failure: Text::default(),
            };
            members.insert(name, member);
        }

        Self {
            is_live: false,
            members,
            routed: program.routed_service(),
            has_started: false,
            has_served: false,
        }
    }

    /// The services that visitors do not need. Visitors need the routed service, the `servers`, and whatever those depend on.
    fn workers(&self, servers: &BTreeSet<Name>) -> Vec<Name> {
        let is_needed = |name: &Name| {
            let mut serving = self.routed.iter().chain(servers);
            self.routed.is_some() && serving.any(|service| service == name || self.depends_on(service, name))
        };
        self.members.keys().filter(|name| !is_needed(name)).cloned().collect()
    }

    /// Holds back the workers, and returns them.
    pub(super) fn hold_workers(&mut self, servers: &BTreeSet<Name>) -> Vec<Name> {
        let workers = self.workers(servers);
        for worker in &workers {
            self.member(worker).is_held = true;
        }
        workers
    }

    /// Starts the workers after the check of the pages. They cannot wait until the release is live, because it fails if they do.
    pub(super) fn delay_workers(&mut self, servers: &BTreeSet<Name>, now: Instant) {
        for worker in self.workers(servers) {
            self.member(&worker).awaits_check_until = Some(now + CHECK_AWAITED_FOR);
        }
    }

    fn awaits_check(&self, member: &SupervisedService, now: Instant) -> bool {
        let routed = self.routed.as_ref().and_then(|name| self.members.get(name));
        member.awaits_check_until.is_some_and(|until| now < until)
            && routed.is_some_and(|routed| !routed.meets(StartCondition::Healthy))
    }

    pub(super) fn release_workers(&mut self) {
        self.members.values_mut().for_each(|member| member.is_held = false);
    }

    fn member(&mut self, name: &Name) -> &mut SupervisedService {
        self.members.get_mut(name).expect("only the program's services run")
    }

    pub(super) fn is_changing(&self) -> bool {
        self.members.values().any(|member| matches!(member.phase, Phase::Starting | Phase::Restarting))
    }

    /// A dependency that delays a service's first start.
    fn awaited<'a>(&self, member: &'a SupervisedService) -> Option<&'a Name> {
        if member.phase != Phase::Waiting {
            return None;
        }

        let mut dependencies = member.service.depends_on.iter();
        let (unmet, _) = dependencies.find(|&(name, condition)| {
            !self.members.get(name).is_some_and(|other| other.meets(*condition))
        })?;
        Some(unmet)
    }

    /// Marks the service as starting if it may start now, and returns whether it did.
    pub(super) fn try_start(&mut self, name: &Name, now: Instant) -> bool {
        let member = &self.members[name];
        if member.is_held || self.awaits_check(member, now) || self.awaited(member).is_some() {
            return false;
        }
        let member = self.member(name);
        member.restarts += u32::from(member.phase == Phase::Restarting);
        member.enter(Phase::Starting, now);
        true
    }

    /// Records the state that a service's supervisor reports. There is no such report before the service's process starts.
    pub(super) fn observe(&mut self, name: &Name, run: InstanceRun, now: Instant) {
        let member = self.member(name);
        match run {
            InstanceRun::Succeeded | InstanceRun::Failed { .. } => return,
            InstanceRun::Starting => {}
            // Ignore the health of a one-shot service: a migration often uses a web server's image, and so
            // inherits its health check.
            InstanceRun::Unhealthy(why) if !member.is_one_shot => {
                member.last_failure = why;
                member.enter(Phase::Unhealthy, now);
            }
            InstanceRun::Healthy(_) | InstanceRun::Degraded(_) | InstanceRun::Unhealthy(_) => {
                member.enter(Phase::Running, now);
            }
        }

        member.has_run = true;
        if member.phase == Phase::Running && now - member.since >= STABLE_AFTER {
            member.crashes = 0;
        }
    }

    /// Records the last state of a supervisor that has exited. Returns the delay before the service's
    /// restart, if it is restarted.
    pub(super) fn end(&mut self, name: &Name, last: Option<InstanceRun>, now: Instant) -> Option<Duration> {
        // Keep restarting during recovery: after a failover the database may come up late, and no operator is
        // there to restart the service.
        let is_recovering = self.is_live && !self.has_started;
        let is_proven = self.is_live || self.has_started;
        let is_routed = self.routed.as_ref() == Some(name);
        let member = self.member(name);
        let is_success = last == Some(InstanceRun::Succeeded);
        let policy = member.service.restart;
        member.has_run |= is_success || matches!(last, Some(InstanceRun::Failed { exit_code: Some(_), .. }));

        let (why, will_restart) = match last {
            Some(InstanceRun::Succeeded) => {
                (terms::process_exited(&0), policy == RestartPolicy::Always && !member.is_one_shot)
            }
            Some(InstanceRun::Failed { why, exit_code: None }) => (why, is_proven),
            Some(InstanceRun::Failed { why, .. }) => (why, policy != RestartPolicy::Never || is_recovering),
            _ => (texts::member_supervisor_ended(), true),
        };

        // Some workers exit regularly and expect a restart, so a clean exit is not a crash if the service had
        // been running for a while.
        member.crashes = if is_success && member.is_settled(now) { 0 } else { member.crashes + 1 };
        member.last_failure = why;

        let phase = if will_restart {
            Phase::Restarting
        } else if is_success && !is_routed {
            Phase::Completed
        } else {
            Phase::Failed
        };
        member.enter(phase, now);
        will_restart.then(|| BACKOFF.pause(member.crashes.saturating_sub(1)))
    }

    /// Whether a service may stop now. The service that receives the router's requests stops first, because
    /// its last requests need the other services. Those stop after their dependants.
    pub(super) fn may_stop(&self, name: &Name) -> bool {
        let is_routed = |name: &Name| self.routed.as_ref() == Some(name);
        let is_needed = self.members.iter().any(|(other, member)| {
            matches!(member.phase, Phase::Starting | Phase::Running | Phase::Unhealthy)
                && (is_routed(other) || self.depends_on(other, name))
        });
        is_routed(name) || !is_needed
    }

    /// Whether `service` depends on `name`, directly or through other services such as a completed migration.
    fn depends_on(&self, service: &Name, name: &Name) -> bool {
        let mut reached = BTreeSet::new();
        let mut pending = vec![service];
        while let Some(next) = pending.pop() {
            let direct =
                self.members.get(next).into_iter().flat_map(|member| member.service.depends_on.keys());
            pending.extend(direct.filter(|dependency| reached.insert(*dependency)));
        }

        service != name && reached.contains(name)
    }

    /// Describes the first problem among the services for which `counts` is true. The routed service comes first.
    fn trouble(&self, counts: fn(&SupervisedService) -> bool) -> Option<Text> {
        let mut names = self.routed.iter().chain(self.members.keys());
        names.find_map(|name| {
            let trouble = self.members.get(name).filter(|member| counts(member))?.trouble()?;
            Some(texts::member_trouble(name, &trouble))
        })
    }

    pub(super) fn state(&mut self, now: Instant) -> InstanceRun {
        if self.members.values().all(|member| member.is_held) {
            return InstanceRun::Healthy(Load::Normal);
        }

        let unready = self.members.iter().find(|(_, member)| !member.is_ready(now));
        let unready = unready.map(|(name, _)| texts::member_not_ready(name));
        if unready.is_none() && !self.has_started {
            self.has_started = true;
            self.members.values_mut().for_each(|member| member.crashes = 0);
        }

        if !self.has_started && !self.is_live {
            let fatal = self.trouble(|member| {
                matches!(member.phase, Phase::Failed | Phase::Unhealthy) || member.crashes >= CRASHES_MAX
            });
            return fatal.map_or(InstanceRun::Starting, failed);
        }

        let trouble = self.trouble(|_| true);
        let mut essential =
            self.members.iter().filter(|&(name, _)| self.routed.as_ref().is_none_or(|routed| routed == name));
        let Some((_, serving)) = essential.find(|(_, member)| member.meets(StartCondition::Healthy)) else {
            let why = if self.has_served { trouble.or(unready) } else { trouble };
            return why.map_or(InstanceRun::Starting, InstanceRun::Unhealthy);
        };
        self.has_served |= self.has_started || trouble.is_some() || serving.is_settled(now);

        if !self.has_served {
            return InstanceRun::Starting;
        }

        let why = if self.has_started { trouble } else { trouble.or(unready) };
        match why {
            Some(why) => InstanceRun::Degraded(why),
            // The load is used only for scaling, so report it as normal.
            None => InstanceRun::Healthy(Load::Normal),
        }
    }

    pub(super) fn facts(&self) -> Vec<ServiceFact> {
        let all = self.members.iter().map(|(name, member)| ServiceFact {
            name: name.clone(),
            phase: member.phase,
            message: if member.is_held {
                Some("waits while the application is quiet".to_owned())
            } else {
                member
                    .trouble()
                    .map(String::from)
                    .or_else(|| Some(format!("waits for {}", self.awaited(member)?)))
            },
            restarts: member.restarts,
            image: None,
            memory_used_mib: None,
        });
        all.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHY: InstanceRun = InstanceRun::Healthy(Load::Normal);

    fn crash() -> Option<InstanceRun> {
        Some(InstanceRun::Failed { why: "status 3".into(), exit_code: Some(3) })
    }

    /// A healthy web process, and a worker that is starting.
    fn roster(restart: RestartPolicy, now: Instant) -> (Roster, Name) {
        let [web, worker] = ["web", "worker"].map(|it| Name::new(it).unwrap());
        let services = [(worker.clone(), Service { restart, ..Service::default() })].into();
        let mut roster = Roster::new(&Program { services, ..Program::default() }, now);
        assert!(!roster.try_start(&worker, now) && roster.try_start(&web, now));

        roster.observe(&web, HEALTHY, now);
        assert!(roster.try_start(&worker, now) && roster.may_stop(&web) && !roster.may_stop(&worker));
        assert_eq!(roster.state(now), InstanceRun::Starting);

        (roster, worker)
    }

    #[test]
    fn a_service_stops_after_its_indirect_dependants() {
        let now = Instant::now();
        let [worker, migration, cache] = ["worker", "migration", "cache"].map(|it| Name::new(it).unwrap());
        let after = |name: &Name, condition| Service {
            depends_on: [(name.clone(), condition)].into(),
            ..Service::default()
        };

        let services = [
            (worker.clone(), after(&migration, StartCondition::Completed)),
            (migration.clone(), after(&cache, StartCondition::Healthy)),
            (cache.clone(), Service::default()),
        ];

        let mut roster = Roster::new(&Program { services: services.into(), ..Program::default() }, now);
        roster.member(&cache).enter(Phase::Running, now);
        roster.member(&migration).enter(Phase::Completed, now);
        assert!(roster.may_stop(&cache));

        roster.member(&worker).enter(Phase::Running, now);
        assert!(roster.may_stop(&worker) && !roster.may_stop(&cache));
    }

    #[test]
    fn a_quiet_instance_is_healthy_without_its_workers_and_starts_them_when_activated() {
        let now = Instant::now();
        let [web, worker, cache] = ["web", "worker", "cache"].map(|it| Name::new(it).unwrap());
        let services = [(worker.clone(), Service::default()), (cache.clone(), Service::default())].into();
        let mut roster = Roster::new(&Program { services, ..Program::default() }, now);
        assert_eq!(roster.hold_workers(&[cache.clone()].into()), std::slice::from_ref(&worker));

        for name in [&web, &cache] {
            assert!(roster.try_start(name, now));
            roster.observe(name, HEALTHY, now);
        }
        assert!(!roster.try_start(&worker, now));
        assert_eq!(roster.state(now), HEALTHY);

        roster.release_workers();
        assert!(roster.try_start(&worker, now));
        assert_eq!(roster.state(now), HEALTHY);
    }

    #[test]
    fn a_new_releases_worker_waits_for_the_check_unless_the_pages_seem_to_need_it() {
        let now = Instant::now();
        let [web, worker] = ["web", "worker"].map(|it| Name::new(it).unwrap());
        let delayed = || {
            let services = [(worker.clone(), Service::default())].into();
            let mut roster = Roster::new(&Program { services, ..Program::default() }, now);
            roster.member(&worker).service.depends_on.clear();
            roster.delay_workers(&BTreeSet::new(), now);
            assert!(roster.try_start(&web, now) && !roster.try_start(&worker, now));
            roster
        };

        let mut checked = delayed();
        checked.observe(&web, HEALTHY, now);
        assert!(checked.try_start(&worker, now));
        assert!(delayed().try_start(&worker, now + CHECK_AWAITED_FOR));
    }

    #[test]
    fn a_crash_loop_degrades_the_instance_also_between_its_crashes() {
        let now = Instant::now();
        let (mut roster, worker) = roster(RestartPolicy::Always, now);
        roster.observe(&worker, HEALTHY, now);
        assert_eq!(roster.state(now), HEALTHY);

        for _ in 0..CRASH_LOOP {
            assert!(roster.end(&worker, crash(), now).is_some() && roster.try_start(&worker, now));
            roster.observe(&worker, HEALTHY, now);
        }

        assert_eq!(
            roster.state(now),
            InstanceRun::Degraded("service worker keeps crashing: status 3".into())
        );

        roster.observe(&worker, HEALTHY, now + STABLE_AFTER);
        assert_eq!(roster.state(now + STABLE_AFTER), HEALTHY);
    }

    #[test]
    fn an_unhealthy_service_is_described_with_codes_down_to_its_cause() {
        let now = Instant::now();
        let (mut roster, worker) = roster(RestartPolicy::Always, now);
        roster.observe(&worker, HEALTHY, now);
        assert_eq!(roster.state(now), HEALTHY);

        let web = Name::new("web").unwrap();
        roster.observe(&web, InstanceRun::Unhealthy(terms::process_exited(&3)), now);
        let InstanceRun::Unhealthy(why) = roster.state(now) else {
            panic!("its routed service is unhealthy")
        };
        assert_eq!(why, "service web is unhealthy: the process exited with status 3");
        assert_eq!(why.codes().of([why.as_str()]).messages().count(), 3);
    }

    #[test]
    fn a_failed_start_ends_a_new_release_and_is_retried_in_a_live_one() {
        let now = Instant::now();
        let (mut new, worker) = roster(RestartPolicy::Never, now);
        assert_eq!(new.end(&worker, crash(), now), None);
        assert_eq!(new.state(now), failed("service worker has failed: status 3".into()));

        let (mut live, _) = roster(RestartPolicy::Never, now);
        live.is_live = true;
        assert!(live.end(&worker, crash(), now).is_some());
        assert!(matches!(live.state(now), InstanceRun::Degraded(_)));
    }
}
