//! What the audit log's links hold.

use scp_model::{
    Actor, Command, NodeId, Proposal, RequestId, Subject, Timestamp,
    command::{Amend, ChangeDirectory, SetTotp},
    directory::{Blob, Entry, EntryKind, StoredPolicy},
    tenancy::TotpSecret,
};
use scp_state::State;

#[test]
fn a_link_holds_no_totp_secret_and_no_blob() {
    let secret = vec![b'x'; 20];
    let set =
        Command::SetTotp(SetTotp { user: Default::default(), secret: Some(TotpSecret(secret.clone())) });
    let amend = Amend {
        subject: Subject::City,
        tag: Some(1),
        labels: Default::default(),
        command: Some(set.clone()),
        annotations: None,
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
