//! Which stale replica may overrule the unverified blocks of the one that a head has selected after a crash, and what a
//! returning replica receives.

use scp_model::{
    Epoch, NodeId,
    volume::{Contents, Mark},
};
use scp_replica_file::NO_WITNESSES;
use scp_volume::core::{
    Action, BLOCK_BYTES, Command, Copied, Core, HeadConfig, Proof, Range,
    proof::Trust::{self, Accepted, Modified, Restarted, Running},
};

const SOURCE: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

fn proof(flush: u64, trust: Trust) -> Proof {
    Proof { mark: Mark { epoch: Epoch(1), flush }, trust }
}

fn order(revision: u64, is_in_sync: bool) -> HeadConfig {
    let copied = |is_in_sync, is_away| Copied { epoch: Epoch(1), is_in_sync, is_away };
    HeadConfig {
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

fn answer_all(core: &mut Core) {
    for action in core.actions() {
        if let Action::Send { node, ticket, .. } = action {
            core.answered(node, ticket, Ok(()));
        }
    }
}

/// Returns a head that has opened the volume on the source replica alone, which is at flush number 9.
fn first_head(history: History) -> Core {
    let mut core = Core::new(SOURCE);
    if history == History::GuestSurvived {
        core.expect_surviving_guest();
    }

    core.order(&order(1, history != History::PeerWasStale));
    core.offered(SOURCE, proof(9, if history == History::SourceIsAccepted { Accepted } else { Restarted }));
    core.order(&order(2, false));
    answer_all(&mut core);
    assert!(core.is_current(SOURCE));

    if matches!(history, History::SourceRestartsAgain | History::SourceReconnects) {
        let trust = if history == History::SourceReconnects { Running } else { Restarted };
        core.lost(SOURCE);
        core.offered(SOURCE, Proof { mark: Mark { epoch: Epoch(2), flush: 1 }, trust });
    }

    core
}

fn is_witness(history: History, peer: Proof) -> bool {
    let mut core = first_head(history);
    core.offered(PEER, peer);
    core.witnesses(SOURCE).connected == [PEER]
}

/// Returns a second head, to which the restarted source replica connects with the witness record from
/// `first_head`. The replicas connect in the order of `nodes`.
fn later_head(history: History, source: Trust, peer: Proof, nodes: &[NodeId]) -> Core {
    let record = first_head(history).witness_record(SOURCE).unwrap_or(NO_WITNESSES);
    let (mut core, required) = (Core::new(SOURCE), Mark { epoch: Epoch(2), flush: 4 });
    core.expect_surviving_guest();
    core.order(&HeadConfig { epoch: Epoch(3), required, ..order(3, false) });

    for node in nodes.iter().copied() {
        core.recall_witnesses(node, if node == SOURCE { record } else { NO_WITNESSES });
        core.offered(node, if node == SOURCE { Proof { mark: required, trust: source } } else { peer });
    }
    answer_all(&mut core);
    assert!(core.is_current(SOURCE));

    core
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
        for nodes in [[SOURCE, PEER], [PEER, SOURCE]] {
            let witnesses = later_head(history, Restarted, peer, &nodes).witnesses(SOURCE);
            assert_eq!(witnesses.connected == [PEER], expected, "later head, {history:?}: {peer:?}");
        }
    }
}

#[test]
fn a_later_head_awaits_a_recorded_witness_unless_the_source_has_lost_data() {
    let awaits = |history, source| {
        !later_head(history, source, proof(9, Restarted), &[SOURCE]).witnesses(SOURCE).are_all
    };
    assert!(awaits(History::PowerCut, Restarted));
    assert!(!awaits(History::PowerCut, Accepted) && !awaits(History::PeerWasStale, Restarted));
}

#[test]
fn no_replica_is_resynced_without_a_comparison_once_witnesses_are_recorded() {
    for recorded_at_revision in [None, Some(1), Some(2)] {
        // After a graceful close, the peer lacks only what this head writes.
        let mut core = Core::new(SOURCE);
        core.order(&HeadConfig { opened_as: Contents::Equal, ..order(1, true) });
        core.offered(SOURCE, proof(9, Restarted));
        assert!(core.witness_record(SOURCE).is_some());

        if recorded_at_revision == Some(1) {
            core.require_comparisons();
        }
        core.order(&order(2, false));
        answer_all(&mut core);

        if recorded_at_revision == Some(2) {
            core.require_comparisons();
        }

        core.offered(PEER, proof(9, Restarted));
        assert_eq!(
            core.actions().contains(&Action::Compare { node: PEER, with: SOURCE }),
            recorded_at_revision.is_some()
        );
    }
}

#[test]
fn a_replica_that_is_restored_to_its_last_mark_receives_the_flushed_writes_since() {
    let write =
        |block: u64| Command::Write(Range { from: block * BLOCK_BYTES, to: (block + 1) * BLOCK_BYTES });
    for is_in_sync in [true, false] {
        let mut core = Core::new(SOURCE);
        core.order(&HeadConfig { opened_as: Contents::Equal, ..order(1, true) });
        core.offered(SOURCE, proof(9, Restarted));
        core.offered(PEER, proof(9, Restarted));
        answer_all(&mut core);

        // Write two blocks. The second tick issues a numbered flush (mark), which covers only the first write.
        for block in 0..2 {
            core.tick();
            answer_all(&mut core);
            for command in [write(block), Command::Flush] {
                core.guest(command);
                answer_all(&mut core);
            }
        }

        let mark = core.sync().mark;
        core.lost(PEER);
        core.order(&order(2, is_in_sync));
        core.offered(PEER, Proof { mark, trust: Restarted });

        if core.copy(2 * BLOCK_BYTES) > 0 {
            answer_all(&mut core);
        }

        let sent = core.actions().into_iter().filter_map(|action| {
            if let Action::Send { node: PEER, command, .. } = action { Some(command) } else { None }
        });
        assert_eq!(sent.collect::<Vec<_>>(), [write(1)], "in sync: {is_in_sync}");
    }
}
