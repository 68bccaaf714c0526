//! Idempotency: identifies a request by the client's key, the caller, the route and the body.
//!
//! ```text
//! RequestId:  6 bytes     6 bytes                 4 bytes
//!             time of     hash of key, user,      body checksum, hashed with the key
//!             the key     method and path
//! ```
//! The same key with a different body gives an adjacent id in the state's request table, so the reuse is detected and rejected.
//! If it were treated as a retry, the second change would get the first one's response and never be applied. Of two such
//! concurrent requests, the state executes the first.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use axum::http::{HeaderMap, request::Parts};
use scp_client::v1::{self, Problem};
use scp_model::{Rejection, RequestId};
use scp_state::{BODY_BYTES, State};
use uuid::Uuid;

use super::{authorize::Identity, call::derived};

/// Bit above the 32-bit body checksum that is set if the request has a body.
const HAS_BODY: u64 = 1 << 32;

/// The checksum of a request's body, available once the body has been read.
#[derive(Debug, Clone, Default)]
pub struct BodySum(Arc<AtomicU64>);

impl BodySum {
    pub fn set(&self, body: &[u8]) {
        self.0.store(HAS_BODY | u64::from(crc32c::crc32c(body)), Ordering::Relaxed);
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Key {
    /// The key, scoped to this user and route, so that no request gets the response of another user or
    /// another route.
    scoped: Uuid,
    given: Uuid,
    body: BodySum,
}

impl Key {
    /// Creates the key for a request. The body's checksum is supplied later, through the request's
    /// extensions.
    pub(crate) fn new(given: Uuid, identity: &Identity, parts: &mut Parts) -> Self {
        let who = match identity {
            Identity::Local(_) | Identity::Visitor(_) => Uuid::nil(),
            Identity::User { id, .. } => id.0,
        };

        let route = format!("{} {}", parts.method, parts.uri.path());
        let scoped = derived(given, &[b"request", who.as_bytes(), route.as_bytes()]);
        let body = BodySum::default();
        parts.extensions.insert(body.clone());
        Self { scoped, given, body }
    }

    /// A new key for a request that the server makes itself, which is never retried.
    pub(crate) fn fresh() -> Self {
        Self { scoped: Uuid::now_v7(), given: Uuid::now_v7(), body: BodySum::default() }
    }

    pub(crate) fn request(&self) -> RequestId {
        let sum = self.body.0.load(Ordering::Relaxed).to_be_bytes();
        let hidden = derived(self.given, &[b"body", &sum]);
        self.with_end(*hidden.as_bytes().last_chunk().expect("an id is longer than its end"))
    }

    fn with_end(&self, end: [u8; BODY_BYTES]) -> RequestId {
        let mut bytes = self.scoped.into_bytes();
        *bytes.last_chunk_mut().expect("an id is longer than its end") = end;
        RequestId(Uuid::from_bytes(bytes))
    }

    /// Checks that no request with a different body has used this key.
    pub(crate) fn is_not_used_for_another(&self, state: &State) -> Result<(), Problem> {
        let is_reused = state.requests.has_another_of_its_key(&self.request());
        if is_reused { Err(Rejection::KeyReused.into()) } else { Ok(()) }
    }
}

pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Uuid, Problem> {
    match headers.get(v1::IDEMPOTENCY_KEY) {
        None => Ok(Uuid::now_v7()),
        Some(value) => value
            .to_str()
            .ok()
            .and_then(|text| Uuid::try_parse(text).ok())
            .ok_or_else(|| Problem::invalid_field("Idempotency-Key", "is not a UUID")),
    }
}
