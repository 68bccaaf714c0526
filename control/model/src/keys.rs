//! Keys for encryption at rest, as the state holds them: wrapped.
//!
//! ```text
//!   shares on the servers ──┐
//!                           ├─▶ city secret ─unwraps─▶ project key ─derives─▶ key of a volume, share or database
//!   recovery code ──────────┘
//! ```
//! Each *dealing* makes a new secret and splits it into shares. A project key is wrapped once, with the secret of that time, and
//! is never rewritten: later dealings carry that secret along.
//! See [decision 52](../../../docs/decisions/0052-the-city-secret-is-dealt-in-shares.md).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Digest, NodeId, ProjectId, PublicKey, ResourceId};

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
    /// Earlier secrets that still wrap some project keys, by generation. Each is wrapped with the current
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
}

impl CityKeys {
    /// Whether encryption at rest is available. It requires a dealing, and therefore a recovery code.
    pub fn is_enabled(&self) -> bool {
        self.dealing.is_some()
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
        let drops_a_secret = self.projects.values().any(|key| !next.former.contains_key(&key.generation));
        drops_a_secret.then_some("it lacks a secret that a project key needs")
    }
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
