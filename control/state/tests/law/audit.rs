//! Tests the contents of the audit chain's entries.

use scp_model::{
    Actor, Command, NodeId, Proposal, RequestId, Subject, Timestamp,
    command::{AddProjectKey, Amend, ChangeDirectory, DealSecret, SetTotp},
    encryption::keys::{Dealing, ProjectKey, Wrapped},
    tenancy::{
        TotpSecret,
        directory::{Blob, Entry, EntryKind, StoredPolicy},
    },
    units::Overcommit,
};
use scp_state::{
    State,
    audit::{AuditDiff, AuditNote, AuditSettings},
};

use crate::support::World;

#[test]
fn a_link_holds_no_totp_secret_and_no_blob() {
    let secret = vec![b'x'; 20];
    let set = Command::SetTotp(SetTotp::plain(Default::default(), Some(TotpSecret(secret.clone()))));
    let amend = Amend {
        subject: Subject::City,
        tag: Some(1),
        labels: Default::default(),
        command: Some(set.clone()),
        annotations: None,
        fence: None,
        protects: false,
        activity: Default::default(),
        restores: None,
    };

    let entry = Some(Entry::Policy(StoredPolicy { r#type: "text/plain".into(), blob: Blob("x".repeat(20)) }));
    let store = ChangeDirectory { key: EntryKind::Policy.key("1"), version: None, entry };
    for command in [set, Command::Amend(Box::new(amend)), Command::ChangeDirectory(Box::new(store))] {
        let (mut state, request) = (State::default(), RequestId::from_u128(1));
        let proposal = Proposal { request, actor: Actor::Local(NodeId(1)), time: Timestamp(5), command };
        let audited = state.apply(1, &proposal).audit.expect("a new request");
        let kept = audited.redacted.expect("the command has a secret");
        assert!(!kept.windows(secret.len()).any(|bytes| bytes == secret));
        assert_eq!(audited.before.head_after(1, &kept, &audited.note), state.audit_head);
        scp_codec::from_payload::<Proposal>(&kept).expect("searches can read it");
    }
}

#[test]
fn a_link_holds_no_wrapped_key() {
    let (node, wrapped) = (NodeId(1), Wrapped(vec![0xa7; 60]));
    let dealing = Dealing {
        generation: 2,
        check: Default::default(),
        threshold: 1,
        holders: Default::default(),
        recovery_key: Default::default(),
        sealed: wrapped.clone(),
        former: [(1, wrapped.clone())].into(),
    };

    let add = AddProjectKey { node, project: Default::default(), key: ProjectKey { generation: 1, wrapped } };
    for command in
        [Command::DealSecret(Box::new(DealSecret { dealer: node, dealing })), Command::AddProjectKey(add)]
    {
        let (request, actor) = (RequestId::from_u128(1), Actor::Node(node));
        let applied = State::default().apply(1, &Proposal { request, actor, time: Timestamp(5), command });
        let kept = applied.audit.and_then(|audited| audited.redacted).expect("the command has a key");
        assert!(!kept.windows(8).any(|bytes| bytes == [0xa7; 8]));
    }
}

/// Runs `script`, and returns whether its last command is audited unredacted, byte for byte.
fn is_verbatim(world: &mut World, script: &str) -> bool {
    let mut state = world.state.clone();
    world.run(script);
    let (index, proposal) = world.log.last().expect("the script has a command");
    let audited = state.apply(*index, proposal).audit.expect("a new request");
    audited.redacted.is_none()
}

#[test]
fn user_data_becomes_a_digest_only_when_no_older_release_computes_the_chain() {
    let mut world = World::new();
    world.run("init\n create-image debian virtual=1\n update-node a protocol=2\n raise-level");
    assert!(is_verbatim(&mut world, "create-vm old user-data=4000 size=1/32/1"));
    world.run("update-node a protocol=3\n raise-level");
    assert!(!is_verbatim(&mut world, "create-vm new user-data=4000 size=1/32/1"));
}

/// Runs `script`, and returns the diff in the audit note of its last command.
fn diff(world: &mut World, script: &str) -> Option<AuditDiff> {
    let mut state = world.state.clone();
    world.run(script);
    let (index, proposal) = world.log.last().expect("the script has a command");
    let audited = state.apply(*index, proposal).audit.expect("a new request");
    scp_codec::from_payload::<AuditNote>(&audited.note).expect("a note").diff
}

#[test]
fn a_note_has_old_and_new_values_only_when_no_older_release_computes_the_chain() {
    let mut world = World::new();
    world.run("init\n update-node a protocol=4\n raise-level");
    assert_eq!(diff(&mut world, "overcommit vcpus=200 memory=100 disk=100"), None);

    world.run("update-node a protocol=5\n raise-level");
    assert_eq!(diff(&mut world, "overcommit vcpus=200 memory=100 disk=100"), Some(AuditDiff::Nothing));
    assert_eq!(diff(&mut world, "overcommit vcpus=400 memory=100 disk=9999"), None, "it is rejected");

    let Some(AuditDiff::Changed { old, new }) = diff(&mut world, "overcommit vcpus=300 memory=100 disk=100")
    else {
        panic!("the ratio changed");
    };
    let ratio = |vcpus_percent| {
        AuditSettings::Overcommit(Overcommit { vcpus_percent, memory_percent: 100, disk_percent: 100 })
    };
    assert_eq!((old.settings, new.settings), (ratio(200), ratio(300)));
}
