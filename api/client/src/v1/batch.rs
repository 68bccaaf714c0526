//! Batch requests: many changes in one request.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// Changes in one batch at most. All together have at most [`BODY_BYTES_MAX`](super::BODY_BYTES_MAX).
pub const BATCH_CHANGES_MAX: usize = 512;

/// Changes that travel together and have nothing else to do with each other: each is permitted, carried out and
/// answered as if it had come alone, and in any order.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Batch {
    /// 1 to 512 of them.
    pub changes: Vec<Change>,
}

/// A request as it would have come alone.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Change {
    /// POST, PUT, PATCH or DELETE.
    pub method: String,
    /// With its query: `/v1/keypairs/mine?project=shop`.
    pub path: String,
    /// What the header of that name says of a request that comes alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub body: Option<Box<RawValue>>,
}

/// What became of one change: a line of the answer, told as soon as it is known.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Changed {
    /// Which one: its place in the batch, from 0.
    pub at: u64,
    /// The HTTP status.
    pub status: u16,
    /// What it made, or the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub body: Option<Box<RawValue>>,
}
