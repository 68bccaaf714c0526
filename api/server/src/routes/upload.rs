//! Routes that resume an interrupted upload.

use axum::{
    extract::{Path, Request},
    http::HeaderMap,
};

use crate::{
    body::Params,
    call::{Answer, Call},
    v1::{self, Problem},
};

/// How much of an upload has arrived. Only the node that receives the upload knows.
#[utoipa::path(get, path = "/v1/uploads/{id}", tag = "images",
    params(("id", description = "the header X-Scp-Upload of the upload's first request")),
    responses(
        (status = 200, body = v1::UploadStatus),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn show_upload(call: Call, Path(id): Path<String>, headers: HeaderMap) -> Answer {
    call.ok(&call.server.shared.resumable.status(&id, &headers)?)
}

/// Send the rest of an upload. The response is that of its first request.
#[utoipa::path(patch, path = "/v1/uploads/{id}", tag = "images",
    params(("id", description = "the header X-Scp-Upload of the upload's first request"), v1::UploadResume),
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses(
        (status = 201, body = Object, description = "the image or the package"),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn resume_upload(
    call: Call,
    Path(id): Path<String>,
    Params(query): Params<v1::UploadResume>,
    request: Request,
) -> Answer {
    call.server.shared.resumable.resume(&id, query.offset, request).await
}
