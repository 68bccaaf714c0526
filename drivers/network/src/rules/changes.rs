//! Tests that incremental rule updates give the same nft listing as a full load.

use std::collections::BTreeSet;

use proptest::{
    prelude::*,
    test_runner::{Config, TestRunner},
};
use scp_model::{
    ResourceId,
    network::node::{Entrance, ForwardProtocol, NetNumber, Policy, Protocol, Router, Rule, Source},
};

use super::{Chain, Ruleset, router::rules};
use crate::{golden::shop, tools};

/// Number of cases, each of which runs nft six times.
const CASES: u32 = 20;

/// Generates random routers that are as similar to each other as two consecutive desired states are.
fn router() -> impl Strategy<Value = Router> {
    let rule = (1u16..4, 0u128..3).prop_map(|(port, group)| Rule {
        protocol: Protocol::Tcp { first: port, last: port },
        from: Source::Group(ResourceId::from_u128(group)),
    });
    let policy = proptest::collection::btree_set(rule, 0..3).prop_map(|rules| Policy { rules });
    let members = proptest::collection::btree_set(1u8..5, 0..3);
    let groups = proptest::collection::btree_map(0u128..3, members, 0..3);

    let ports = proptest::collection::btree_set(1u16..3, 0..3);
    let entrance = proptest::option::of(ports.prop_map(|ports| Entrance {
        node: [10, 77, 0, 12].into(),
        ports: ports.into_iter().map(|port| (ForwardProtocol::Tcp, [10, 0, 0, 5].into(), port)).collect(),
    }));

    (proptest::collection::vec(policy, 2), groups, 0usize..3, any::<bool>(), entrance).prop_map(
        |(policies, groups, floating, has_way_out, entrance)| {
            let mut router = shop();
            let segment = router.segments.get_mut(&NetNumber(101)).expect("the shop has it");
            let mut second = segment.here[0].clone();
            (second.id, second.policy, second.mac) = (ResourceId::from_u128(9), 1, [2, 0, 0, 0, 0, 9]);
            second.addresses = vec![[10, 0, 0, 9].into()];
            segment.here.push(second);
            router.floating.truncate(floating);

            let address = |last: u8| [10, 0, 0, last].into();
            let groups = groups.into_iter().map(|(group, members)| {
                (ResourceId::from_u128(group), members.into_iter().map(address).collect::<BTreeSet<_>>())
            });
            Router { policies, groups: groups.collect(), has_way_out, entrance, ..router }
        },
    )
}

/// The listing after loading these scripts in order, in a temporary network namespace.
fn listed(scripts: &[&str]) -> Vec<String> {
    // Load each script separately, because nft treats all input of one run as one transaction.
    let dir = tempfile::tempdir().expect("there is room for rules");
    let mut command = String::from("set -e; ");
    for (place, script) in scripts.iter().enumerate() {
        let path = dir.path().join(place.to_string());
        std::fs::write(&path, script).expect("is written");
        command.push_str(&format!("nft -f {}; ", path.display()));
    }

    command.push_str("nft -s list ruleset");
    let listed =
        tools::run("unshare", &["--net", "sh", "-c", &command], "").expect("the rules are understood");

    // Compare the parts separately: they are listed in creation order, which is irrelevant.
    let mut parts = vec![String::new()];
    for line in listed.lines() {
        if line.starts_with("table")
            || line.starts_with("\tset")
            || line.starts_with("\tmap")
            || line.starts_with("\tchain")
        {
            parts.push(String::new());
        }
        parts.iter_mut().next_back().expect("there is a first").push_str(line.trim_end_matches('}'));
    }

    parts.sort();
    parts
}

#[test]
fn small_changes_give_what_a_new_start_gives() {
    let mut runner = TestRunner::new(Config { cases: CASES, failure_persistence: None, ..Config::default() });
    let tested = runner.run(&(router(), router()), |(old, new)| {
        let old: Ruleset = rules(&old, 1450);
        let new: Ruleset = rules(&new, 1450);
        let changes = new.changes(&old);
        prop_assert!(!changes.contains("delete table"), "{}", changes);
        prop_assert_eq!(listed(&[&old.whole(), &changes]), listed(&[&new.whole()]), "{}", changes);
        prop_assert_eq!(new.changes(&new), "");
        Ok(())
    });
    tested.unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn a_new_rule_can_jump_to_a_new_chain_whose_name_sorts_later() {
    let old = rules(&shop(), 1450);
    let mut new = old.clone();
    for table in new.0.values_mut() {
        table.chain("caller", Chain::new(vec!["jump target".into()]));
        table.chain("target", Chain::new(vec!["accept".into()]));
    }
    assert_eq!(listed(&[&old.whole(), &new.changes(&old)]), listed(&[&new.whole()]));
}
