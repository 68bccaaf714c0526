//! The files of a backup, with their sources. A volume is one node; the names of its segments are computed from its map.

use std::{collections::BTreeMap, io, iter, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    StreamExt, TryStreamExt, future,
    stream::{self, BoxStream},
};
use scp_model::ResourceId;
use sha2::{Digest, Sha256};

use super::{
    Error, Manifest, Part, Result, SEGMENT_BYTES, VolumeMap,
    manifest::{MANIFEST, SEGMENTS_PER_GIB, VERSION, gib_name, is_valid_path, segment_path},
};

pub type ByteStream = BoxStream<'static, io::Result<Bytes>>;
type Open = Box<dyn Fn() -> ByteStream + Send + Sync>;

/// A volume whose contents do not change during the backup. The implementation must charge its reads to the
/// server's budget for background I/O.
#[async_trait]
pub trait VolumeSource: Send + Sync {
    /// Returns exactly `length` bytes. Each call reads one segment, and several calls run concurrently.
    async fn read(&self, offset: u64, length: u64) -> io::Result<Bytes>;
}

/// The contents of one snapshot. Paths are relative, such as `images/DIGEST`.
pub struct Tree {
    /// The tree's nodes, starting with the root.
    nodes: Vec<Node>,
    manifest: Manifest,
}

enum Node {
    Directory(BTreeMap<String, usize>),
    File { path: String, stat: Stat, open: Open },
    Volume { id: ResourceId, map: Arc<VolumeMap>, source: Arc<dyn VolumeSource> },
}

/// File metadata. restic reads a file again only if this differs from the parent snapshot.
#[derive(Clone, Copy, Default)]
pub(super) struct Stat {
    pub(super) size: u64,
    /// Modification time since 1970.
    pub(super) modified: Duration,
}

/// Identifies a file or directory by the index of its tree node. An entry within a volume also has the number
/// of its segment or subdirectory.
#[derive(Clone, Copy)]
pub(super) enum Entry {
    Node(usize),
    Gib(usize, u64),
    Segment(usize, u64),
}

/// The source of an open file. Nothing is read before the stream is polled.
pub(super) struct Contents {
    pub(super) path: String,
    pub(super) size: u64,
    pub(super) stream: ByteStream,
}

impl Tree {
    pub fn new(about: serde_json::Value) -> Self {
        let manifest = Manifest { version: VERSION, about, files: BTreeMap::new(), volumes: BTreeMap::new() };
        Self { nodes: vec![Node::Directory(BTreeMap::new())], manifest }
    }

    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Adds a file whose contents may differ between backups.
    pub fn add_bytes(&mut self, path: &str, contents: impl Into<Bytes>) -> Result<()> {
        let contents: Bytes = contents.into();
        let size = contents.len() as u64;
        self.insert(path, memory_file(path, contents))?;
        self.manifest.files.insert(path.to_owned(), size);
        Ok(())
    }

    /// Adds an **immutable** file: it is not read if the parent snapshot has the same path and size. `open` may be called more
    /// than once. The backup fails unless the stream ends without an error after exactly `size` bytes.
    pub fn add_stream<F>(
        &mut self,
        path: &str,
        size: u64,
        open: impl Fn() -> F + Send + Sync + 'static,
    ) -> Result<()>
    where
        F: Future<Output = io::Result<ByteStream>> + Send + 'static,
    {
        let open: Open = Box::new(move || stream::once(open()).try_flatten().and_then(paced).boxed());
        let stat = Stat { size, ..Stat::default() };
        self.insert(path, Node::File { path: path.to_owned(), stat, open })?;
        self.manifest.files.insert(path.to_owned(), size);
        Ok(())
    }

    /// Adds `volumes/ID`.
    pub fn add_volume(
        &mut self,
        id: ResourceId,
        map: VolumeMap,
        source: Arc<dyn VolumeSource>,
    ) -> Result<()> {
        if !map.is_valid() {
            return Err(Error::Invalid(format!(
                "the segments of volume {id} are unordered or beyond its end"
            )));
        }

        let map = Arc::new(map);
        self.insert(&format!("volumes/{id}"), Node::Volume { id, map: map.clone(), source })?;
        self.manifest.volumes.insert(id, map);
        Ok(())
    }

    pub(super) fn with_manifest_file(mut self) -> Result<Self> {
        let json = serde_json::to_vec(&self.manifest).expect("the keys of a manifest are strings");
        self.insert(MANIFEST, memory_file(MANIFEST, json.into()))?;
        Ok(self)
    }

    fn insert(&mut self, path: &str, node: Node) -> Result<()> {
        let invalid = || Error::Invalid(format!("the path {path:?} is invalid, or is in the backup twice"));
        if !is_valid_path(path) {
            return Err(invalid());
        }

        // Walk down the path, and add a directory for each name that is missing.
        let mut at = 0;
        let existing = self.nodes.len();
        for name in path.split('/') {
            let next = self.nodes.len();
            let Node::Directory(children) = &mut self.nodes[at] else { return Err(invalid()) };
            at = *children.entry(name.to_owned()).or_insert(next);
            if at == next {
                self.nodes.push(Node::Directory(BTreeMap::new()));
            }
        }

        // The last node must be a new one, which is then replaced.
        if at < existing {
            return Err(invalid());
        }

        self.nodes[at] = node;
        Ok(())
    }

    fn node(&self, entry: Entry) -> &Node {
        let (Entry::Node(at) | Entry::Gib(at, _) | Entry::Segment(at, _)) = entry;
        &self.nodes[at]
    }

    /// Returns a file's metadata, or `None` for a directory.
    pub(super) fn stat(&self, entry: Entry) -> Option<Stat> {
        match (self.node(entry), entry) {
            (Node::File { stat, .. }, _) => Some(*stat),
            (Node::Volume { map, .. }, Entry::Segment(_, index)) => {
                Some(Stat { size: map.segment_bytes(index), ..Stat::default() })
            }
            (Node::Directory(_) | Node::Volume { .. }, _) => None,
        }
    }

    pub(super) fn lookup(&self, directory: Entry, name: &str) -> Option<Entry> {
        match (self.node(directory), directory) {
            (Node::Directory(children), _) => children.get(name).copied().map(Entry::Node),
            (Node::Volume { .. }, Entry::Node(at)) => Some(Entry::Gib(at, name.parse().ok()?)),
            (Node::Volume { map, .. }, Entry::Gib(at, _)) => {
                let segment = map.segment(Part::parse(name)?.index)?;
                Some(Entry::Segment(at, segment.index))
            }
            (Node::File { .. }, _) | (_, Entry::Segment(..)) => None,
        }
    }

    /// The entries of a directory, without the first `skipped`.
    pub(super) fn list(
        &self,
        directory: Entry,
        skipped: usize,
    ) -> Box<dyn Iterator<Item = (String, Entry)> + '_> {
        match (self.node(directory), directory) {
            (Node::Directory(children), _) => {
                Box::new(children.iter().skip(skipped).map(|(name, at)| (name.clone(), Entry::Node(*at))))
            }
            (Node::Volume { map, .. }, Entry::Node(at)) => {
                let gibs = gibs_with_data(map);
                Box::new(gibs.skip(skipped).map(move |gib| (gib_name(gib), Entry::Gib(at, gib))))
            }
            (Node::Volume { map, .. }, Entry::Gib(at, gib)) => {
                let segments = map.segments_in(gib * SEGMENTS_PER_GIB..(gib + 1) * SEGMENTS_PER_GIB);
                let segments = segments.iter().skip(skipped);
                Box::new(
                    segments.map(move |segment| (segment.to_string(), Entry::Segment(at, segment.index))),
                )
            }
            (Node::File { .. }, _) | (_, Entry::Segment(..)) => Box::new(iter::empty()),
        }
    }

    /// Returns a file's contents, or `None` for a directory.
    pub(super) fn contents(&self, entry: Entry) -> Option<Contents> {
        match (self.node(entry), entry) {
            (Node::File { path, stat, open }, _) => {
                Some(Contents { path: path.clone(), size: stat.size, stream: open() })
            }
            (Node::Volume { id, map, source }, Entry::Segment(_, index)) => {
                let source = source.clone();
                let size = map.segment_bytes(index);
                let stream = stream::once(async move { source.read(index * SEGMENT_BYTES, size).await });
                Some(Contents { path: segment_path(*id, map.segment(index)?), size, stream: stream.boxed() })
            }
            (Node::Directory(_) | Node::Volume { .. }, _) => None,
        }
    }
}

/// The numbers of a volume's subdirectories, in ascending order. A GiB without a segment has none.
fn gibs_with_data(map: &VolumeMap) -> impl Iterator<Item = u64> {
    let first_from = move |gib: u64| {
        let segment = map.segments_in(gib * SEGMENTS_PER_GIB..u64::MAX).first()?;
        Some(segment.index / SEGMENTS_PER_GIB)
    };
    iter::successors(first_from(0), move |gib| first_from(gib + 1))
}

async fn paced(piece: Bytes) -> io::Result<Bytes> {
    scp_host::background::spend(piece.len() as u64).await;
    Ok(piece)
}

/// Creates a file whose modification time is 60 bits of its hash, so that restic detects a change even if the
/// size stays the same.
fn memory_file(path: &str, contents: Bytes) -> Node {
    let hash: [u8; 32] = Sha256::digest(&contents).into();
    let nanos = u64::from_be_bytes(*hash.first_chunk().expect("SHA-256 has 32 bytes")) >> 4;
    let stat = Stat { size: contents.len() as u64, modified: Duration::from_nanos(nanos) };

    let open: Open = Box::new(move || stream::once(future::ready(io::Result::Ok(contents.clone()))).boxed());
    Node::File { path: path.to_owned(), stat, open }
}
