//! Cache of serialised events, shared by all watchers.
//!
//! An event goes to thousands of watchers, and formatting it as text and JSON takes about ten times as long as copying the
//! result. The cache therefore retains an event's frame while up-to-date watchers need it. For a watcher that is far behind,
//! the event is serialised again.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use bytes::BytesMut;
use scp_client::v1::SSE_EVENT;
use scp_model::Event;

/// Number of cached event frames, of some 400 bytes each. This covers several batches of a watch.
const FRAMES_MAX: usize = 2048;

/// The frames of the latest events, by their sequence number.
#[derive(Default)]
pub struct EventCache {
    frames: Mutex<BTreeMap<u64, Box<str>>>,
}

impl EventCache {
    /// Appends the frames of these events, in their order. `view` is called for those that are not cached.
    pub fn append<'a, V: serde::Serialize>(
        &self,
        out: &mut BytesMut,
        events: impl Iterator<Item = &'a Event>,
        view: impl Fn(&Event) -> V,
    ) {
        let mut frames = self.frames();
        for event in events {
            if let Some(frame) = frames.get(&event.sequence) {
                out.extend_from_slice(frame.as_bytes());
                continue;
            }

            let frame = frame(SSE_EVENT, event.sequence, &view(event));
            out.extend_from_slice(frame.as_bytes());

            let is_late = frames.first_key_value().is_some_and(|(oldest, _)| event.sequence < *oldest);
            if frames.len() == FRAMES_MAX {
                if is_late {
                    continue;
                }
                frames.pop_first();
            }

            frames.insert(event.sequence, frame.into());
        }
    }

    fn frames(&self) -> MutexGuard<'_, BTreeMap<u64, Box<str>>> {
        self.frames.lock().expect("nothing panics while it holds this lock")
    }
}

/// Formats a server-sent event. The JSON fits one `data` line, because it has no line breaks outside strings,
/// and escapes those inside.
pub fn frame(name: &str, sequence: u64, data: &impl serde::Serialize) -> String {
    let data = serde_json::to_string(data).expect("events are plain data");
    format!("event: {name}\nid: {sequence}\ndata: {data}\n\n")
}

#[cfg(test)]
mod tests {
    use scp_model::{Actor, EventKind, NodeId, Subject, Timestamp};

    use super::*;

    fn event(sequence: u64) -> Event {
        Event {
            sequence,
            index: 1,
            time: Timestamp(1),
            actor: Actor::Local(NodeId(1)),
            subject: Subject::City,
            project: None,
            kind: EventKind::SettingsChanged,
            codes: Default::default(),
        }
    }

    fn told(told: &EventCache, events: &[Event]) -> Vec<String> {
        let mut out = BytesMut::new();
        told.append(&mut out, events.iter(), |event| serde_json::json!({ "sequence": event.sequence }));
        let text = String::from_utf8(out.to_vec()).expect("text");
        text.split_terminator("\n\n").map(str::to_owned).collect()
    }

    #[test]
    fn a_frame_is_the_same_when_it_is_told_again_and_the_kept_ones_are_bounded() {
        let events: Vec<Event> = (1..=2 * FRAMES_MAX as u64).map(event).collect();
        let kept = EventCache::default();
        let first = told(&kept, &events);
        assert_eq!(first.len(), events.len());
        assert!(first[0].starts_with("event: event\nid: 1\ndata: {"), "{}", first[0]);
        assert_eq!(told(&kept, &events), first);
        assert_eq!(kept.frames().len(), FRAMES_MAX);

        let newest: Vec<u64> = kept.frames().keys().copied().collect();
        assert_eq!(newest.last(), Some(&(2 * FRAMES_MAX as u64)), "who is late takes nobody's place");
    }
}
