//! What the audit log's links hold.

use scp_model::{
    Actor, Command, NodeId, Proposal, RequestId, Subject, Timestamp,
    command::{Amend, SetTotp},
    tenancy::TotpSecret,
};
use scp_state::State;

#[test]
fn a_link_holds_no_totp_secret() {
    let secret = vec![0xa7; 20];
    let set =
        Command::SetTotp(SetTotp { user: Default::default(), secret: Some(TotpSecret(secret.clone())) });
    let amend = Amend {
        subject: Subject::City,
        tag: Some(1),
        labels: Default::default(),
        command: Some(set.clone()),
    };
    for command in [set, Command::Amend(Box::new(amend))] {
        let (mut state, request) = (State::default(), RequestId::from_u128(1));
        let proposal = Proposal { request, actor: Actor::Local(NodeId(1)), time: Timestamp(5), command };
        let audited = state.apply(1, &proposal).audit.expect("a new request");
        let kept = audited.redacted.expect("the command has a secret");
        assert!(!kept.windows(secret.len()).any(|bytes| bytes == secret));
        assert_eq!(audited.before.head_after(1, &kept, &audited.note), state.audit_head);
        scp_codec::from_payload::<Proposal>(&kept).expect("searches can read it");
    }
}
