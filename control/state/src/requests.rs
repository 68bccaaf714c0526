//! Deduplication table of recent requests and responses: a retry is answered from here, not applied again.

use std::ops::RangeInclusive;

use imbl::{OrdMap, Vector};
use scp_model::{Answer, RequestId};

use crate::limits::REQUESTS_MAX;

/// Number of bytes at the end of a request's id that are derived from its body, if the client sent an
/// idempotency key. The bytes before them are derived from the key, the user and the route.
pub const BODY_BYTES: usize = 4;

/// Whether the request's id was derived from an idempotency key. Such ids are UUIDs of version 8.
fn is_of_a_key(request: &RequestId) -> bool {
    request.0.get_version_num() == 8
}

fn all_of_its_key(request: &RequestId) -> RangeInclusive<RequestId> {
    let with_end = |end: [u8; BODY_BYTES]| {
        let mut bytes = request.0.into_bytes();
        *bytes.last_chunk_mut().expect("an id is longer than its end") = end;
        RequestId(uuid::Uuid::from_bytes(bytes))
    };
    with_end([0; BODY_BYTES])..=with_end([u8::MAX; BODY_BYTES])
}

/// Responses to recent requests, bounded by count; the oldest are dropped first. Most lookups are for new
/// requests, and touch only the small entries of `indices`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Requests {
    /// The responses, oldest first, so their indexes rise.
    answers: Vector<(RequestId, Answer)>,
    /// Maps each request to the Raft index in its response.
    indices: OrdMap<RequestId, u64>,
}

impl Requests {
    pub fn get(&self, request: &RequestId) -> Option<&Answer> {
        let index = self.indices.get(request)?;
        let at = self.answers.binary_search_by_key(index, |(_, answer)| answer.index).ok()?;
        self.answers.get(at).map(|(_, answer)| answer)
    }

    pub fn contains(&self, request: &RequestId) -> bool {
        self.indices.contains_key(request)
    }

    /// Whether a request with the same idempotency key but another body was answered. Called only for a
    /// request that was not answered itself.
    pub fn has_another_of_its_key(&self, request: &RequestId) -> bool {
        is_of_a_key(request) && self.indices.range(all_of_its_key(request)).next().is_some()
    }

    /// Iterates over the requests, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &(RequestId, Answer)> {
        self.answers.iter()
    }

    pub fn len(&self) -> usize {
        self.answers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.answers.is_empty()
    }

    /// Remembers a response that is newer than all others. Returns false if the request already had one; the
    /// table is then no longer [consistent](Self::is_whole).
    pub(crate) fn remember(&mut self, request: RequestId, answer: Answer) -> bool {
        let is_new = self.indices.insert(request, answer.index).is_none();
        self.answers.push_back((request, answer));
        while self.answers.len() > REQUESTS_MAX {
            let (oldest, _) = self.answers.pop_front().expect("a list longer than its bound is not empty");
            self.indices.remove(&oldest);
        }
        is_new
    }

    /// Whether the requests are unique, within the limit, and ordered oldest first.
    pub(crate) fn is_whole(&self) -> bool {
        let indices = || self.answers.iter().map(|(_, answer)| answer.index);
        self.answers.len() <= REQUESTS_MAX
            && self.answers.len() == self.indices.len()
            && indices().zip(indices().skip(1)).all(|(older, newer)| older < newer)
            && self.answers.iter().all(|(request, answer)| self.indices.get(request) == Some(&answer.index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_are_forgotten_and_all_others_found() {
        let mut requests = Requests::default();
        let more = 10;
        let id = |at: usize| RequestId::from_u128((at as u128).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        for at in 0..REQUESTS_MAX + more {
            // Leave gaps, because not every Raft index belongs to a request.
            let answer = Answer { index: 3 * at as u64, result: Ok(()) };
            assert!(requests.remember(id(at), answer));
        }

        assert!(requests.is_whole());
        assert_eq!(requests.len(), REQUESTS_MAX);

        for at in (0..REQUESTS_MAX + more).step_by(7).chain([more - 1, more]) {
            let kept = requests.get(&id(at)).map(|answer| answer.index);
            assert_eq!(kept, (at >= more).then_some(3 * at as u64));
        }
    }
}
