//! Databases that start from files which an operation has fetched from a backup target.
//!
//! ```text
//!   lost ── DatabaseStep::Restore ─┬─▶ restoring ── its primary serves ─▶ clients are admitted
//!   new ─── CreateResource ────────┘       └─ DatabaseStep::AbandonRestore, or the operation fails ─▶ lost
//! ```

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Database, Durability, Encryption, Engine, Restore, settings::Settings, upgrade::Period};
use crate::{Digest, Name, ResourceId, Resources, Timestamp, encryption::keys::WrappedSecret};

/// Prefix of a member's message when a restore has failed and retrying would not help.
pub const RESTORE_REFUSED: &str = "the restore is refused";
/// Separates the cause from the remedy in the message about a refused restore.
pub const RESTORE_REMEDY: &str = ". Instead, ";
/// A member's status message while its restore waits for the source database to archive the needed WAL or
/// binlog. The message stays until the restore ends.
pub const RESTORE_AWAITS_LOG: &str = "waiting for the log of that moment to be archived";

/// Database backup files that were downloaded to a node, and the point in time to restore to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchedFiles {
    /// The id under which the node stores the files. It is not the id of any database.
    pub id: ResourceId,
    /// The secret from which the files' encryption key and the restored engine's password are derived.
    pub secret: WrappedSecret,
    /// Time to recover to; `None` for the end of the fetched log.
    pub to: Option<Timestamp>,
}

impl FetchedFiles {
    pub fn source(self) -> Restore {
        let secret = Digest([0; 32]);
        let encryption = Encryption::Wrapped(self.secret);
        let period = Period::default();
        let at_least = Timestamp(0);
        Restore { of: self.id, secret, to: self.to, aside: None, encryption, period, at_least }
    }
}

/// Metadata for restoring backup files, even if the database, its project and its key no longer exist.
///
/// Its JSON is a stored format. It contains secrets, so it belongs only in an encrypted backup and does not implement `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseDescription {
    pub engine: Engine,
    /// The major version that wrote the files.
    pub version: String,
    /// The secret from which the password of the platform's own user in the backed-up database is derived.
    pub engine_secret: Digest,
    pub members: u8,
    pub resources: Resources,
    pub durability: Durability,
    pub network: Option<ResourceId>,
    /// Users with their password verifiers.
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
            locale: spec.effective_locale().cloned(),
            settings: spec.effective_settings(),
        }
    }
}
