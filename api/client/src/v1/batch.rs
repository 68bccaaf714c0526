//! Batch requests: many changes in one request.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

/// Maximum number of changes in one batch. Together they have at most
/// [`BODY_BYTES_MAX`](super::BODY_BYTES_MAX).
pub const BATCH_CHANGES_MAX: usize = 512;

/// Independent changes that are sent together. Each is authorised, executed and answered as if it had been
/// sent alone, and in any order.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Batch {
    /// The changes, 1 to 512.
    pub changes: Vec<Change>,
}

/// A request as it would have been sent alone.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Change {
    /// POST, PUT, PATCH or DELETE.
    pub method: String,
    /// Request path, including the query: `/v1/keypairs/mine?project=shop`.
    pub path: String,
    /// Equivalent to the idempotency key header of a single request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub body: Option<Box<RawValue>>,
}

/// The result of one change: a line of the response, sent as soon as it is known.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Changed {
    /// Index of the change in the batch, starting at 0.
    pub at: u64,
    /// The HTTP status.
    pub status: u16,
    /// The response body: the result, or the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub body: Option<Box<RawValue>>,
}
