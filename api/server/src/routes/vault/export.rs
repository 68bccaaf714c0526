//! Streams a partner city's repository `recovery` and each `city`, with their hidden files, from the node that hosts them.

use std::io;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use scp_api_core::{call::Call, shared::Server};
use scp_backend::{
    ByteStream, ClusterError,
    requests::{SLOW, UseHostedVault},
    vault::{
        CHUNK_BYTES, VaultReply, VaultRequest,
        repository::{
            EXPORT_HEADER, FileEntry, FileKind, RepositoryFile, RepositoryName, RepositoryReply,
            RepositoryRequest, View,
        },
    },
};
use scp_model::{Level, Name, NodeId, Timestamp, backup::target::KeyDirectory};

use super::{hosted, unexpected};
use crate::v1::Problem;

const TAR_BLOCK_BYTES: u64 = 512;
static TAR_END: [u8; 1024] = [0; 1024];
/// restic's file kinds in export order. Snapshots are listed first, so that the export has all files that
/// they need even while a backup is running. The config file marks the end of a repository.
const KINDS: [FileKind; 5] =
    [FileKind::Snapshot, FileKind::Index, FileKind::Pack, FileKind::Key, FileKind::Config];

struct ExportedFile {
    file: RepositoryFile,
    size: u64,
    stored_at: Timestamp,
}

pub(super) struct Export {
    source: Source,
    files: Vec<ExportedFile>,
    to: Option<Timestamp>,
    /// When the newest snapshot was received.
    pub(super) stored_at: Timestamp,
}

impl Export {
    /// Finds the files to export. Returns `None` if the target had no backup of the state by the requested time.
    pub(super) async fn find(
        call: &Call,
        city: &str,
        to: Option<Timestamp>,
    ) -> Result<Option<Self>, Problem> {
        let (city, node) = hosted(call, city)?;
        let source = Source { server: call.server.clone(), node, city, view: View::History { to } };
        let mut files: Vec<ExportedFile> = Vec::new();
        let mut stored_at = Timestamp(0);
        let later = if call.state.level < Level::FIFTH { Vec::new() } else { source.directories().await? };
        let later = later.into_iter().map(|directory| RepositoryName::Later(directory, None));

        for repository in [RepositoryName::Recovery, RepositoryName::City].into_iter().chain(later) {
            for kind in KINDS {
                let entries = source.list(repository, kind).await?;
                if kind == FileKind::Snapshot {
                    // Skip a repository that has no snapshot.
                    let Some(newest) = entries.iter().map(|entry| entry.stored_at).max() else { break };
                    stored_at = stored_at.max(newest);
                }

                files.extend(entries.iter().map(|entry| ExportedFile {
                    file: repository.file(kind, entry.name),
                    size: entry.size,
                    stored_at: entry.stored_at,
                }));
            }
        }

        let has_recovery = files.iter().any(|exported| exported.file.repository == RepositoryName::Recovery);
        let export = Self { source, files, to, stored_at };
        Ok((has_recovery && export.states() > 0).then_some(export))
    }

    /// The number of backups of the city's state.
    pub(super) fn states(&self) -> usize {
        self.files
            .iter()
            .filter(|ExportedFile { file, .. }| {
                file.kind == FileKind::Snapshot && file.repository != RepositoryName::Recovery
            })
            .count()
    }

    pub(super) fn length(&self) -> u64 {
        let framing_bytes = (EXPORT_HEADER.len() + TAR_END.len()) as u64;
        let limit_bytes = if self.to.is_some() { TAR_BLOCK_BYTES } else { 0 };
        // Each entry has a header block, and contents that are padded to whole blocks.
        let entries =
            self.files.iter().map(|file| TAR_BLOCK_BYTES + file.size.next_multiple_of(TAR_BLOCK_BYTES));
        framing_bytes + limit_bytes + entries.sum::<u64>()
    }

    pub(super) fn into_stream(self) -> ByteStream {
        let Self { source, files, to, .. } = self;
        // If a time was requested, add an empty `as-of-TIME` file, which makes the rebuilt city also ignore
        // project backups from after that time.
        let limit = stream::iter(to.map(|to| tar_header(&format!("as-of-{}", to.0), 0, Timestamp(0))));
        let entries = stream::iter(files).flat_map(move |file| source.clone().tar_entry(file));
        constant(EXPORT_HEADER.as_bytes()).chain(limit).chain(entries).chain(constant(&TAR_END)).boxed()
    }
}

#[derive(Clone)]
struct Source {
    server: Server,
    node: NodeId,
    city: Name,
    view: View,
}

impl Source {
    async fn send(&self, request: RepositoryRequest) -> Result<RepositoryReply, Problem> {
        let request = UseHostedVault { city: self.city.clone(), request: VaultRequest::Repository(request) };
        let reply = self.server.shared.cluster.call(self.node, request, SLOW).await?;
        let VaultReply::Repository(reply) = reply.map_err(ClusterError::refused)? else {
            return Err(unexpected());
        };
        Ok(reply)
    }

    async fn directories(&self) -> Result<Vec<KeyDirectory>, Problem> {
        let RepositoryReply::Directories(directories) = self.send(RepositoryRequest::ListDirectories).await?
        else {
            return Err(unexpected());
        };
        Ok(directories)
    }

    async fn list(&self, repository: RepositoryName, kind: FileKind) -> Result<Vec<FileEntry>, Problem> {
        let mut entries = Vec::new();
        let mut after = None;
        loop {
            let request = RepositoryRequest::List { repository, kind, view: self.view, after };
            let RepositoryReply::Page { files, next } = self.send(request).await? else {
                return Err(unexpected());
            };
            entries.extend(files);
            if next.is_none() {
                return Ok(entries);
            }
            after = next;
        }
    }

    async fn read(self, file: RepositoryFile, listed_size: u64, offset: u64) -> io::Result<Bytes> {
        let request = RepositoryRequest::Read { file, view: self.view, offset, length: CHUNK_BYTES as u64 };
        match self.send(request).await {
            Ok(RepositoryReply::Part { size, bytes }) if size == listed_size => Ok(bytes),
            Ok(_) => Err(io::Error::other(format!("{file} has expired during the export"))),
            Err(problem) => Err(io::Error::other(problem.detail)),
        }
    }

    fn tar_entry(self, exported: ExportedFile) -> ByteStream {
        let ExportedFile { file, size, stored_at } = exported;
        let offsets = stream::iter((0..size).step_by(CHUNK_BYTES));
        let parts = offsets.then(move |offset| self.clone().read(file, size, offset));
        let parts = parts.inspect_err(|error| tracing::warn!(%error, "the export of a hosted vault failed"));
        let padding = &TAR_END[..(size.next_multiple_of(TAR_BLOCK_BYTES) - size) as usize];
        stream::iter([tar_header(&file.to_string(), size, stored_at)])
            .chain(parts)
            .chain(constant(padding))
            .boxed()
    }
}

fn tar_header(path: &str, size: u64, stored_at: Timestamp) -> io::Result<Bytes> {
    let mut header = tar::Header::new_ustar();
    header.set_path(path)?;
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o600);
    header.set_size(size);
    header.set_mtime(stored_at.0.div_ceil(1000));
    header.set_cksum();
    Ok(Bytes::copy_from_slice(header.as_bytes()))
}

fn constant(bytes: &'static [u8]) -> ByteStream {
    stream::iter([Ok(Bytes::from_static(bytes))]).boxed()
}
