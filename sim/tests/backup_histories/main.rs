//! Tests backups in random histories: each restore equals a model of the data at the moment that it reports.
//!
//! The state is the production code, and makes every decision. The test executes them as nodes do, for an application with a share
//! and a database, and for a database that is deleted and created again.

mod city;
mod model;
mod restores;
#[allow(dead_code)] // The state's own tests use the rest.
#[path = "../../../control/state/tests/law/support/mod.rs"]
mod support;

use std::collections::BTreeSet;

use scp_model::backup::target::{DAY_MS, HOUR_MS, MINUTE_MS};
use scp_sim::entropy::SplitMix;
use scp_state::invariants;

use self::{city::City, model::Target};

const STEPS: usize = 60;
/// In seed 119 the latest rows came from a city that had been rebuilt from an earlier point.
const ONCE_FAILED: [u64; 1] = [119];
/// The share, two databases, the project and the state.
const ITEMS_IN_RUN: u64 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Write,
    /// Runs a new release's migration, or makes the migrated release live.
    Release,
    /// Up to an hour passes before the backups that are due.
    Pause,
    Night,
    ShipLogs,
    Failover,
    DeleteOrCreate,
    RestoreApp,
    RestoreDatabase,
    /// A second city is rebuilt while its original lives on.
    Trial,
    Loss,
    LossInRun,
}

const WEIGHTS: [(Step, usize); 12] = [
    (Step::Write, 6),
    (Step::Release, 6),
    (Step::Pause, 4),
    (Step::Night, 4),
    (Step::ShipLogs, 3),
    (Step::Failover, 2),
    (Step::DeleteOrCreate, 2),
    (Step::RestoreApp, 3),
    (Step::RestoreDatabase, 6),
    (Step::Trial, 1),
    (Step::Loss, 2),
    (Step::LossInRun, 2),
];

/// What the regular seeds have to reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    BackupFailed,
    Expired,
    OtherLineSeen,
    AppRestored,
    ExactMoment,
    MomentRefused,
    DeletedRestored,
    Rebuilt,
    ReturnedToRelease,
    LaterRows,
}

const OUTCOMES: [Outcome; 10] = [
    Outcome::BackupFailed,
    Outcome::Expired,
    Outcome::OtherLineSeen,
    Outcome::AppRestored,
    Outcome::ExactMoment,
    Outcome::MomentRefused,
    Outcome::DeletedRestored,
    Outcome::Rebuilt,
    Outcome::ReturnedToRelease,
    Outcome::LaterRows,
];

/// What the cities of one seed share, and the record of what they did.
struct History {
    seed: u64,
    random: SplitMix,
    target: Target,
    last_number: u64,
    trace: Vec<String>,
    steps: BTreeSet<Step>,
    outcomes: BTreeSet<Outcome>,
}

impl History {
    /// A number that no other record, name or snapshot has in any city.
    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn say(&mut self, detail: String) {
        self.trace.push(format!("    {detail}"));
    }

    fn reach(&mut self, outcome: Outcome) {
        self.outcomes.insert(outcome);
        self.say(format!("{outcome:?}"));
    }
}

/// Also explains a panic of the production code.
impl Drop for History {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}\nseed {} failed in the last step above", self.trace.join("\n"), self.seed);
        }
    }
}

/// Returns the city that the step has rebuilt, if any.
fn take_step(step: Step, cities: &mut [City], index: usize, history: &mut History) -> Option<City> {
    let city = &mut cities[index];
    match step {
        Step::Write => city.write(history),
        Step::Release => city.release(history),
        Step::Pause => {
            city.wait(history.random.between(MINUTE_MS, HOUR_MS));
            city.back_up(ITEMS_IN_RUN, history);
        }
        Step::Night => {
            city.wait(DAY_MS + history.random.below(3 * HOUR_MS));
            city.back_up(ITEMS_IN_RUN, history);
        }
        Step::ShipLogs => city.ship_logs(history),
        Step::Failover => city.fail_over(history),
        Step::DeleteOrCreate => city.delete_or_create(history),
        Step::RestoreApp => city.restore_app(history),
        Step::RestoreDatabase => city.restore_database(history),
        Step::Trial => {
            let mut trial = restores::rebuild(cities, index, history)?;
            // Somebody declares the living original dead.
            if history.random.chance(600) {
                trial.take_over(history);
            }
            return Some(trial);
        }
        Step::Loss | Step::LossInRun => {
            if step == Step::LossInRun {
                city.wait(DAY_MS);
                city.back_up(history.random.below(ITEMS_IN_RUN), history);
            }
            city.is_lost = true;

            let mut successor = restores::rebuild(cities, index, history)?;
            successor.take_over(history);
            return Some(successor);
        }
    }
    None
}

fn play(seed: u64) -> History {
    let mut history = History {
        seed,
        random: SplitMix::new(seed),
        target: Target::default(),
        last_number: 0,
        trace: Vec::new(),
        steps: BTreeSet::new(),
        outcomes: BTreeSet::new(),
    };
    let mut cities = vec![City::found(&mut history)];
    let steps: Vec<Step> = WEIGHTS.iter().flat_map(|&(step, weight)| vec![step; weight]).collect();

    for _ in 0..STEPS {
        let living: Vec<usize> = (0..cities.len()).filter(|index| !cities[*index].is_lost).collect();
        if living.is_empty() {
            break;
        }

        let index = *history.random.pick(&living);
        let step = *history.random.pick(&steps);
        let now = cities.iter().map(City::now).max().expect("there is a city");
        cities[index].wait_until(now.plus_ms(1000));
        history.steps.insert(step);
        history.trace.push(format!("{} city {index}: {step:?}", cities[index].now().0));

        let rebuilt = take_step(step, &mut cities, index, &mut history);
        assert_eq!(invariants::check(&cities[index].world.state), Ok(()));
        cities.extend(rebuilt);
    }
    history
}

#[test]
fn each_restore_equals_the_model_at_its_moment() {
    let count = std::env::var("SCP_HISTORIES").map_or(32, |count| count.parse().expect("a number of seeds"));
    let mut steps = BTreeSet::new();
    let mut outcomes = BTreeSet::new();
    for seed in (0..count).chain(ONCE_FAILED) {
        let mut history = play(seed);
        steps.append(&mut history.steps);
        outcomes.append(&mut history.outcomes);
    }

    assert_eq!(steps, BTreeSet::from(WEIGHTS.map(|(step, _)| step)));
    assert_eq!(outcomes, BTreeSet::from(OUTCOMES));
}

#[test]
fn a_seed_gives_one_history() {
    assert_eq!(play(1).trace, play(1).trace);
    assert_ne!(play(1).trace, play(2).trace);
}
