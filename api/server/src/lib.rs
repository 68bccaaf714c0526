//! The HTTP server: routes under `/v1`, `/metrics`, `/healthz`, `/errors/{code}`, a [`Translation`] such as OpenStack's API, and the console at `/`.
//!
//! ```text
//! frame      request id, limits, timeout, metrics, problem+json for every error           frame.rs
//!   call     caller (token, cookie or local socket), state snapshot, idempotency          call.rs
//!     route  validates all fields together, authorises, fills in ids, times, hashes       routes/
//!       └──▶ Cluster::propose ─▶ wait until applied here ─▶ view of the result            view/
//! ```
//! `routes/` imports `operations/`, and both import `admission/`. Operations reach the routes only by sending requests.
//!
//! # Guarantees
//! - The server decides nothing: `state::apply` accepts or rejects a command, once, on every node.
//! - The response to a write is read from a state that includes the write.
//! - Every error outside OpenStack's API is `application/problem+json`, whatever its source.
//! - Every queue and every body is bounded ([`Options`]).
//!
//! # Caveats
//! - Permissions are checked against the state that the request sees, so a request in progress may still use a role that was
//!   just revoked. Streams and transfers are rechecked every second (`revocation.rs`).

#![allow(clippy::result_large_err, reason = "a problem is the rare path, and becomes an answer at once")]

mod admission;
mod assets;
mod attempts;
mod audit_visibility;
mod authorize;
mod batch_context;
pub mod body;
pub mod call;
mod cities;
mod city_status;
mod coded;
mod countersign;
pub mod credential;
pub mod errors;
mod event_cache;
pub(crate) mod event_visibility;
mod faults;
pub mod frame;
#[doc(hidden)]
pub mod fuzz;
mod idempotency;
pub mod invalid;
mod labels;
pub mod listen;
mod look;
mod meter;
mod naming;
mod openapi;
pub mod operations;
mod page;
pub mod password;
mod probes;
mod providers;
pub mod reader;
mod refusal;
mod resolve;
pub(crate) mod revocation;
mod routers;
pub mod routes;
pub mod session;
mod shared;
mod signature_cache;
pub mod slots;
pub mod ssh_keys;
pub mod staff;
mod staging;
mod tag;
pub mod texts;
mod throttle;
pub mod token;
pub mod token_scope;
mod totp;
mod translation;
mod unread;
pub mod upload;
pub mod view;

use axum::{
    http::{HeaderValue, header},
    response::IntoResponse,
};
pub use scp_backend::countersign::exchange_audit_hashes;
use scp_client::{health, input, problem, signed, v1};

use self::shared::{Door, Shared};
pub use self::{
    assets::Bundle,
    authorize::{Action, Denial, Identity, Scope, WithToken, authorize},
    call::derived,
    cities::{FromCity, Visitor},
    city_status::seen_here,
    password::PasswordCost,
    problem::Code,
    routers::Api,
    shared::{Options, Server},
    token::{Claims, TOKEN_CHARACTERS},
    translation::Translation,
};

/// A response from JSON text that is already serialised.
pub fn json_text(text: String) -> axum::response::Response {
    ([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))], text).into_response()
}
