//! `manifest.json`, which lists the contents of a snapshot, and the paths of segments. Both are stored formats.

use std::{collections::BTreeMap, fmt, ops::Range, sync::Arc};

use scp_model::ResourceId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub const SEGMENT_BYTES: u64 = 4 << 20;
/// Number of segments in one GiB, which is what one directory holds.
pub(super) const SEGMENTS_PER_GIB: u64 = (1 << 30) / SEGMENT_BYTES;
/// Maximum number of segments of a volume, because a segment's file name has eight digits for its index.
const SEGMENTS_MAX: u64 = 100_000_000;
pub(super) const MANIFEST: &str = "manifest.json";
pub(super) const VERSION: u32 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub version: u32,
    /// The caller's description of the backup.
    pub about: serde_json::Value,
    /// The size of each file by its path, without the manifest and the segments.
    pub files: BTreeMap<String, u64>,
    pub volumes: BTreeMap<ResourceId, Arc<VolumeMap>>,
}

/// The ranges in which a volume has data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMap {
    pub size_bytes: u64,
    /// The segments with data, in ascending order. All others are zeros. A segment whose digest is unchanged
    /// is not read again.
    pub segments: Vec<Part>,
    /// Digests of regions, which each span many segments. At the next backup, the caller compares them to
    /// find the changed segments.
    pub regions: Vec<Part>,
}

/// The index and digest of a segment of a volume, or of a larger region. It is serialized as `INDEX-DIGEST`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    pub index: u64,
    pub digest: u64,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ManifestError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("it has format version {0}, which needs a newer release")]
    Version(u32),
    #[error("it lists an invalid path or segment")]
    InvalidEntry,
}

impl Manifest {
    pub(super) fn parse(json: &[u8]) -> Result<Self, ManifestError> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }

        let Header { version } = serde_json::from_slice(json)?;
        if version != VERSION {
            return Err(ManifestError::Version(version));
        }

        let manifest: Self = serde_json::from_slice(json)?;
        let is_valid = manifest.files.keys().all(|path| is_valid_path(path))
            && manifest.volumes.values().all(|map| map.is_valid());
        if is_valid { Ok(manifest) } else { Err(ManifestError::InvalidEntry) }
    }

    /// The number of files and segments.
    pub(super) fn entries(&self) -> usize {
        self.files.len() + self.volumes.values().map(|map| map.segments.len()).sum::<usize>()
    }

    /// Whether this is the path of a listed file or segment.
    pub(super) fn lists(&self, path: &str) -> bool {
        self.files.contains_key(path) || self.listed_segment_path(path).is_some_and(|listed| listed == path)
    }

    /// The path of the listed segment that has the volume and index of `volumes/VOLUME/GIB/INDEX-DIGEST`.
    fn listed_segment_path(&self, path: &str) -> Option<String> {
        let volume: ResourceId = path.split('/').nth(1)?.parse().ok()?;
        let index = Part::parse(path.rsplit('/').next()?)?.index;
        let segment = self.volumes.get(&volume)?.segment(index)?;
        Some(segment_path(volume, segment))
    }

    /// The size of all files and segments.
    pub fn data_bytes(&self) -> u64 {
        self.files.values().copied().chain(self.volumes.values().map(|map| map.data_bytes())).sum()
    }
}

impl VolumeMap {
    pub(super) fn is_valid(&self) -> bool {
        let count = self.size_bytes.div_ceil(SEGMENT_BYTES);
        count <= SEGMENTS_MAX
            && self.segments.is_sorted_by(|one, next| one.index < next.index)
            && self.segments.last().is_none_or(|last| last.index < count)
    }

    pub fn segments_in(&self, indexes: Range<u64>) -> &[Part] {
        let rest = &self.segments[self.segments.partition_point(|segment| segment.index < indexes.start)..];
        &rest[..rest.partition_point(|segment| segment.index < indexes.end)]
    }

    pub(super) fn segment(&self, index: u64) -> Option<Part> {
        self.segments.binary_search_by_key(&index, |segment| segment.index).ok().map(|at| self.segments[at])
    }

    /// Size of a segment. The last one of a volume may be short.
    pub(super) fn segment_bytes(&self, index: u64) -> u64 {
        self.size_bytes.saturating_sub(index * SEGMENT_BYTES).min(SEGMENT_BYTES)
    }

    /// The size without the holes.
    pub fn data_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| self.segment_bytes(segment.index)).sum()
    }
}

impl Part {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (index, digest) = name.split_once('-')?;
        Some(Self { index: index.parse().ok()?, digest: u64::from_str_radix(digest, 16).ok()? })
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08}-{:016x}", self.index, self.digest)
    }
}

impl Serialize for Part {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Part {
    fn deserialize<D: Deserializer<'de>>(text: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(text)?)
            .ok_or_else(|| serde::de::Error::custom("expected INDEX-DIGEST"))
    }
}

pub(super) fn gib_name(gib: u64) -> String {
    format!("{gib:05}")
}

pub(super) fn segment_path(volume: ResourceId, segment: Part) -> String {
    format!("volumes/{volume}/{}/{segment}", gib_name(segment.index / SEGMENTS_PER_GIB))
}

/// Whether a path is relative, and stays inside the snapshot.
pub(super) fn is_valid_path(path: &str) -> bool {
    path.split('/').all(|name| !matches!(name, "" | "." | "..") && name.len() <= 255 && !name.contains('\0'))
}
