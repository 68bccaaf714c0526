//! What a database waits for before its members can start.

use scp_model::{
    ResourceId, Text,
    database::{Database, DatabaseStatus},
    resource::Resource,
    unit::root::Recipe,
};
use scp_state::{
    State,
    feasibility::{self, Room},
};

use crate::texts;

/// The root file system that the city still has to build for a database's first member, or for its upgrade.
pub fn awaited(state: &State, database: &Database, status: &DatabaseStatus) -> Option<&'static Recipe> {
    let target = status.upgrade_in_progress().and_then(|upgrade| database.engine.recipe(&upgrade.to));
    let recipe = match target {
        Some(recipe) => recipe,
        None if status.members.len() < usize::from(database.members) => database.recipe(),
        None => return None,
    };

    let root = recipe.into();
    (state.root_archive(&root).is_none() && state.roots_to_build(state.time).contains(&root))
        .then_some(recipe)
}

/// Explains why a database's missing member cannot be placed. Returns `None` if no member is missing, or if
/// some node can take it.
pub fn obstacle(state: &State, id: ResourceId, database: &Database, status: &DatabaseStatus) -> Option<Text> {
    if status.members.len() >= usize::from(database.members) {
        return None;
    }

    let others = state.nodes.values().filter(|node| !status.members.contains_key(&node.id));
    let obstacles = others.map(|node| {
        let room = Room { offered: state.offered(node), free: state.free(node) };
        let obstacle = feasibility::obstacle_of_member(state, id, database, status, node, room)?;
        Some(scp_model::texts::node_with_obstacle(&node.profile.name, &obstacle))
    });

    // If any node has no obstacle, a member will be placed there shortly.
    let obstacles = obstacles.collect::<Option<Vec<_>>>()?;
    Some(match obstacles.is_empty() {
        true => texts::city_has_no_further_server(),
        false => Text::clauses(&obstacles),
    })
}

/// Why the [awaited] runtime cannot be built.
pub fn build_failure(state: &State, resource: &Resource, awaited: Option<&'static Recipe>) -> Option<String> {
    let obstacle = state.root_obstacle(&awaited?.into(), resource.created_at)?;
    Some(obstacle.english())
}
