//! The members of a database are encrypted one at a time, and never while they are the primary.

mod town;

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    Actor, Command, Digest, NodeId, PublicKey, Report, ResourceId,
    command::{ChangeResource, DealSecret, SetRecoveryKey},
    database::{Backup, Database, Encryption, MemberHealth, Position},
    encryption::keys::{Dealing, Wrapped},
    fact::{MemberFact, MemberRun},
    op::Role,
    resource::Spec,
};
use town::Town;

const SHOP: ResourceId = ResourceId::from_u128(1);

fn city() -> Town {
    let mut town = Town::with_postgres(&["n1", "n2", "n3"]);
    let (dealer, key) = (town.node("n1"), PublicKey([1; 32]));
    town.lead(Command::SetRecoveryKey(SetRecoveryKey { key, replaces: None })).expect("it is the first");

    let dealing = Dealing {
        generation: 1,
        check: Digest([1; 32]),
        threshold: 1,
        holders: [(dealer, Digest([2; 32]))].into(),
        recovery_key: key,
        sealed: Wrapped(vec![3]),
        former: BTreeMap::new(),
    };

    let deal = Command::DealSecret(Box::new(DealSecret { dealer, dealing }));
    town.propose(Actor::Node(dealer), deal).expect("it is the first");
    town
}

fn database(encryption: Encryption) -> Spec {
    Spec::Database(Database { encryption, ..town::postgres(3, 256) })
}

/// Runs one scheduler round, and simulates the database driver: a member requests a restart, and is encrypted
/// once the restart is granted.
fn round(town: &mut Town, generation: u64, converted: &mut Vec<NodeId>) {
    town.pass_ms(1_000);
    town.schedule(town.node("n1"));

    let status = town.state.storage.databases[&SHOP].clone();
    assert!(status.restarting.is_none() || status.restarting != status.primary);
    converted.extend(status.restarting.filter(|node| !converted.contains(node)));

    for (node, member) in &status.members {
        let run = match town.state.role_of(SHOP, *node).expect("a member has a role") {
            Role::Primary { others: level, .. } => {
                let (lost, backup) = (BTreeSet::new(), Backup::default());
                MemberRun::Serving { settled: generation, warning: None, level, lost, backup }
            }
            Role::Replica { .. } => MemberRun::Following(Position::default()),
            Role::Halted | Role::Dormant => MemberRun::Halted(Position::default()),
        };

        let is_encrypted = converted.contains(node);
        let needs_restart = generation > 1 && !is_encrypted && matches!(run, MemberRun::Following(_));
        let health =
            MemberHealth { configured: generation, needs_restart, is_encrypted, ..MemberHealth::default() };
        let (epoch, revision) = (member.epoch, town.state.storage.databases[&SHOP].revision);
        let fact = MemberFact { database: SHOP, epoch, generation, revision, run, sequence: 0, health };
        town.report_from(*node, vec![Report::Member(fact)]);
    }
}

#[test]
fn the_primary_hands_over_once_and_is_encrypted_last() {
    let (mut town, mut converted) = (city(), Vec::new());
    town.add(SHOP, "shop", database(Encryption::Off));
    (0..10).for_each(|_| round(&mut town, 1, &mut converted));
    let before = town.state.storage.databases[&SHOP].clone();
    assert_eq!((before.confirmed().count(), converted.len()), (2, 0));

    let change = ChangeResource { id: SHOP, basis: 1, spec: database(Encryption::Converted) };
    town.lead(Command::ChangeResource(Box::new(change))).expect("the city has a secret");
    let mut primaries = vec![before.primary];
    for _ in 0..20 {
        round(&mut town, 2, &mut converted);
        assert!(converted.len() == 3 || !town.state.is_configured(SHOP));
        primaries.push(town.state.storage.databases[&SHOP].primary);
    }
    primaries.retain(Option::is_some);
    primaries.dedup();
    assert_eq!((converted.len(), converted.last().copied(), primaries.len()), (3, before.primary, 2));
    assert!(town.state.is_configured(SHOP));
}
