//! No tenant's command makes `apply` panic. A panic would repeat on every server, and at every start.
//!
//! The cases are the users' commands in the golden scripts, each applied to the state that it met there, with one value
//! replaced by an extreme one. The script then continues, because a stored extreme can break a later command.

use std::sync::LazyLock;

use proptest::{prelude::*, sample::Index, test_runner::RngSeed};
use scp_model::{Actor, Command, Proposal};
use scp_state::State;

use crate::support::World;

/// How many of the script's commands follow the changed one.
const LATER_COMMANDS: usize = 6;

/// Encodings that replace one byte of a command: the ends of each integer type, and the punctuation of names and schedules.
const REPLACEMENTS: [&[u8]; 14] = [
    &[0],
    &[1],
    &[250],
    &[255],
    &[251, 255, 255],
    &[252, 255, 255, 255, 255],
    &[253, 255, 255, 255, 255, 255, 255, 255, 127],
    &[253, 255, 255, 255, 255, 255, 255, 255, 255],
    b"/",
    b"-",
    b"0",
    b"*",
    b" ",
    b".",
];

/// A user's command with its surroundings in a script.
struct Case {
    before: State,
    index: u64,
    proposal: Proposal,
    later: Vec<(u64, Proposal)>,
}

static CASES: LazyLock<Vec<Case>> = LazyLock::new(|| {
    let mut cases = Vec::new();
    datadriven::walk("tests/golden", |file| {
        let mut world = World::new();
        file.run(|case| world.run(&case.input));
        cases.extend(cases_of(&world.log));
    });
    cases
});

fn cases_of(log: &[(u64, Proposal)]) -> Vec<Case> {
    let mut state = State::default();
    let mut cases = Vec::new();
    for (position, (index, proposal)) in log.iter().enumerate() {
        if !matches!(proposal.actor, Actor::Node(_) | Actor::Leader(_)) {
            let later = log[position + 1..].iter().take(LATER_COMMANDS).cloned().collect();
            cases.push(Case { before: state.clone(), index: *index, proposal: proposal.clone(), later });
        }
        state.apply(*index, proposal);
    }

    cases
}

/// The commands that differ from this one at one position of its encoding. A letter of two bytes tests the slicing of texts.
fn variations(command: &Command, position: Index) -> Vec<Command> {
    let bytes = scp_codec::to_payload(command).expect("a command encodes");
    let (head, tail) = bytes.split_at(position.index(bytes.len()));

    let mut encodings: Vec<_> = REPLACEMENTS.iter().map(|value| [head, value, &tail[1..]].concat()).collect();
    for width in [3, 5, 9].into_iter().filter(|width| tail.len() >= *width && tail[0] > 250) {
        encodings.extend(REPLACEMENTS.iter().map(|value| [head, value, &tail[width..]].concat()));
    }
    encodings.extend(tail.get(2..).map(|rest| [head, "é".as_bytes(), rest].concat()));

    encodings.iter().filter_map(|encoding| scp_codec::from_payload(encoding).ok()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn no_command_of_a_user_makes_apply_panic(case: Index, positions: [Index; 4]) {
        let case = case.get(&CASES);
        for command in positions.into_iter().flat_map(|position| variations(&case.proposal.command, position)) {
            let proposal = Proposal { command, ..case.proposal.clone() };
            let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                let mut state = case.before.clone();
                state.apply(case.index, &proposal);
                for (index, later) in &case.later {
                    state.apply(*index, later);
                }
            }));
            prop_assert!(outcome.is_ok(), "{:?}", proposal.command);
        }
    }
}
