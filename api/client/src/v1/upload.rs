//! Resumable uploads.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// A new UUID in this header makes the upload of an image or a package resumable.
pub const UPLOAD_ID: &str = "x-scp-upload";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UploadStatus {
    pub received_bytes: u64,
    pub total_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct UploadResume {
    /// The position of the body's first byte in the file; at most `received_bytes`.
    pub offset: u64,
}
