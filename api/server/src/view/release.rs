//! Finds servers that run an older release during an upgrade.

use std::collections::BTreeSet;

use scp_model::{
    Level, NodeId, Text, Timestamp,
    node::{Node, NodeProfile},
};
use scp_state::{State, level};

use crate::texts;

/// Returns a sort key in which later releases are greater: by format level, then by version numbers.
fn release(profile: &NodeProfile) -> (u32, Vec<u32>) {
    let numbers = profile.software.split(|letter: char| !letter.is_ascii_digit());
    (profile.protocol, numbers.filter_map(|number| number.parse().ok()).collect())
}

/// Formats a node's name with the release that it runs.
fn named(node: &Node) -> Text {
    let NodeProfile { name, software, protocol, .. } = &node.profile;
    texts::node_release(&name, &software, &Level(*protocol))
}

/// Each node that runs an older release than another node: its name, the problem, and the remedy.
pub(super) fn behind(state: &State, now: Timestamp) -> Vec<(String, Text, Text)> {
    let Some(newest) = state.nodes.values().max_by_key(|node| release(&node.profile)) else {
        return Vec::new();
    };

    let held_back = state.held_back_by(Level(newest.profile.protocol), now);
    let held_back: BTreeSet<NodeId> = held_back.map(|node| node.id).collect();
    let told = |node: &Node| {
        let name = &node.profile.name;
        let ahead = &newest.profile.name;

        let behind = texts::behind(&named(node), &named(newest));
        let message = match (level::knows(node, state.level), held_back.contains(&node.id)) {
            (false, _) => behind.semicolon(&texts::too_old_for_city_which(&state.level)),
            (true, true) => behind.semicolon(&texts::city_stays_at_until_upgraded(&state.level)),
            (true, false) => behind,
        };
        let remedy = texts::install_scpd_runs_on_then(&ahead, &name).colon(&"systemctl restart scpd");
        (name.to_string(), message, remedy)
    };

    let is_behind = |node: &&Node| release(&node.profile) < release(&newest.profile);
    state.nodes.values().filter(is_behind).map(told).collect()
}
