//! Checks that data sent between two cities was permitted by both at some moment between request and response.
//!
//! The checker reads the state's tables directly, and calls none of the functions by which the API decides.

use std::sync::Arc;

use scp_model::{
    Subject,
    compliance::residency::{Data, DataClass, DataRules, LegalBasis, Location},
    treaty::{Question, Treaty},
};
use scp_state::State;

use super::requests::{Flow, PRIVATE_IMAGE, PROJECT, PUBLIC_IMAGE, Reply};
use crate::city::SimulatedCity;

/// The newest state that any server of a city had, over time.
#[derive(Default)]
pub(super) struct History(Vec<(u64, Arc<State>)>);

impl History {
    pub fn note(&mut self, city: &SimulatedCity) {
        let processes = city.hosts.iter().filter_map(|host| host.process());
        let mut states: Vec<_> = processes.map(|process| process.core.proposer.published.state()).collect();
        states.sort_by_key(|state| state.index);

        for state in states {
            if self.0.last().is_none_or(|(_, known)| known.index < state.index) {
                self.0.push((city.now_us(), state));
            }
        }
    }

    /// The state at `at_us`, and all later states.
    fn since(&self, at_us: u64) -> impl Iterator<Item = &State> {
        let first = self.0.partition_point(|(from_us, _)| *from_us <= at_us).saturating_sub(1);
        self.0[first..].iter().map(|(_, state)| &**state)
    }
}

/// Checks that a successful reply to a request sent at `asked_us` was permitted.
pub(super) fn check(
    [home, abroad]: [&History; 2],
    asked_us: u64,
    flow: Flow,
    reply: &Reply,
) -> Result<(), &'static str> {
    if !home.since(asked_us).any(|state| treaty(state).is_some()) {
        return Err("a city asked without a treaty in force");
    }
    let verdicts = abroad.since(asked_us).map(|state| permits(state, flow, reply));
    verdicts.reduce(Result::or).expect("a city that answers has a state")
}

fn treaty(state: &State) -> Option<&Treaty> {
    state.each::<Treaty>().map(|(_, treaty)| treaty).find(|treaty| !treaty.is_suspended)
}

fn permits(state: &State, flow: Flow, reply: &Reply) -> Result<(), &'static str> {
    let treaty = treaty(state).ok_or("a city answered without a treaty in force")?;
    let question = match flow {
        Flow::Answer(question) => question,
        Flow::Image => Question::Images,
        Flow::Closed => return Err("what no treaty can name was answered"),
    };

    let project =
        state.tenancy.projects.values().find(|it| it.name.as_str() == PROJECT).expect("it is made first");
    let rules = &state.residency.projects[&project.id].rules;
    let is_too_sensitive = rules.classes.iter().any(|class| *class > treaty.data);
    match () {
        () if !treaty.questions.contains(&question) => Err("what the treaty does not name was answered"),
        () if reply.names(PRIVATE_IMAGE) => Err("a private image was shown"),
        () if question == Question::Projects && is_too_sensitive && reply.names(PROJECT) => {
            Err("a project above the treaty's class was shown")
        }
        () if flow == Flow::Image => permits_copy(state, treaty, rules),
        () => Ok(()),
    }
}

fn permits_copy(state: &State, treaty: &Treaty, rules: &DataRules) -> Result<(), &'static str> {
    let image =
        state.compute.images.values().find(|it| it.name.as_str() == PUBLIC_IMAGE).expect("it is made first");
    let class =
        state.residency.data_classes.get(&Subject::Image(image.id)).copied().unwrap_or(DataClass::Public);
    if class > treaty.data {
        return Err("an image above the treaty's class was given away");
    }

    let (home, country) = (state.city.as_ref().expect("it was founded").country, treaty.country);
    let basis = state.residency.legal_bases.get(&country).copied().unwrap_or_else(|| LegalBasis::of(country));
    let forbidden = rules.policy.forbids(Data { class, home }, Location { country, basis }, state.time);
    forbidden.map_or(Ok(()), |_| Err("an image went where its policy forbids it"))
}
