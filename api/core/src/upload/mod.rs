//! Receives the files that clients upload: images, packages, dumps and staged archives.

mod resume;
mod store;

use std::{io, ops::RangeInclusive, time::Duration};

use axum::{
    body::{Body, BodyDataStream, Bytes},
    extract::Request,
    http::{Method, header},
};
use futures::{Stream, StreamExt, stream};
use scp_backend::ByteStream;
use scp_client::{problem::Code, v1::Problem};
use scp_model::image::IMAGE_BYTES_MAX;
use tokio::time::timeout;

pub use self::resume::{Resumable, Sessions, resumable};
pub use self::store::{Format, NewFile, store};
use crate::{
    call::Call,
    slots::{Holder, Slot},
};

/// A resumable upload waits this long for its next byte: time to restart a router, or to carry a laptop to another room.
const RESUMED_WITHIN: Duration = Duration::from_secs(900);

pub fn is_upload(method: &Method, route: &str) -> bool {
    match route {
        "/v1/images/{image}" | "/v1/packages/{id}" | "/v1/files/{id}" | "/v1/volumes/{name}/files" => {
            *method == Method::PUT
        }
        "/v1/packages" => *method == Method::POST,
        _ => false,
    }
}

/// Returns an upload's byte stream, and its slot among the node's concurrent uploads.
pub fn receive(call: &Call, holder: Holder, request: Request) -> Result<(Slot, ByteStream), Problem> {
    let length = content_length(&request)?;
    receive_within(call, holder, request, length..=length)
}

/// Receives an upload from a client that need not know the length.
pub fn receive_within(
    call: &Call,
    holder: Holder,
    request: Request,
    length: RangeInclusive<u64>,
) -> Result<(Slot, ByteStream), Problem> {
    let is_resumable = request.extensions().get::<Resumable>().is_some();
    let idle = if is_resumable { RESUMED_WITHIN } else { call.server.shared.options.idle_timeout };

    let slot = upload_place(call, holder)?;
    Ok((slot, Box::pin(bounded(request.into_body(), length, idle))))
}

pub fn upload_place(call: &Call, holder: Holder) -> Result<Slot, Problem> {
    call.server.shared.uploads.try_take(holder).ok_or_else(|| {
        call.server.shared.resumable.evict();
        Problem::new(Code::Overloaded, "too many uploads are in progress on this node")
            .reason("each project has a share of a node's uploads")
            .remedy("Try again in a minute, or ask another node.")
    })
}

pub fn content_length(request: &Request) -> Result<u64, Problem> {
    let header = request.headers().get(header::CONTENT_LENGTH);
    let length = header.and_then(|value| value.to_str().ok()).and_then(|text| text.parse::<u64>().ok());
    match length {
        None => Err(Problem::new(Code::LengthRequired, "an upload says its Content-Length")
            .remedy("Send the file, not a stream of unknown length.")),
        Some(0) => Err(Problem::new(Code::BadContent, "the file is empty")),
        Some(length) if length > IMAGE_BYTES_MAX => {
            Err(Problem::new(Code::TooLarge, format!("an image has at most {IMAGE_BYTES_MAX} bytes")))
        }
        Some(length) => Ok(length),
    }
}

/// The body as it arrives. It ends with an error if it stalls, breaks off, or has a length outside the range.
fn bounded(
    body: Body,
    length: RangeInclusive<u64>,
    idle: Duration,
) -> impl Stream<Item = io::Result<Bytes>> + Send {
    // `left` counts down from the greatest length. The body may end once only the optional bytes are left.
    let optional = length.end() - length.start();
    let start = Some((body.into_data_stream(), *length.end()));
    stream::unfold(start, move |rest: Option<(BodyDataStream, u64)>| async move {
        let (mut body, left) = rest?;
        let error = match timeout(idle, body.next()).await {
            Err(_) => io::Error::new(io::ErrorKind::TimedOut, "the upload stalled"),
            Ok(None) if left <= optional => return None,
            Ok(None) => {
                io::Error::new(io::ErrorKind::UnexpectedEof, format!("{} bytes are missing", left - optional))
            }
            Ok(Some(Err(error))) => io::Error::other(error),
            Ok(Some(Ok(bytes))) => match left.checked_sub(bytes.len() as u64) {
                Some(left) => return Some((Ok(bytes), Some((body, left)))),
                None => io::Error::new(io::ErrorKind::InvalidData, "more bytes than announced"),
            },
        };

        Some((Err(error), None))
    })
}
