//! Routes for listing and watching events. A watch reads the local state: a lagging node delivers events late but omits none.
//!
//! ```text
//! watch ─▶ ready{sequence}              every event with a higher number is delivered
//!       ─▶ event{...} id: sequence      resume with Last-Event-ID
//!       ─▶ resync{oldest, sequence}     the event ring has moved on: list again; the watch continues
//! ```
//!
//! A watch ends when its token or the user's role in the watched project ends.

use std::{convert::Infallible, time::Duration};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, header},
    response::IntoResponse,
};
use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt, stream};
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Authentication, Call, Check, identify},
    event_cache::frame,
    invalid::{Invalid, Unusable},
    revocation::Expiry,
    shared::Server,
};
use scp_backend::{Consistency, Snapshot};
use scp_model::{Event, ProjectId};
use scp_state::State;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::{
    Code,
    body::Params,
    event_visibility::{SubjectKind, is_kept, oldest, visible},
    v1::{self, EventQuery, LIMIT_DEFAULT, LIMIT_MAX, Problem, Ready, Resync, SSE_READY, SSE_RESYNC},
    view,
};

/// Keepalive interval: short enough for proxies, and for a client to notice that a node is gone.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Number of events read from the ring buffer at once.
const BATCH: usize = 256;

/// Selects events.
#[derive(Debug, Clone)]
struct EventFilter {
    kind: Option<SubjectKind>,
    subject_id: Option<String>,
    project: Option<ProjectId>,
}

impl EventFilter {
    fn new(call: &Call, query: &EventQuery) -> Result<Self, Problem> {
        let mut invalid = Invalid::default();
        let project = query.project.as_deref().and_then(|text| {
            let project = call.find_project_to_use(text).map_err(Unusable::from);
            invalid.take("project", project).map(|project| project.id)
        });

        let kind = query.subject_kind.as_deref().map(SubjectKind::from_word);
        if kind == Some(None) {
            let words: Vec<_> = SubjectKind::ALL.iter().map(|kind| kind.word()).collect();
            invalid.add("subject_kind", format!("is one of {}", words.join(", ")));
        }
        invalid.finish()?;
        Ok(Self { kind: kind.flatten(), subject_id: query.subject_id.clone(), project })
    }

    fn matches(&self, event: &Event) -> bool {
        self.kind.is_none_or(|kind| kind == SubjectKind::of(&event.subject))
            && self.project.is_none_or(|project| event.project == Some(project))
            && self.subject_id.as_deref().is_none_or(|id| id == event.subject.id())
    }
}

pub(crate) async fn list(call: Call, Params(query): Params<EventQuery>) -> Answer {
    let mut invalid = Invalid::default();
    let limit = invalid.number("limit", query.limit, LIMIT_DEFAULT, 1..=LIMIT_MAX) as usize;
    invalid.finish()?;

    let wanted = EventFilter::new(&call, &query)?;
    let state = &call.state;
    let oldest = oldest(state);
    let from = query.after.map_or(0, |after| after.saturating_add(1)).max(oldest);
    let skip = usize::try_from(from - oldest).unwrap_or(usize::MAX);

    let keep = |event: &&Event| wanted.matches(event) && visible(&call.identity, event);
    let list = if query.newest {
        let kept = state.events.iter().skip(skip).rev().filter(keep);
        let mut items: Vec<_> = kept.take(limit).map(|event| view::event(state, event)).collect();
        items.reverse();
        v1::EventList { items, after: state.next_event.saturating_sub(1), more: false, oldest }
    } else {
        let mut kept = state.events.iter().skip(skip).filter(keep);
        let items: Vec<_> = kept.by_ref().take(limit).map(|event| view::event(state, event)).collect();
        let more = kept.next().is_some();
        let last = items.last().map(|event| event.sequence);
        let after = if more { last.unwrap_or_default() } else { state.next_event.saturating_sub(1) };
        v1::EventList { items, after, more, oldest }
    };

    call.ok(&list)
}

pub(crate) async fn watch(call: Call, headers: HeaderMap, Params(query): Params<EventQuery>) -> Answer {
    let wanted = EventFilter::new(&call, &query)?;
    if let Some(project) = wanted.project {
        call.may(Action::ProjectRead, Scope::Project(project))?;
    }

    let after = last_event_id(&headers)?.or(query.after);
    let place = call.server.shared.watches.try_take((&call.identity).into());
    let place = place.ok_or_else(|| {
        Problem::new(Code::Overloaded, "too many watches are open on this node").remedy("Ask another node.")
    })?;
    let applied = call.server.shared.cluster.applied();

    let next = after.map_or(call.state.next_event, |after| after.saturating_add(1));
    let start = Position::of(&call.state, next);
    let server = call.server.clone();
    let authentication = call.authentication.clone();
    let silent_until = Instant::now() + KEEP_ALIVE;
    let watcher =
        Watcher { server, authentication, wanted, applied, next: start.next, silent_until, _place: place };

    let first = stream::iter([Ok(Bytes::from(start.frame))]);
    let frames = Body::from_stream(
        first.chain(watcher.frames()).take_until(call.permit.clone().withdrawn(Expiry::Ends)),
    );
    let content_type = (header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    Ok(call.stamp(([content_type], frames).into_response()))
}

fn last_event_id(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let Some(value) = headers.get("last-event-id") else { return Ok(None) };
    let number = value.to_str().ok().and_then(|text| text.parse().ok());
    number.map(Some).ok_or_else(|| Problem::invalid_field("Last-Event-ID", "is not a sequence number"))
}

/// The start position of a watch, and the first frame, which reports that position to the client.
struct Position {
    next: u64,
    frame: String,
}

impl Position {
    fn of(state: &State, next: u64) -> Self {
        if is_kept(state, next) {
            let sequence = next.saturating_sub(1);
            return Self { next, frame: frame(SSE_READY, sequence, &Ready { sequence }) };
        }
        Self::resync(state, next)
    }

    fn resync(state: &State, next: u64) -> Self {
        let sequence = state.next_event.saturating_sub(1);
        let resync = Resync { asked: next.saturating_sub(1), oldest: oldest(state), sequence };
        Self { next: state.next_event, frame: frame(SSE_RESYNC, sequence, &resync) }
    }
}

struct Watcher {
    server: Server,
    authentication: Authentication,
    wanted: EventFilter,
    applied: watch::Receiver<u64>,
    next: u64,
    /// When the next message is due. Without an event, a keepalive is sent.
    silent_until: Instant,
    _place: scp_api_core::slots::Slot,
}

impl Watcher {
    /// The stream of frames to send.
    fn frames(self) -> impl Stream<Item = Result<Bytes, Infallible>> + Send {
        stream::unfold(self, async |mut watcher| Some((Ok(watcher.batch().await?), watcher)))
    }

    /// The next frames, or `None` when the watch ends because the token expired or the node stops.
    async fn batch(&mut self) -> Option<Bytes> {
        loop {
            self.applied.borrow_and_update();
            let shared = &self.server.shared;
            let Snapshot { state, .. } = shared.cluster.read(Consistency::Stale).await.ok()?;
            let identity = identify(&self.authentication, &state, &self.server, Check::Again).ok()?;

            let Ok(events) = state.events_from(self.next) else {
                let resync = Position::resync(&state, self.next);
                self.next = resync.next;
                return Some(self.postpone_keepalive(resync.frame.into()));
            };

            // The position also advances past the events that the filter drops.
            let mut scanned = 0;
            let mut next = self.next;
            let batch = events.take(BATCH).inspect(|event| {
                scanned += 1;
                next = event.sequence + 1;
            });
            let matching = batch.filter(|event| self.wanted.matches(event) && visible(&identity, event));
            let mut frames = BytesMut::new();
            shared.event_cache.append(&mut frames, matching, |event| view::event(&state, event));
            self.next = next;

            if !frames.is_empty() {
                return Some(self.postpone_keepalive(frames.freeze()));
            }
            if scanned == BATCH {
                continue;
            }

            match timeout_at(self.silent_until, self.applied.changed()).await {
                Ok(changed) => changed.ok()?,
                // Send an SSE comment as a keepalive.
                Err(_) => return Some(self.postpone_keepalive(Bytes::from_static(b":\n\n"))),
            }
        }
    }

    /// Restarts the keepalive timer, and passes on the frames that are about to be sent.
    fn postpone_keepalive(&mut self, frames: Bytes) -> Bytes {
        self.silent_until = Instant::now() + KEEP_ALIVE;
        frames
    }
}
