//! The wire format between peers. The types are our own, because openraft's may differ between nodes in a rolling upgrade.
//! A message is only a version and a payload, since the transport has checksums; [`VERSION`] changes when a
//! message does. New messages are added last, and a peer that does not know them refuses them.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use scp_codec::CodecError;

use crate::{
    log::record::{Ballot, LogEntry, Position},
    network::REQUEST_BYTES_MAX,
    returning::Recollection,
    snapshot::Offer,
};

pub(crate) const VERSION: u16 = 2;
/// Initial capacity for a response. Most are a few numbers.
const RESPONSE_ROOM_BYTES: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request<B = Bytes> {
    Append(Append<B>),
    Vote(Canvass),
    /// Asks whether the peer would vote for the sender. The answer does not bind the peer.
    PreVote(Canvass),
    /// Asks the peer to take over as leader once its log reaches `last`.
    Transfer {
        leader: Ballot,
        to: scp_model::NodeId,
        last: Option<Position>,
    },
    /// Asks from which offset the peer needs this snapshot.
    SnapshotOffer {
        leader: Ballot,
        offer: Offer,
    },
    SnapshotChunk {
        leader: Ballot,
        offer: Offer,
        offset: u64,
        bytes: B,
    },
    /// Asks the peer to install the snapshot, of which it has all chunks.
    SnapshotInstall {
        leader: Ballot,
        offer: Offer,
    },
    /// Asks the leader for the index that a read must see now.
    ReadIndex,
    /// Asks whether the peer's disk accepts writes. Sent by a leader whose own disk does not, before it hands
    /// over.
    Writable,
    /// Asks the leader when a quorum last confirmed it, and what had been committed then. The leader answers
    /// without contacting any peer.
    LastConfirmed,
    /// Sent by a restarted node whose log ends at `last`, though it once reached `lost`. Requests what the
    /// peer remembers about that node.
    Returned {
        last: Option<Position>,
        lost: Option<u64>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Append<B = Bytes> {
    pub(crate) leader: Ballot,
    pub(crate) previous: Option<Position>,
    pub(crate) entries: Vec<LogEntry<B>>,
    pub(crate) committed: Option<Position>,
}

/// A request for a vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Canvass {
    pub(crate) ballot: Ballot,
    pub(crate) last: Option<Position>,
    /// The leader has requested this election, so voters ignore its lease.
    pub(crate) transfer: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Response {
    Append(Appended),
    Vote {
        ballot: Ballot,
        granted: bool,
        last: Option<Position>,
    },
    Transfer(TransferAnswer),
    /// The number of snapshot bytes that the peer has.
    SnapshotAt(u64),
    SnapshotInstalled(Ballot),
    ReadIndex(u64),
    Writable,
    Refused(Refusal),
    /// `index` covers every write that was acknowledged before a quorum last confirmed the leader. The other
    /// field is the time since that confirmation.
    LastConfirmed {
        index: u64,
        ago: Duration,
    },
    Recollection(Recollection),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Appended {
    Success,
    /// Entries were appended only up to this position.
    Partial(Option<Position>),
    Conflict,
    HigherVote(Ballot),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TransferAnswer {
    Accepted,
    VoteChanged { expected: Ballot, actual: Ballot },
    LogBehind { expected: Option<Position>, actual: Option<Position> },
}

/// Why a request was refused. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("it is not the leader")]
    NotLeader,
    #[error("no quorum confirmed it")]
    NoQuorum,
    #[error("its Raft is stopped")]
    Stopped,
    #[error("it is read-only: {0}")]
    ReadOnly(String),
    /// The caller claims to be another node, or does not speak this protocol.
    #[error("it refused the message: {0}")]
    Invalid(String),
    #[error("its disk failed: {0}")]
    Disk(String),
}

impl Request<&[u8]> {
    /// Converts the request to reference parts of the message that it was read from, instead of copies.
    fn within(self, message: &Bytes) -> Request {
        match self {
            Self::Append(Append { leader, previous, entries, committed }) => {
                let entries = entries.into_iter().map(|entry| entry.within(message)).collect();
                Request::Append(Append { leader, previous, entries, committed })
            }
            Self::SnapshotChunk { leader, offer, offset, bytes } => {
                Request::SnapshotChunk { leader, offer, offset, bytes: message.slice_ref(bytes) }
            }
            Self::Vote(canvass) => Request::Vote(canvass),
            Self::PreVote(canvass) => Request::PreVote(canvass),
            Self::Transfer { leader, to, last } => Request::Transfer { leader, to, last },
            Self::SnapshotOffer { leader, offer } => Request::SnapshotOffer { leader, offer },
            Self::SnapshotInstall { leader, offer } => Request::SnapshotInstall { leader, offer },
            Self::ReadIndex => Request::ReadIndex,
            Self::Writable => Request::Writable,
            Self::LastConfirmed => Request::LastConfirmed,
            Self::Returned { last, lost } => Request::Returned { last, lost },
        }
    }
}

impl Request {
    /// The approximate encoded size, in bytes.
    fn room(&self) -> usize {
        const WORDS_BYTES: usize = 256;

        let content = match self {
            Self::Append(append) => append.entries.iter().map(LogEntry::room).sum(),
            Self::SnapshotChunk { bytes, .. } => bytes.len(),
            Self::Vote(_)
            | Self::PreVote(_)
            | Self::Transfer { .. }
            | Self::SnapshotOffer { .. }
            | Self::SnapshotInstall { .. }
            | Self::ReadIndex
            | Self::Writable
            | Self::LastConfirmed
            | Self::Returned { .. } => 0,
        };

        WORDS_BYTES + content
    }
}

pub(crate) fn encode_request(request: &Request) -> Result<Bytes, CodecError> {
    bounded(scp_codec::to_versioned(VERSION, request, request.room())?)
}

pub(crate) fn encode_response(message: &Response) -> Result<Bytes, CodecError> {
    bounded(scp_codec::to_versioned(VERSION, message, RESPONSE_ROOM_BYTES)?)
}

fn bounded(bytes: Vec<u8>) -> Result<Bytes, CodecError> {
    if bytes.len() > REQUEST_BYTES_MAX {
        return Err(CodecError::TooLong { length: bytes.len(), limit: REQUEST_BYTES_MAX });
    }
    Ok(bytes.into())
}

pub(crate) fn decode_request(message: &Bytes) -> Result<Request, CodecError> {
    let request: Request<&[u8]> = scp_codec::from_versioned(VERSION, message)?;
    Ok(request.within(message))
}

pub(crate) fn decode_response(message: &[u8]) -> Result<Response, CodecError> {
    scp_codec::from_versioned(VERSION, message)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::log::record::{
        Record,
        tests::{position, record},
    };

    fn append() -> impl Strategy<Value = Request> {
        (proptest::collection::vec(record(), 0..6), proptest::option::of(position()), any::<u64>()).prop_map(
            |(records, previous, term)| {
                let entries = records.into_iter().filter_map(|record| match record {
                    Record::Entry(entry) => Some(entry),
                    Record::Vote(_) | Record::TruncateAfter(_) | Record::Purge(_) | Record::Committed(_) => {
                        None
                    }
                });
                let leader = Ballot { term, candidate: scp_model::NodeId(term), won: true };
                Request::Append(Append { leader, previous, entries: entries.collect(), committed: previous })
            },
        )
    }

    proptest! {
        #[test]
        fn a_message_arrives_as_it_was_sent(request in append()) {
            let bytes = encode_request(&request).expect("small");
            prop_assert_eq!(decode_request(&bytes), Ok(request));
        }

        #[test]
        fn a_cut_message_is_an_error(request in append(), at: prop::sample::Index) {
            let bytes = encode_request(&request).expect("small");
            prop_assert!(decode_request(&bytes.slice(..at.index(bytes.len()))).is_err());
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            // Also try the bytes with a valid version prefix.
            for bytes in [[&VERSION.to_le_bytes()[..], &bytes].concat(), bytes] {
                let _ = decode_response(&bytes);
                let _ = decode_request(&bytes.into());
            }
        }
    }

    #[test]
    fn a_message_over_the_limit_is_not_sent() {
        let leader = Ballot { term: 1, candidate: scp_model::NodeId(1), won: true };
        let offer = Offer { last: None, bytes: 0, crc: 0 };
        let bytes = Bytes::from(vec![0; REQUEST_BYTES_MAX]);
        let request = Request::SnapshotChunk { leader, offer, offset: 0, bytes };
        assert!(matches!(encode_request(&request), Err(CodecError::TooLong { .. })));
    }
}
