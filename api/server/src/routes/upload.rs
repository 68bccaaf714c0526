//! Routes that resume an interrupted upload.

use axum::{
    extract::{Path, Request},
    http::HeaderMap,
};
use scp_api_core::call::{Answer, Call};

use crate::{body::Params, v1};

pub(crate) async fn show_upload(call: Call, Path(id): Path<String>, headers: HeaderMap) -> Answer {
    call.ok(&call.server.shared.resumable.status(&id, &headers)?)
}

pub(crate) async fn resume_upload(
    call: Call,
    Path(id): Path<String>,
    Params(query): Params<v1::UploadResume>,
    request: Request,
) -> Answer {
    call.server.shared.resumable.resume(&id, query.offset, request).await
}
