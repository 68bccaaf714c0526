//! A city's requests to its vault in a partner city. No request destroys a backup before its retention ends.
//!
//! These types are the format between two cities, which may run different releases: new variants go last.

pub mod repository;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::repository::{RepositoryReply, RepositoryRequest};
use crate::{ResourceId, Timestamp};

/// The placeholder object id under which a vault stores the city's state.
pub const STATE: ResourceId = ResourceId::from_u128(0);
/// Size of the chunks into which data is split, before compression and encryption. Changing one byte of a
/// volume resends this much.
pub const CHUNK_BYTES: usize = 1 << 20;

/// Identifies a piece: one encrypted file of a backup in the partner's vault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// The end of the piece's retention. Pieces with the same end form a *generation*, which the partner removes together.
    pub until: Timestamp,
    /// A volume, a database, or [`STATE`].
    pub object: ResourceId,
    pub name: String,
}

/// One backup in a vault. Its *record* is stored in numbered pieces, and contains either the city's state or
/// the list of an object's chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub until: Timestamp,
    pub object: ResourceId,
    /// The time of the backup, by the clock of the city that made it.
    pub at: Timestamp,
    pub pieces: u32,
}

impl Record {
    pub fn piece(&self, number: u32) -> Piece {
        Piece { until: self.until, object: self.object, name: format!("{}-{number}", self.at.0) }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VaultRequest {
    /// Lists the newest backup of each object. If `to` is set, backups that were stored after that time are ignored.
    List {
        to: Option<Timestamp>,
    },
    /// Refused. Release 0.3 stored its backups with this request, `Put` and `Commit`; they keep their tags.
    Has(Piece),
    Put(Piece, Bytes),
    Get(Piece),
    Commit(Record),
    /// A request for a restic repository's files. Release 0.3 does not support it.
    Repository(RepositoryRequest),
}

impl VaultRequest {
    pub fn adds_data(&self) -> bool {
        match self {
            Self::Put(..) | Self::Commit(_) => true,
            Self::List { .. } | Self::Has(_) | Self::Get(_) => false,
            Self::Repository(request) => request.adds_to().is_some(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VaultReply {
    Listing(Listing),
    /// Never sent. This reply and `Stored` keep their tags.
    Has(bool),
    Stored,
    Piece(Bytes),
    Repository(RepositoryReply),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub used_bytes: u64,
    pub quota_bytes: u64,
    /// Everything whose retention ended before this time has been removed from the disk.
    pub removed_before: Timestamp,
    pub newest: Vec<StoredBackup>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredBackup {
    pub record: Record,
    /// When the backup was stored. The partner's clock is used, so that an intruder in the sending city cannot backdate a backup.
    pub stored_at: Timestamp,
    /// How many backups of the object there are, up to this one.
    pub count: u64,
}
