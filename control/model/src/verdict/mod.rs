//! The verdict: whether a service's clients are served, why not, and what to do next. Every report about a service
//! comes from [`Evidence::verdict`].
//!
//! ```text
//! a dependency or a check fails, or all ways of one kind do ─▶ Down        ─┐ during a planned pause:
//! some ways fail, or too many of the visitors' requests do ──▶ Degraded     ├ Starting or Paused,
//! a check has no result ─────────────────────────────────────▶ Unchecked   ─┘ until its time is over
//! the application's own page announces maintenance ──────────▶ Maintenance
//! otherwise ─────────────────────────────────────────────────▶ Working
//! ```
//! The worst state wins. Among equals the first finding does, so a cause is reported instead of its effect.
//! A service that works can have a [`Concern`], which is worth a warning and no alarm.

mod cause;
mod database;
mod error_text;
pub mod redirects;
#[cfg(test)]
mod tests;
pub mod traffic;

use self::traffic::{Missing, Traffic};
pub use self::{
    cause::{Cause, Concern, Planned, Step},
    database::DatabaseRefusal,
    error_text::error_text,
};
use crate::{Name, Text, Timestamp, texts};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceKind {
    Application,
    Database,
    Share,
    Vm,
    LoadBalancer,
}

impl ServiceKind {
    pub const ALL: [Self; 5] = [Self::Application, Self::Database, Self::Share, Self::Vm, Self::LoadBalancer];

    pub const fn noun(self) -> &'static str {
        match self {
            Self::Application => "application",
            Self::Database => "database",
            Self::Share => "share",
            Self::Vm => "VM",
            Self::LoadBalancer => "load balancer",
        }
    }

    /// A service of this kind, as in `application shop`.
    pub fn named(self, name: &dyn std::fmt::Display) -> Text {
        match self {
            Self::Application => texts::named_application(name),
            Self::Database => texts::named_database(name),
            Self::Share => texts::named_share(name),
            Self::Vm => texts::named_virtual_machine(name),
            Self::LoadBalancer => texts::named_load_balancer(name),
        }
    }
}

/// The state of a service that should be running, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceState {
    Down,
    /// Some visitors are served, and others are not.
    Degraded,
    Maintenance,
    Unchecked,
    /// A planned change interrupts the service.
    Paused,
    Starting,
    Working,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    Passed,
    Failed(Cause),
    /// A failure that may concern only the server that has probed. It counts unless visitors are being served.
    Suspected(Cause),
    /// The service is on its way, and nothing has failed.
    Pending(Cause),
    Unknown(Cause),
}

/// A planned change during which a service may not answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pause {
    pub reason: Planned,
    /// From this time on, the pause is an outage.
    pub until: Timestamp,
}

/// A database or share that an application needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dependency {
    pub kind: ServiceKind,
    pub id: String,
    pub name: Name,
    pub verdict: Verdict,
}

/// Everything that is known about one service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Evidence {
    pub now: Timestamp,
    pub pause: Option<Pause>,
    pub dependencies: Vec<Dependency>,
    /// Checks of the service itself, all of which must pass.
    pub checks: Vec<Finding>,
    /// Groups of ways to the service, such as its addresses or its directories. A visitor needs one way of each group.
    pub ways: Vec<Vec<Finding>>,
    /// What each router has seen of the service's visitors.
    pub traffic: Vec<Traffic>,
    /// When the service's present instances began to serve. Earlier failures say nothing about them.
    pub serves_since: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub state: ServiceState,
    /// `None` if the service works.
    pub cause: Option<Cause>,
    /// The service itself answers. Any fault is then on the way to it or in some of its pages, and waiting will not end it.
    pub answers: bool,
    /// `None` unless the service works.
    pub concern: Option<Concern>,
}

impl Verdict {
    pub fn step(&self) -> Option<Step> {
        self.cause.as_ref().map(Cause::step)
    }
}

struct Problem {
    state: ServiceState,
    cause: Cause,
}

impl Evidence {
    pub fn verdict(&self) -> Verdict {
        let mut problems: Vec<Problem> = self.dependencies.iter().filter_map(problem_of_dependency).collect();
        let waits_for_dependency = self
            .dependencies
            .iter()
            .any(|dependency| matches!(dependency.verdict.cause, Some(Cause::Planned(..))));

        let mut own: Vec<Problem> = self.checks.iter().filter_map(|check| self.problem_of(check)).collect();
        // A full share answers, and so does an application that passes its checks on one. Waiting does not free any space.
        let answers = problems.iter().all(|problem| problem.cause.is_full_share())
            && own.iter().all(|problem| problem.cause == Cause::Maintenance || problem.cause.is_full_share());
        let is_in_maintenance = own.iter().any(|problem| problem.cause == Cause::Maintenance);

        own.extend(self.ways.iter().filter_map(|ways| self.problem_of_ways(ways)));
        let age_ms_max = self.now.since_ms(self.serves_since);
        let degraded = |cause| Problem { state: ServiceState::Degraded, cause };
        own.extend(traffic::failing(&self.traffic, age_ms_max).map(Cause::Requests).map(degraded));
        own.extend(traffic::undelivered(&self.traffic, age_ms_max).map(Cause::Requests).map(degraded));
        let assets = traffic::missing_assets(&self.traffic, age_ms_max).map(Concern::AssetsMissing);
        let mut concern = assets.or_else(|| traffic::slowness(&self.traffic).map(Concern::Slow));
        match traffic::missing(&self.traffic, age_ms_max) {
            Some(Missing::Lost(failing)) => own.push(degraded(Cause::PagesLost(failing))),
            Some(Missing::Removed(failing)) => concern = Some(Concern::PagesRemoved(failing)),
            None => {}
        }

        // A paused dependency and a maintenance page explain why requests fail, so these failures add nothing.
        if waits_for_dependency || is_in_maintenance {
            own.retain(|problem| !problem.cause.follows_from_pause());
        }
        problems.extend(own);

        let problems = problems.into_iter().map(|problem| self.excused(problem));
        match problems.min_by_key(|problem| (problem.cause.is_old_release(), problem.state)) {
            Some(Problem { state, cause }) => Verdict { state, cause: Some(cause), answers, concern: None },
            None => Verdict { state: ServiceState::Working, cause: None, answers, concern },
        }
    }

    fn problem_of(&self, finding: &Finding) -> Option<Problem> {
        let (state, cause) = match finding {
            Finding::Passed => return None,
            Finding::Suspected(_) if traffic::is_serving(&self.traffic) => return None,
            Finding::Failed(cause @ Cause::Maintenance) => (ServiceState::Maintenance, cause),
            Finding::Failed(cause) | Finding::Suspected(cause) => (ServiceState::Down, cause),
            Finding::Pending(cause) => (ServiceState::Starting, cause),
            Finding::Unknown(cause) => (ServiceState::Unchecked, cause),
        };
        Some(Problem { state, cause: cause.clone() })
    }

    fn problem_of_ways(&self, ways: &[Finding]) -> Option<Problem> {
        let problems: Vec<Problem> = ways.iter().filter_map(|way| self.problem_of(way)).collect();
        let failed = problems.iter().filter(|problem| problem.state == ServiceState::Down).count();

        let mut worst = problems.into_iter().min_by_key(|problem| problem.state)?;
        if worst.state == ServiceState::Down && failed < ways.len() {
            worst.state = ServiceState::Degraded;
        }
        Some(worst)
    }

    /// Turns a problem into a pause, if a planned change explains it.
    fn excused(&self, problem: Problem) -> Problem {
        match self.pause {
            Some(Pause { reason, until })
                if self.now < until
                    && problem.state < ServiceState::Paused
                    && problem.cause.follows_from_pause() =>
            {
                Problem { state: reason.state(), cause: Cause::Planned(reason, Box::new(problem.cause)) }
            }
            Some(_) | None => problem,
        }
    }
}

fn problem_of_dependency(dependency: &Dependency) -> Option<Problem> {
    let Dependency { kind, id, name, verdict } = dependency.clone();
    let cause = Cause::Dependency { kind, id, name, cause: Box::new(verdict.cause?) };
    Some(Problem { state: verdict.state, cause })
}
