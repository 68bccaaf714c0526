//! Routes that resume an interrupted upload.

use axum::{
    extract::{Path, Request},
    http::HeaderMap,
};

use crate::{
    body::Params,
    call::{Answer, Call},
    v1,
};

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
