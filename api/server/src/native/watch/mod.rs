//! Event watches over the binary API: many subscriptions on one stream.
//!
//! ```text
//!   client                                                  any node
//!     Hello{token, Watch}                               ▶   verifies the signature, once
//!                                                       ◀   Welcome, or an error that ends the stream
//!     Orders[Subscribe{id, filter, after} …]            ▶   a linearizable read; authorises each subscription
//!                                                       ◀   Told: Ready{id, sequence}, or Ended{id, why}
//!                                                       ◀   Told: events, each once, with their recipients
//!     Orders[End{id}]                                   ▶   the subscription receives nothing more
//! ```
//! A user receives the same events as from the HTTP watch, authorised by the same table at delivery time. An event is sent once
//! per frame, however many subscriptions of the stream match it. The event carries the number of its *audience*, a list of
//! subscriptions that appears once in the frame.
//!
//! # Guarantees
//! - After [`Ready`](Note::Ready), every event with a higher sequence number that matches the filter and is visible to the user
//!   is delivered once, in order. A subscription that misses an event is notified and ends.
//! - A subscription can resume on any node from [`Subscription::position`].
//! - A node buffers no events per reader: a stream has a position in the state's event ring and one frame in flight.
//!   A reader that the ring overtakes is notified of the gap ([`WatchEnd::Gap`]) and loses the subscription.
//!   A client that does not consume its events loses only the lagging subscription ([`WatchEnd::FellBehind`]).
//! - The stream ends within seconds when its token expires or is revoked. So does a subscription to a project when the user
//!   loses their role in that project.
//!
//! # Caveats
//! - A watch reads the local state: a lagging node delivers events later, but omits none.
//! - While subscriptions that are far behind catch up, they delay the others on their stream by at most one ring of events.

mod client;
mod session;

use scp_model::{Event, ProjectId, Subject};
use serde::{Deserialize, Serialize};

pub use self::client::{Subscription, WAITING_MAX, WatchClient};
pub(super) use self::session::{Watching, serve_watches};
use super::Failure;
use super::{FRAME_BYTES_MAX, VERSION};
use crate::event_visibility::SubjectKind;

/// Maximum number of subscriptions per stream.
pub const SUBSCRIPTIONS_MAX: usize = 1024;
/// Maximum subscriptions across all streams of one node. Each needs memory only for its id and a shared
/// filter.
pub const NODE_SUBSCRIPTIONS_MAX: usize = 64 << 10;
/// Maximum requests per frame: enough to start all subscriptions of a stream, and to end as many.
const ORDERS_MAX: usize = 2 * SUBSCRIPTIONS_MAX;
/// Maximum events per frame. It keeps a full frame at 1 MiB, even if each event has its own list of
/// subscriptions.
const EVENTS_MAX: usize = 256;
/// An idle stream reports its position at least this often.
pub const STILL_HERE: std::time::Duration = std::time::Duration::from_secs(15);

/// Selects the events of a subscription: those that match all fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Filter {
    /// Only events about this kind of object.
    pub kind: Option<SubjectKind>,
    /// Only events about this subject.
    pub subject: Option<Subject>,
    /// Only events of this project.
    pub project: Option<ProjectId>,
}

impl Filter {
    pub fn has(&self, event: &Event) -> bool {
        self.kind.is_none_or(|kind| kind == SubjectKind::of(&event.subject))
            && self.subject.is_none_or(|subject| subject == event.subject)
            && self.project.is_none_or(|project| event.project == Some(project))
    }
}

/// A client's request on a watch stream. The client chooses the subscription numbers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Order {
    /// Subscribes to the events after `after`, or from now on.
    Subscribe { id: u32, filter: Filter, after: Option<u64> },
    /// Ends a subscription. An unknown id is ignored, as if that subscription had already ended.
    End { id: u32 },
}

/// Watch requests that are sent in one frame.
type Orders = Vec<Order>;

/// A node's message on a watch stream. `E` is an event, or a reference to one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum FromNode<E> {
    Told(Told<E>),
    /// The last frame: why the stream ends, with all its subscriptions.
    Over(Failure),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Told<E> {
    notes: Vec<Note>,
    /// Lists of subscription ids. Each event refers to the list of the subscriptions that receive it.
    audiences: Vec<Vec<u32>>,
    /// The events in order, each with an index into `audiences`.
    events: Vec<(u32, E)>,
    /// Every subscription of the stream has received all its events up to this sequence number.
    upto: u64,
}

/// A status message about one subscription. It takes effect before the events in the same frame.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Note {
    /// The subscription is active, and receives every event with a higher sequence number.
    Ready {
        id: u32,
        sequence: u64,
    },
    Ended {
        id: u32,
        why: WatchEnd,
    },
}

/// Why a subscription has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum WatchEnd {
    /// Events between `asked` and `oldest` are no longer retained. Read the watched objects again, then watch
    /// from `sequence` on.
    #[error("events after {asked} are missing: the oldest that is kept is {oldest}")]
    Gap { asked: u64, oldest: u64, sequence: u64 },
    /// The client consumed its events too slowly, so this library dropped some. The node most likely still
    /// has those after `position`: watch again from there.
    #[error("the program did not take its events: watch again after {position}")]
    FellBehind { position: u64 },
    /// The city refuses the subscription, or has withdrawn its permission.
    #[error("{0}")]
    Refused(Failure),
    /// The stream ended. Watch again at another node, from this subscription's position.
    #[error("the connection is gone: {why}")]
    Gone { why: String },
}

/// Decodes one frame of either side from arbitrary bytes, and returns whether they are one.
pub(super) fn read_any(bytes: &[u8]) -> bool {
    let orders: Result<Orders, scp_codec::CodecError> = scp_codec::decode(VERSION, bytes, FRAME_BYTES_MAX);
    let said: Result<FromNode<Event>, scp_codec::CodecError> =
        scp_codec::decode(VERSION, bytes, FRAME_BYTES_MAX);
    said.map(client::take_any).is_ok() || orders.is_ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use scp_model::{Actor, EventKind, NodeId, Timestamp};

    use super::*;

    fn event(sequence: u64) -> Event {
        let (time, actor) = (Timestamp(1), Actor::Local(NodeId(1)));
        let (subject, kind) = (Subject::City, EventKind::SettingsChanged);
        Event { sequence, index: 1, time, actor, subject, project: None, kind }
    }

    fn told() -> impl Strategy<Value = FromNode<Event>> {
        let note = prop_oneof![
            any::<(u32, u64)>().prop_map(|(id, sequence)| Note::Ready { id: id % 4, sequence }),
            any::<u32>().prop_map(|id| Note::Ended { id: id % 4, why: WatchEnd::Gone { why: "x".into() } }),
        ];
        let audience = proptest::collection::vec(0u32..4, 0..4);
        let told = (
            proptest::collection::vec(note, 0..4),
            proptest::collection::vec(audience, 0..4),
            proptest::collection::vec((0u32..5, any::<u64>().prop_map(event)), 0..8),
            any::<u64>(),
        );
        told.prop_map(|(notes, audiences, events, upto)| {
            FromNode::Told(Told { notes, audiences, events, upto })
        })
    }

    proptest! {
        #[test]
        fn no_bytes_make_a_reader_panic(bytes: Vec<u8>) {
            read_any(&bytes);
            read_any(&scp_codec::frame(VERSION, &bytes).expect("it is short"));
        }

        #[test]
        fn what_a_node_says_is_read_as_it_was_said_and_nothing_of_it_makes_a_program_panic(said in told()) {
            let bytes = scp_codec::encode(VERSION, &said).expect("it is small");
            let read: FromNode<Event> = scp_codec::decode(VERSION, &bytes, FRAME_BYTES_MAX).expect("it was said");
            prop_assert_eq!(&read, &said);
            client::take_any(said);
        }
    }

    #[test]
    fn the_largest_frame_is_within_its_bound() {
        let subscriptions = u32::try_from(SUBSCRIPTIONS_MAX).expect("it is small");
        let everybody: Vec<u32> = (u32::MAX - subscriptions..u32::MAX).collect();
        let ended =
            |id: &u32| Note::Ended { id: *id, why: WatchEnd::Gap { asked: 1, oldest: 2, sequence: 3 } };
        let said = FromNode::Told(Told {
            notes: everybody.iter().map(ended).collect(),
            audiences: vec![everybody.clone(); EVENTS_MAX],
            events: (0..EVENTS_MAX as u64).map(|at| (at as u32, event(u64::MAX - at))).collect(),
            upto: u64::MAX,
        });
        assert!(scp_codec::encode(VERSION, &said).expect("it encodes").len() < FRAME_BYTES_MAX / 4);
    }
}
