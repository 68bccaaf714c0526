//! The HTTP server: routes under `/v1`, `/metrics`, `/healthz`, `/errors/{code}`, a [translation](scp_api_core::translation) such as OpenStack's API, and the console at `/`.
//!
//! ```text
//! frame      request id, limits, timeout, metrics, problem+json for every error           frame.rs
//!   call     caller (token, cookie or local socket), state snapshot, idempotency          scp-api-core
//!     route  validates all fields together, authorises, fills in ids, times, hashes       routes/
//!       └──▶ Cluster::propose ─▶ wait until applied here ─▶ view of the result            view/
//! ```
//! A route hands long work to [`scp_operations`], whose steps reach the routes only by sending requests.
//!
//! # Guarantees
//! - The server decides nothing: `state::apply` accepts or rejects a command, once, on every node.
//! - The response to a write is read from a state that includes the write.
//! - Every error outside OpenStack's API is `application/problem+json`, whatever its source.
//! - Every queue and every body is bounded ([`Options`](scp_api_core::shared::Options)).

#![allow(clippy::result_large_err, reason = "a problem is the rare path, and becomes an answer at once")]

mod assets;
mod audit_visibility;
pub mod body;
mod city_status;
mod countersign;
pub(crate) mod event_visibility;
mod faults;
pub mod frame;
#[doc(hidden)]
pub mod fuzz;
pub mod listen;
mod openapi;
mod page;
mod providers;
mod records;
mod routers;
pub mod routes;
pub mod ssh_keys;
pub mod staff;
mod tallies;
pub mod texts;
mod unread;
pub mod view;

use scp_client::{
    health, input,
    problem::{self, Code},
    signed, v1,
};

pub use self::{
    assets::Bundle,
    city_status::{check_services, seen_here},
    routers::Api,
};
