//! Tests a node that was down while the city's level (format version) rose.

mod town;

use std::collections::BTreeSet;

use scp_model::{
    Actor, Command, Level, NodeId,
    command::{MarkNodeUp, UpdateNode},
    node::NodeProfile,
};
use scp_scheduler::View;
use scp_state::level::ABSENCE_MS_MIN;
use town::Town;

fn upgrade(town: &mut Town, node: NodeId) {
    let profile = NodeProfile { protocol: Level::FIFTH.0, ..town.state.nodes[&node].profile.clone() };
    let update = Command::UpdateNode(Box::new(UpdateNode { node, profile }));
    town.propose(Actor::Node(node), update).expect("it is one release ahead");
}

#[test]
fn a_node_that_cannot_read_what_is_written_is_not_declared_up_before_it_is_upgraded() {
    let mut town = Town::before_upgrade(&["n1", "n2", "n3"], Level::FOURTH);
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(|name| town.node(name));
    town.kill("n3");
    [n2, n1].into_iter().for_each(|node| upgrade(&mut town, node));
    assert_eq!(town.state.level, Level::FOURTH, "n3 may just be restarting");
    town.pass_ms(ABSENCE_MS_MIN);
    let raise = town.state.raise_level(n1, town.now).expect("nobody is behind any more");
    town.propose(Actor::Leader(n1), raise).expect("it is the leader's own profile");
    assert_eq!(town.state.level, Level::FIFTH);

    let planned = |town: &Town| {
        let view = View { heard: BTreeSet::from([n3]), ..town.view(n1) };
        scp_scheduler::plan(&town.state, &view)
    };
    assert_eq!(planned(&town), []);
    upgrade(&mut town, n3);
    assert_eq!(planned(&town), [Command::MarkNodeUp(MarkNodeUp { node: n3 })]);
}
