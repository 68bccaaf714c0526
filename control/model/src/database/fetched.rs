//! Databases that start from files which an operation has fetched from a backup target.
//!
//! ```text
//!   lost ── DatabaseStep::Restore ─┬─▶ restoring ── its primary serves ─▶ clients are admitted
//!   new ─── CreateResource ────────┘       └─ DatabaseStep::AbandonRestore, or the operation fails ─▶ lost
//! ```

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Database, Durability, Encryption, Engine, Restore, settings::Settings, upgrade::Period};
use crate::{Digest, Name, ResourceId, Resources, Timestamp, keys::WrappedSecret};

/// The start of a member's message about a restore that further attempts would not complete.
pub const RESTORE_REFUSED: &str = "the restore is refused";

/// Backup files on a node, and the moment to restore from them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchedFiles {
    /// The node stores them under this id, which no database has.
    pub id: ResourceId,
    /// Gives the key of the files, and the password of the engine in them.
    pub secret: WrappedSecret,
    /// None: the end of their log.
    pub to: Option<Timestamp>,
}

impl FetchedFiles {
    pub fn source(self) -> Restore {
        let (secret, encryption) = (Digest([0; 32]), Encryption::Wrapped(self.secret));
        Restore { of: self.id, secret, to: self.to, aside: None, encryption, period: Period::default() }
    }
}

/// What a restore needs beside the files, even if the database, its project and its key no longer exist.
///
/// Its JSON is a stored format. It contains secrets, so it belongs only in an encrypted backup and does not implement `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseDescription {
    pub engine: Engine,
    /// The major version that wrote the files.
    pub version: String,
    /// The password of the platform's own user in the files is derived from it.
    pub engine_secret: Digest,
    pub members: u8,
    pub resources: Resources,
    pub durability: Durability,
    pub network: Option<ResourceId>,
    /// With their password verifiers.
    pub users: BTreeMap<Name, String>,
    pub schemas: BTreeSet<Name>,
    pub main_schema: Option<Name>,
    pub extensions: BTreeSet<Name>,
    pub locale: Option<String>,
    pub settings: Settings,
}

impl DatabaseDescription {
    pub fn new(spec: &Database, main_schema: Option<Name>, version: String, engine_secret: Digest) -> Self {
        Self {
            engine: spec.engine,
            version,
            engine_secret,
            members: spec.members,
            resources: spec.resources,
            durability: spec.durability,
            network: spec.network,
            users: spec.users.clone(),
            schemas: spec.schemas.clone(),
            main_schema,
            extensions: spec.extensions.clone(),
            locale: spec.locale.clone(),
            settings: spec.settings.clone(),
        }
    }
}
