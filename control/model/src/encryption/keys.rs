//! Keys for encryption at rest, as the state holds them: wrapped.
//!
//! ```text
//!   shares on the servers ──┐
//!                           ├─▶ city secret ─unwraps─▶ project key ─derives─▶ key of a volume, share or database
//!   recovery code ──────────┘
//! ```
//! Each *dealing* makes a new secret and splits it into shares. A project key is wrapped once, with the secret of that time, and
//! is never rewritten: later dealings carry that secret along.
//!
//! A dealing for a new recovery code is a *rotation*, and is named by its generation; 0 names the time before the first one. Keys
//! that are derived after it also depend on its secret, which no earlier code opens.
//! See [decision 52](../../../../docs/decisions/0052-the-city-secret-is-dealt-in-shares.md).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Digest, NodeId, ProjectId, PublicKey, ResourceId, Timestamp};

/// Maximum number of servers that hold a share of the city's secret. More would not improve availability, and
/// would give a thief more disks to take shares from.
pub const HOLDERS_MAX: usize = 15;

/// Names the key of a volume, a database or a backup schedule. It contains no secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyName {
    pub project: ProjectId,
    pub resource: ResourceId,
}

/// A key, encrypted and authenticated with another one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wrapped(pub Vec<u8>);

/// A [`Wrapped`] 32-byte key, stored in fixed-size arrays so that the type is `Copy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedSecret([[u8; 30]; 2]);

impl WrappedSecret {
    /// Returns `None` if `wrapped` has the wrong length.
    pub fn new(wrapped: &Wrapped) -> Option<Self> {
        let (first, second) = wrapped.0.split_first_chunk()?;
        Some(Self([*first, second.try_into().ok()?]))
    }

    pub fn wrapped(&self) -> Wrapped {
        Wrapped(self.0.concat())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectKey {
    /// Generation of the city secret that wraps this key.
    pub generation: u64,
    pub wrapped: Wrapped,
}

/// One split of the city's secret into shares, with the servers that hold them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dealing {
    /// The generation of the city's secret. It starts at 1, and increases with each new secret.
    pub generation: u64,
    /// A hash of the secret. It also distinguishes secrets that were proposed concurrently for the same generation.
    pub check: Digest,
    /// Number of shares needed to reconstruct the secret.
    pub threshold: u8,
    /// The servers that store a share of the secret, each with the hash of its share.
    pub holders: BTreeMap<NodeId, Digest>,
    /// The public key of the recovery code that opens `sealed`.
    pub recovery_key: PublicKey,
    /// The secret, encrypted for `recovery_key`.
    pub sealed: Wrapped,
    /// Earlier city secrets, by generation, that are still needed to unwrap project keys or derive older
    /// keys. Each is wrapped with the current secret.
    pub former: BTreeMap<u64, Wrapped>,
}

/// All keys of a city.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CityKeys {
    /// The public key of the recovery code that an administrator has set. It takes effect once a new city
    /// secret has been encrypted for it.
    pub recovery_key: Option<PublicKey>,
    pub dealing: Option<Dealing>,
    /// Keys of the projects that have, or had, encrypted data.
    pub projects: BTreeMap<ProjectId, ProjectKey>,
    /// When each key rotation (replacement of the recovery code) took place, by the generation of its secret.
    /// The times never change, because backup targets have them in the names of directories.
    pub rotations: BTreeMap<u64, Timestamp>,
    /// The objects that still use a key from before a key rotation, each with the number of the rotation that its key
    /// belongs to. Entries never change, and remain after an object's deletion because its files may still be read.
    pub pinned: BTreeMap<ResourceId, u64>,
    /// The [backup folders](folder_id) of deleted schedules. The next key rotation adds them to `pinned`,
    /// because a later schedule may reuse such a folder with its old key.
    pub left_folders: BTreeSet<ResourceId>,
}

impl CityKeys {
    /// Whether encryption at rest is available. That requires a city secret, which is created only after a recovery code is set.
    pub fn is_enabled(&self) -> bool {
        self.dealing.is_some()
    }

    /// The number of the latest key rotation, from which new objects derive their keys.
    pub fn rotation(&self) -> u64 {
        self.rotations.keys().next_back().copied().unwrap_or(0)
    }

    /// The numbers of all key rotations, newest first. The last is 0, for the time before the first rotation.
    pub fn all_rotations(&self) -> Vec<u64> {
        self.rotations.keys().rev().copied().chain([0]).collect()
    }

    pub fn rotation_of(&self, object: ResourceId) -> u64 {
        self.pinned.get(&object).copied().unwrap_or_else(|| self.rotation())
    }

    /// Whether the key of a backup schedule's folder can be read from an old copy of the city's state, either
    /// unencrypted or with a previous recovery code.
    pub fn is_old_folder(&self, repository: Digest) -> bool {
        self.pinned.contains_key(&folder_id(repository))
    }

    /// The generations of the city's secret that are still needed, and must be retained when a new secret
    /// replaces the current one.
    pub fn needed_secrets(&self) -> impl Iterator<Item = u64> {
        self.projects.values().map(|key| key.generation).chain(self.rotations.keys().copied())
    }

    /// Returns why the new city secret `next` cannot replace the current one, if it cannot. In particular,
    /// `next` must retain every earlier secret that wraps a project key.
    pub fn obstacle_to(&self, next: &Dealing) -> Option<&'static str> {
        if next.generation != self.dealing.as_ref().map_or(1, |dealing| dealing.generation + 1) {
            return Some("the secret was dealt meanwhile");
        }
        if Some(next.recovery_key) != self.recovery_key {
            return Some("the city has another recovery code");
        }

        let drops_a_secret = self.needed_secrets().any(|generation| !next.former.contains_key(&generation));
        drops_a_secret.then_some("it lacks a secret that a project key needs")
    }
}

/// The id under which a backup folder is [pinned](CityKeys::pinned) to an old key. It is derived from the
/// restic repository, because all schedules that use the folder share one key.
pub fn folder_id(repository: Digest) -> ResourceId {
    ResourceId::from_u128(u128::from_be_bytes(*repository.0.first_chunk().expect("a digest has 32 bytes")))
}

/// The number of shares needed to reconstruct the city's secret. It equals the Raft quorum for this many
/// servers, so a city that has a quorum can unlock its encrypted data.
pub fn threshold(servers: usize) -> u8 {
    match servers {
        0..=2 => 1,
        3..=6 => 2,
        7.. => 3,
    }
}

/// How many servers must be up to receive shares of a new secret, so that it can still be reconstructed after
/// one of them is lost.
pub fn servers_to_deal(servers: usize) -> usize {
    servers.min(usize::from(threshold(servers)) + 1)
}
