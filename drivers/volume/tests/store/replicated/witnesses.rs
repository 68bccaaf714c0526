//! Which stale replica may overrule the unverified blocks of the one that a head has selected after a crash.

use scp_model::{
    Epoch, NodeId,
    volume::{Contents, Mark},
};
use scp_volume::core::{
    Action, Copied, Core, Order, Proof,
    proof::Trust::{self, Accepted, Modified, Restarted, Running},
};

const SOURCE: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

fn proof(flush: u64, trust: Trust) -> Proof {
    Proof { mark: Mark { epoch: Epoch(1), flush }, trust }
}

fn order(revision: u64, is_in_sync: bool) -> Order {
    let copied = |is_in_sync, is_away| Copied { epoch: Epoch(1), is_in_sync, is_away };
    Order {
        epoch: Epoch(2),
        required: proof(5, Running).mark,
        opened_as: Contents::MayDiffer,
        revision,
        replicas: [(SOURCE, copied(true, false)), (PEER, copied(is_in_sync, true))].into(),
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum History {
    PowerCut,
    PeerWasStale,
    GuestSurvived,
    SourceIsAccepted,
    SourceRestartsAgain,
    SourceReconnects,
}

/// The source has mark 9, and the volume is opened without the peer.
fn is_witness(history: History, peer: Proof) -> bool {
    let mut core = Core::new(SOURCE);
    if history == History::GuestSurvived {
        core.expect_surviving_guest();
    }
    core.order(&order(1, history != History::PeerWasStale));
    core.offered(SOURCE, proof(9, if history == History::SourceIsAccepted { Accepted } else { Restarted }));
    core.order(&order(2, false));
    for action in core.actions() {
        if let Action::Send { node, ticket, .. } = action {
            core.answered(node, ticket, Ok(()));
        }
    }
    assert!(core.is_current(SOURCE));
    if matches!(history, History::SourceRestartsAgain | History::SourceReconnects) {
        let trust = if history == History::SourceReconnects { Running } else { Restarted };
        core.lost(SOURCE);
        core.offered(SOURCE, Proof { mark: Mark { epoch: Epoch(2), flush: 1 }, trust });
    }
    core.offered(PEER, peer);
    core.witnesses(SOURCE).connected == [PEER]
}

#[test]
fn only_a_replica_that_holds_every_flushed_write_is_a_witness() {
    for (history, peer, expected) in [
        (History::PowerCut, proof(9, Restarted), true),
        (History::PowerCut, proof(8, Restarted), true),
        (History::PowerCut, proof(7, Restarted), false),
        (History::PowerCut, proof(9, Modified), false),
        (History::PowerCut, Proof { mark: Mark::EMPTY, trust: Restarted }, false),
        (History::PeerWasStale, proof(9, Running), false),
        (History::GuestSurvived, proof(9, Running), true),
        (History::GuestSurvived, proof(9, Restarted), false),
        (History::SourceIsAccepted, proof(9, Restarted), false),
        (History::SourceRestartsAgain, proof(9, Restarted), false),
        (History::SourceReconnects, proof(9, Restarted), true),
    ] {
        assert_eq!(is_witness(history, peer), expected, "{history:?}: {peer:?}");
    }
}
