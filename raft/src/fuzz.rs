//! Entry points for `tools/fuzz`, with inputs to start from. Each returns whether it has accepted its input.

use bytes::Bytes;
use scp_model::NodeId;

pub use crate::log::fuzz::{record, segment};
use crate::{
    log::{
        fuzz::segment_of,
        record::{Ballot, Content, LogEntry, Members, Position, Record},
    },
    snapshot::Offer,
    wire::{self, Append, Appended, Canvass, Request, Response},
};

const LEADER: Ballot = Ballot { term: 3, candidate: NodeId(1), won: true };
const LAST: Position = Position { term: 3, leader: NodeId(1), index: 7 };

/// Decodes `bytes` as a peer message, which must fail or yield a message that can be encoded again.
pub fn message(bytes: &[u8]) -> bool {
    let request = wire::decode_request(&Bytes::copy_from_slice(bytes))
        .map(|request| wire::encode_request(&request).expect("what was read can be written"));
    let response = wire::decode_response(bytes)
        .map(|response| wire::encode_response(&response).expect("what was read can be written"));
    request.is_ok() || response.is_ok()
}

fn entries() -> Vec<LogEntry> {
    let members = Members { voters: vec![[NodeId(1)].into()], all: [NodeId(1), NodeId(2)].into() };
    let contents =
        [Content::Blank, Content::Command(Bytes::from_static(b"command")), Content::Members(members)];
    contents.into_iter().map(|content| LogEntry { at: LAST, content }).collect()
}

fn records() -> Vec<Record> {
    let others = [Record::Vote(LEADER), Record::TruncateAfter(Some(LAST)), Record::Committed(LAST)];
    entries().into_iter().map(Record::Entry).chain(others).collect()
}

pub fn message_seeds() -> Vec<Vec<u8>> {
    let offer = Offer { last: Some(LAST), bytes: 5, crc: 0 };
    let requests = [
        Request::Append(Append { leader: LEADER, previous: Some(LAST), entries: entries(), committed: None }),
        Request::Vote(Canvass { ballot: LEADER, last: Some(LAST), transfer: false }),
        Request::SnapshotChunk { leader: LEADER, offer, offset: 0, bytes: Bytes::from_static(b"chunk") },
    ];

    let response = wire::encode_response(&Response::Append(Appended::HigherVote(LEADER)));
    let encoded = requests.iter().map(wire::encode_request).chain([response]);
    encoded.map(|message| message.expect("the message is small").to_vec()).collect()
}

pub fn record_seeds() -> Vec<Vec<u8>> {
    records().iter().map(|record| scp_codec::to_payload(record).expect("the record is small")).collect()
}

pub fn segment_seeds() -> Vec<Vec<u8>> {
    vec![segment_of(&records())]
}
