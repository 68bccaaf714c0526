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

/// The most servers that hold a share. More add nothing to availability, and each is a disk that a thief could use.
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
    /// None: it has another length.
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
    /// Of the dealing whose secret wraps it.
    pub generation: u64,
    pub wrapped: Wrapped,
}

/// One city secret, and where its shares are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dealing {
    /// Counts from 1.
    pub generation: u64,
    /// A hash of the secret. It also identifies the dealing among competing ones of its generation.
    pub check: Digest,
    /// So many shares give the secret.
    pub threshold: u8,
    /// The servers that have stored a share, each with a hash of it.
    pub holders: BTreeMap<NodeId, Digest>,
    /// The public key of the recovery code that opens `sealed`.
    pub recovery_key: PublicKey,
    /// The secret.
    pub sealed: Wrapped,
    /// Earlier secrets that project keys need, by generation, wrapped with this one.
    pub former: BTreeMap<u64, Wrapped>,
}

/// All keys of a city.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CityKeys {
    /// What an administrator has set. It is in force once the dealing has it.
    pub recovery_key: Option<PublicKey>,
    pub dealing: Option<Dealing>,
    /// Of projects that have, or had, something encrypted.
    pub projects: BTreeMap<ProjectId, ProjectKey>,
}

impl CityKeys {
    /// Whether anything can be encrypted. There is no dealing without a recovery code.
    pub fn is_enabled(&self) -> bool {
        self.dealing.is_some()
    }

    /// Why a dealing cannot follow the current one. No secret that a project key needs is ever dropped.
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

/// How many shares give the secret in a city of so many servers: as many as are a Raft quorum there. A city that can agree can
/// therefore unlock.
pub fn threshold(servers: usize) -> u8 {
    match servers {
        0..=2 => 1,
        3..=6 => 2,
        7.. => 3,
    }
}

/// How many servers have to be up for a dealing: its shares must survive the loss of one.
pub fn servers_to_deal(servers: usize) -> usize {
    servers.min(usize::from(threshold(servers)) + 1)
}
