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
//! See [decision 52](../../../docs/decisions/0052-the-city-secret-is-dealt-in-shares.md).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Digest, NodeId, ProjectId, PublicKey, ResourceId, Timestamp};

/// Maximum number of servers that hold a share of the city's secret. More would not improve availability, and
/// each share is on a disk that a thief could use.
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

/// A [`Wrapped`] key of 32 bytes, which can be copied.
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
    /// Generation of the dealing whose secret wraps this key.
    pub generation: u64,
    pub wrapped: Wrapped,
}

/// One split of the city's secret into shares, with the servers that hold them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dealing {
    /// Number of this dealing, starting at 1.
    pub generation: u64,
    /// A hash of the secret. It also distinguishes competing dealings that have the same generation.
    pub check: Digest,
    /// Number of shares needed to reconstruct the secret.
    pub threshold: u8,
    /// The servers that have stored a share, each with a hash of it.
    pub holders: BTreeMap<NodeId, Digest>,
    /// The public key of the recovery code that opens `sealed`.
    pub recovery_key: PublicKey,
    /// The secret, encrypted for `recovery_key`.
    pub sealed: Wrapped,
    /// Earlier secrets that project keys or rotations need, by generation. Each is wrapped with the current
    /// secret.
    pub former: BTreeMap<u64, Wrapped>,
}

/// All keys of a city.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CityKeys {
    /// The recovery key that an administrator has set. It takes effect once the dealing has it.
    pub recovery_key: Option<PublicKey>,
    pub dealing: Option<Dealing>,
    /// Keys of the projects that have, or had, encrypted data.
    pub projects: BTreeMap<ProjectId, ProjectKey>,
    /// The time of each rotation.
    pub rotations: BTreeMap<u64, Timestamp>,
    /// The objects that keep an old key, each with the rotation of that key. An entry never changes, and outlives
    /// its object, whose files may still be read.
    pub pinned: BTreeMap<ResourceId, u64>,
    /// The [folders](folder_id) of deleted schedules. The next rotation pins them, because a later schedule may use them.
    pub left_folders: BTreeSet<ResourceId>,
}

impl CityKeys {
    /// Whether encryption at rest is available. It requires a dealing, and therefore a recovery code.
    pub fn is_enabled(&self) -> bool {
        self.dealing.is_some()
    }

    /// The rotation whose keys new objects get.
    pub fn rotation(&self) -> u64 {
        self.rotations.keys().next_back().copied().unwrap_or(0)
    }

    /// All rotations, from the newest down to 0.
    pub fn all_rotations(&self) -> Vec<u64> {
        self.rotations.keys().rev().copied().chain([0]).collect()
    }

    pub fn rotation_of(&self, object: ResourceId) -> u64 {
        self.pinned.get(&object).copied().unwrap_or_else(|| self.rotation())
    }

    /// Whether an earlier state has the key of a schedule's folder, in the clear or under a replaced recovery code.
    pub fn is_old_folder(&self, repository: Digest) -> bool {
        self.pinned.contains_key(&folder_id(repository))
    }

    /// The generations whose secrets the next dealing must carry.
    pub fn needed_secrets(&self) -> impl Iterator<Item = u64> {
        self.projects.values().map(|key| key.generation).chain(self.rotations.keys().copied())
    }

    /// Why `next` cannot replace the current dealing, if it cannot. In particular, it must retain every
    /// secret that a project key needs.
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

/// The id under which the folder of backup schedules is [pinned](CityKeys::pinned). All its schedules share one key.
pub fn folder_id(repository: Digest) -> ResourceId {
    ResourceId::from_u128(u128::from_be_bytes(*repository.0.first_chunk().expect("a digest has 32 bytes")))
}

/// The number of shares needed to reconstruct the secret: the size of a Raft quorum in a city with this many
/// servers. A city that has a quorum can therefore unlock.
pub fn threshold(servers: usize) -> u8 {
    match servers {
        0..=2 => 1,
        3..=6 => 2,
        7.. => 3,
    }
}

/// How many servers must be up to deal a new secret, so that it can still be reconstructed after one of them
/// is lost.
pub fn servers_to_deal(servers: usize) -> usize {
    servers.min(usize::from(threshold(servers)) + 1)
}
