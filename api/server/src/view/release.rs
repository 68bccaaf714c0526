//! Finds servers that run an older release during an upgrade.

use std::collections::BTreeSet;

use scp_model::{
    Level, NodeId, Timestamp,
    node::{Node, NodeProfile},
};
use scp_state::{State, level};

/// Returns a sort key in which later releases are greater: by format level, then by version numbers.
fn release(profile: &NodeProfile) -> (u32, Vec<u32>) {
    let numbers = profile.software.split(|letter: char| !letter.is_ascii_digit());
    (profile.protocol, numbers.filter_map(|number| number.parse().ok()).collect())
}

/// Formats a node's name with the release that it runs.
fn named(node: &Node) -> String {
    let NodeProfile { name, software, protocol, .. } = &node.profile;
    format!("node {name} (release {software}, {})", Level(*protocol))
}

/// Each node that runs an older release than another node: its name, the problem, and the remedy.
pub(super) fn behind(state: &State, now: Timestamp) -> Vec<(String, String, String)> {
    let Some(newest) = state.nodes.values().max_by_key(|node| release(&node.profile)) else {
        return Vec::new();
    };

    let held_back = state.held_back_by(Level(newest.profile.protocol), now);
    let held_back: BTreeSet<NodeId> = held_back.map(|node| node.id).collect();
    let told = |node: &Node| {
        let name = &node.profile.name;
        let ahead = &newest.profile.name;

        let so = match (level::knows(node, state.level), held_back.contains(&node.id)) {
            (false, _) => format!("; it is too old for the city, which is at {}", state.level),
            (true, true) => format!("; the city stays at {} until it is upgraded", state.level),
            (true, false) => String::new(),
        };
        let message = format!("{} is behind {}{so}", named(node), named(newest));
        let remedy =
            format!("Install the scpd that {ahead} runs on {name}, then there: systemctl restart scpd");
        (name.to_string(), message, remedy)
    };

    let is_behind = |node: &&Node| release(&node.profile) < release(&newest.profile);
    state.nodes.values().filter(is_behind).map(told).collect()
}
