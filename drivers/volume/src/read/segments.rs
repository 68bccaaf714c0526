//! The segments of a frozen volume with their digests, by which a backup reads only what has changed.

use scp_model::{Digest, ResourceId};
use scp_replica_file::{REGION_BYTES, REGION_SEGMENTS};
use sha2::{Digest as _, Sha256};

/// Size of a segment: 4 MiB. The last segment of a volume may be shorter.
pub const SEGMENT_BYTES: u64 = REGION_BYTES / REGION_SEGMENTS as u64;

/// What determines a volume's contents besides the checksums in its replicas.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lineage {
    pub volume: ResourceId,
    /// The image from which unwritten blocks are read.
    pub base: Option<Digest>,
    pub reverts: u64,
}

impl Lineage {
    /// Hashes a replica's digest together with this lineage and the length of the digest's range. The result
    /// is 0, which denotes a hole, only if `digest` is 0.
    pub(super) fn bind(&self, digest: u64, length: u64) -> u64 {
        if digest == 0 {
            return 0;
        }

        let mut hash = Sha256::new();
        hash.update(self.volume.0.as_bytes());
        hash.update(self.base.unwrap_or_default().0);
        hash.update([self.reverts, length, digest].map(u64::to_be_bytes).concat());
        u64::from_be_bytes(*hash.finalize().first_chunk().expect("SHA-256 has 32 bytes")).max(1)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Segment {
    /// A multiple of [`SEGMENT_BYTES`].
    pub offset: u64,
    pub length: u64,
    /// Segments with the same offset and digest have the same contents. It is not cryptographic, and cannot be computed
    /// from the contents.
    pub digest: u64,
}

/// The segments of a volume at one instant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SegmentMap {
    pub size_bytes: u64,
    /// Regions in ascending order, without empty ones.
    pub regions: Vec<Region>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Region {
    pub index: u64,
    pub digest: u64,
    /// One value per segment; 0 marks a hole.
    pub segments: [u64; REGION_SEGMENTS],
}

impl SegmentMap {
    /// The segments that are not holes, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Segment> + '_ {
        let digests =
            self.regions.iter().flat_map(|region| offsets(region.index).into_iter().zip(region.segments));
        let segments = digests.map(|(offset, digest)| Segment {
            offset,
            length: self.size_bytes.saturating_sub(offset).min(SEGMENT_BYTES),
            digest,
        });
        segments.filter(|segment| segment.digest != 0 && segment.length > 0)
    }

    pub(super) fn region(&self, index: u64) -> Option<Region> {
        self.regions.binary_search_by_key(&index, |region| region.index).ok().map(|at| self.regions[at])
    }
}

/// The offsets of a region's segments. The region's number may come from a damaged manifest.
pub(super) fn offsets(region: u64) -> [u64; REGION_SEGMENTS] {
    std::array::from_fn(|at| region.saturating_mul(REGION_BYTES).saturating_add(at as u64 * SEGMENT_BYTES))
}
