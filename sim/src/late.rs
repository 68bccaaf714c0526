//! Delayed reports, which arrive long after they were sent.
//!
//! An agent that gets no response resends its report as a new request. Links guarantee no order, so the first request can reach
//! the leader after the replica that it reports as in sync was lost, or the member that it reports as lost is back. Links alone
//! almost never cause this, so real reports of heads and members are saved and proposed again later.

use std::collections::VecDeque;

use scp_model::{
    Actor, Command, Fact, Report,
    fact::{HeadFact, HeadRun, HeadSync, MemberRun, ReportBatch},
};

use crate::{city::SimulatedCity, entropy::SplitMix};

/// Number of a server's newest reports that are retained for late delivery.
const KEPT_MAX: usize = 16;
/// Chance, in thousandths, that a run with long-lived databases also has late reports.
const RUNS_PERMILLE: u64 = 750;
/// Chance per window, in thousandths, that a late report arrives.
const WINDOWS_PERMILLE: u64 = 100;

/// The recent sync reports of one server's heads and database members.
#[derive(Default)]
pub(crate) struct Said(VecDeque<Report>);

impl Said {
    pub(crate) fn keep(&mut self, facts: &[Fact]) {
        for report in facts.iter().filter_map(report_of) {
            if !self.0.contains(&report) {
                self.0.push_front(report);
                self.0.truncate(KEPT_MAX);
            }
        }
    }

    pub(crate) fn pick(&self, rng: &mut SplitMix) -> Option<Report> {
        self.0.get(rng.below(self.0.len().max(1) as u64) as usize).cloned()
    }
}

fn report_of(fact: &Fact) -> Option<Report> {
    if let Fact::Head(HeadFact { volume, epoch, run: HeadRun::Running(sync) }) = fact {
        let HeadSync { revision, lost, level, .. } = sync.clone();
        let matters = !lost.is_empty() || !level.is_empty();
        return matters.then_some(Report::VolumeSync {
            volume: *volume,
            epoch: *epoch,
            revision,
            lost,
            level,
        });
    }

    let Fact::Member(member) = fact else { return None };
    let matters = match &member.run {
        MemberRun::Serving { level, lost, .. } => !lost.is_empty() || !level.is_empty(),
        MemberRun::Halted(_) => true,
        MemberRun::Starting | MemberRun::Following(_) | MemberRun::Failing(_) => false,
    };
    matters.then(|| Report::Member(member.clone()))
}

/// Delivers late reports during the fault phase.
pub(crate) struct LateReports(SplitMix);

impl LateReports {
    /// Decides whether a run has late reports. A separate random generator leaves other runs unchanged.
    pub(crate) fn draw(seed: u64) -> Option<Self> {
        let mut rng = SplitMix::new(seed ^ 0x1a7e);
        rng.chance(RUNS_PERMILLE).then_some(Self(rng))
    }

    pub(crate) fn step(&mut self, city: &SimulatedCity) {
        let Self(rng) = self;
        if !rng.chance(WINDOWS_PERMILLE) {
            return;
        }

        let (from, to) = (rng.pick(&city.hosts), rng.pick(&city.hosts));
        let Some((report, process)) = from.world.old_report(rng).zip(to.process()) else { return };
        let (node, proposer) = (from.id, process.core.proposer.clone());
        to.spawn(async move {
            let command = Command::Report(ReportBatch { node, reports: vec![report] });
            // Ignore the result: the report's sender has stopped waiting.
            let _ = proposer.command(Actor::Node(node), command).await;
        });
    }
}
