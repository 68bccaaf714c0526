//! Serves the files of static directories, as the sandbox sees them and with its user's permissions.

use std::{
    ffi::OsString,
    fs::{File, Metadata},
    io,
    ops::Range,
    os::unix::{
        ffi::OsStringExt,
        fs::{FileExt, MetadataExt},
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::{HeaderMap, Method, Response, StatusCode, body::Frame, header};
use percent_encoding::percent_decode_str;
use rustix::{
    process::{Gid, Uid},
    thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid},
};
use scp_model::app::serving::Serving;
use scp_sandbox::{IDS, User};
use tokio::task::spawn_blocking;

use super::{
    front::{Body, empty},
    guard::Guard,
};
use crate::{
    runtime::private::in_package,
    tree::{Tree, relative},
};

const CHUNK_BYTES: u64 = 64 << 10;

pub(super) struct StaticFiles {
    pub(super) root: Arc<Tree>,
    pub(super) owner: Reader,
    pub(super) serving: Serving,
    pub(super) guard: Guard,
}

/// The user whose permissions apply when static files are read, normally the sandbox's user. If an image runs as the
/// root user, the static directory's owner is used instead, because such images serve files as another user.
#[derive(Clone)]
pub(super) struct Reader {
    pub(super) first_id: u32,
    pub(super) user: User,
}

/// An open static file. Even closing it can block, because it may be on a share.
pub(super) struct OpenFile(Option<File>);

impl OpenFile {
    pub(super) fn new(file: File) -> Self {
        Self(Some(file))
    }

    pub(super) fn file(&self) -> &File {
        self.0.as_ref().expect("only `drop` takes the file")
    }

    fn read(&self, start: u64, length: u64) -> io::Result<Bytes> {
        let mut chunk = vec![0; length as usize];
        self.file().read_exact_at(&mut chunk, start)?;
        Ok(chunk.into())
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let file = self.0.take();
        spawn_blocking(move || drop(file));
    }
}

impl StaticFiles {
    /// Serves a static file. Returns `None` if it does not exist; the application then gets the request.
    pub(super) async fn serve(
        &self,
        method: &Method,
        headers: &HeaderMap,
        dir: &str,
        rest: &str,
    ) -> Option<Response<Body>> {
        if ![Method::GET, Method::HEAD].contains(method) {
            return None;
        }

        let name = file_name(rest)?;
        let is_denied = self.serving.denies(in_package(dir), &name.to_string_lossy());
        let path = Path::new(dir).join(&name);
        let root = self.root.clone();
        let owner = self.owner.clone();
        let dir = dir.to_owned();
        let own_path = path.clone();
        let (file, metadata) =
            spawn_blocking(move || open_as(&owner, &root, &dir, &own_path)).await.ok()?.ok()?;

        if is_denied || self.guard.denies_file(&path).await {
            return Some(empty(StatusCode::FORBIDDEN));
        }

        let kind = mime_guess::from_path(&path).first_raw().unwrap_or("application/octet-stream");
        let length = metadata.len();
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());

        let tag = format!("\"{length:x}-{:x}-{:x}\"", metadata.mtime(), metadata.mtime_nsec());
        let mut response = Response::builder()
            .header(header::ETAG, &tag)
            .header(header::ACCEPT_RANGES, "bytes")
            .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
        if text(header::IF_NONE_MATCH).is_some_and(|tags| tags.contains(&tag)) {
            return response.status(StatusCode::NOT_MODIFIED).body(empty(StatusCode::OK).into_body()).ok();
        }

        let is_current = text(header::IF_RANGE).is_none_or(|known| known == tag);
        let range = match text(header::RANGE) {
            Some(range) if is_current => parse_range(range, length),
            _ => None,
        };
        if let Some(Range { start, end }) = range {
            let span = format!("bytes {start}-{}/{length}", end - 1);
            response = response.status(StatusCode::PARTIAL_CONTENT).header(header::CONTENT_RANGE, span);
        }

        let range = range.unwrap_or(0..length);
        let response = response
            .header(header::CONTENT_TYPE, kind)
            .header(header::CONTENT_LENGTH, range.end - range.start);
        response.body(body(file, range)).ok()
    }
}

/// Decodes a relative path to its normal form, or returns `None` if it contains `..`.
pub(super) fn file_name(encoded: &str) -> Option<PathBuf> {
    let mut bytes: Vec<u8> = percent_decode_str(encoded).collect();
    if bytes.ends_with(b"/") {
        bytes.extend(b"index.html");
    }
    relative(OsString::from_vec(bytes)).ok()
}

/// Opens a file as `reader`. Only the calling thread changes its user ids.
fn open_as(reader: &Reader, root: &Tree, dir: &str, path: &Path) -> io::Result<(OpenFile, Metadata)> {
    let first_id = reader.first_id;
    let mut user = reader.user.clone();
    if user.uid == 0 {
        let dir = root.dir(dir)?.metadata()?;
        let inside = |id: u32| id.checked_sub(first_id).filter(|id| *id < IDS).unwrap_or(0);
        user = User { uid: inside(dir.uid()), gid: inside(dir.gid()), groups: Vec::new() };
    }

    let groups: Vec<Gid> = user.groups.iter().map(|id| Gid::from_raw(first_id + id)).collect();
    let uid = Uid::from_raw(first_id + user.uid);
    let gid = Gid::from_raw(first_id + user.gid);
    let opened = set_thread_user(uid, gid, &groups).and_then(|()| open_file(root, path));

    // Become the root user again even after an error, because the thread is reused.
    set_thread_res_uid(None, Uid::ROOT, None)?;
    set_thread_res_gid(None, Gid::ROOT, None)?;
    opened
}

fn set_thread_user(uid: Uid, gid: Gid, groups: &[Gid]) -> io::Result<()> {
    set_thread_groups(groups)?;
    set_thread_res_gid(None, gid, None)?;
    Ok(set_thread_res_uid(None, uid, None)?)
}

fn open_file(root: &Tree, path: &Path) -> io::Result<(OpenFile, Metadata)> {
    let file = root.file(path)?;
    let metadata = file.metadata()?;
    Ok((OpenFile::new(file), metadata))
}

/// Parses a single range within the file. For anything else, the entire file is sent.
pub(super) fn parse_range(header: &str, length: u64) -> Option<Range<u64>> {
    let range = match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", last) => length.saturating_sub(last.parse().ok()?)..length,
        (first, "") => first.parse().ok()?..length,
        (first, last) => first.parse().ok()?..last.parse::<u64>().ok()?.saturating_add(1).min(length),
    };
    (!range.is_empty()).then_some(range)
}

fn body(file: OpenFile, range: Range<u64>) -> Body {
    let file = Arc::new(file);
    let chunks = futures::stream::try_unfold(range, move |range| {
        let file = file.clone();
        async move {
            if range.is_empty() {
                return Ok(None);
            }
            let start = range.start;
            let length = CHUNK_BYTES.min(range.end - range.start);
            let chunk = spawn_blocking(move || file.read(start, length)).await??;
            Ok(Some((Frame::data(chunk), start + length..range.end)))
        }
    });

    StreamBody::new(chunks).boxed_unsync()
}
