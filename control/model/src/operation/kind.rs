//! The kinds of [workflows](super::Workflow), and the rules that the state applies to each.
//!
//! A kind is stored as its name, so the order of the rows is free, and a name must never change. Like an unknown variant of any
//! other stored enum, an unknown name cannot be decoded. No server meets one, because a kind starts only from its
//! [level](KindRules::since) on.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::Level;

/// One row of the table of kinds.
#[derive(Debug, Clone, Copy)]
pub struct KindRules {
    /// The name in the log, in snapshots and in the API.
    pub name: &'static str,
    /// The first format level at which every server knows this kind.
    pub since: Level,
    pub settings: SettingsSource,
    pub undo: Undo,
}

/// Where the objects that an operation creates get their settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingsSource {
    Request,
    /// The [settings](crate::backup::saved) in a backup. The objects are held back until the operation is published.
    Backup,
}

/// Which of an operation's objects the state deletes when the operation fails or is cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Undo {
    /// Those that are not protected against deletion.
    Unprotected,
    /// Also the protected ones, because their protection was only copied from an original.
    All,
    /// As `All`, and a repeated operation may use their ids again.
    AllAndFreeIds,
    /// As `All`, and also after a success. The backups of its databases are removed too.
    Always,
}

/// Declares [`OperationKind`] from its table, so that no kind can lack a rule or be missing from `ALL`.
macro_rules! operation_kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal, $since:ident, $settings:ident, $undo:ident;)*) => {
        /// What a workflow does.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum OperationKind { $($(#[$doc])* $kind,)* }

        impl OperationKind {
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            pub const fn rules(self) -> KindRules {
                match self {
                    $(Self::$kind => KindRules {
                        name: $name,
                        since: Level::$since,
                        settings: SettingsSource::$settings,
                        undo: Undo::$undo,
                    },)*
                }
            }
        }
    };
}

// Kind = name, since, settings, undo;
operation_kinds! {
    /// Creates an application's databases and shares, imports their dumps, and creates a release.
    Push = "push", FOURTH, Request, Unprotected;
    /// A push that is [rehearsed](super::Operation::is_rehearsing) on a temporary copy of its application first.
    RehearsedPush = "rehearsed_push", FIFTH, Request, Unprotected;
    /// Fetches a commit of a git repository into an archive.
    Checkout = "checkout", FIFTH, Request, Unprotected;
    /// Returns a persistent application to an earlier release, with its files and databases.
    AppRollback = "app_rollback", FOURTH, Request, Unprotected;

    /// Restores an object or a project from a backup target.
    BackupRestore = "backup_restore", FOURTH, Backup, All;
    /// A test restore (a *proof*).
    BackupProof = "backup_proof", FOURTH, Backup, Always;

    /// Restores all lost objects in place.
    CityRecovery = "city_recovery", FOURTH, Request, Unprotected;
    /// Upgrades all servers' packages. Each server's upgrade is one [stage](super::OperationUpdate::StartStage).
    CityUpgrade = "city_upgrade", FOURTH, Request, Unprotected;
    /// Drains and reboots one server.
    NodeRestart = "node_restart", FOURTH, Request, Unprotected;

    /// Creates a database from another database's backups. The operation has the id of the new database.
    DatabaseRestore = "db_restore", FOURTH, Request, All;
    /// Upgrades a database to a later major version, or reverts the upgrade.
    DatabaseUpgrade = "db_upgrade", FOURTH, Request, Unprotected;
    /// Imports a dump into a database.
    DumpImport = "dump_import", FOURTH, Request, Unprotected;
    /// Dumps a database into an archive.
    DumpExport = "dump_export", FOURTH, Request, Unprotected;

    /// Creates the objects of an exported project.
    ProjectImport = "project_import", FOURTH, Request, AllAndFreeIds;
    /// Dumps one database for a project's export.
    ProjectExport = "project_export", FOURTH, Request, Unprotected;
    /// Keeps the snapshots of a project's export, or a database's copy, while the client downloads them. The copy has the operation's id.
    ExportDownload = "export_download", FOURTH, Request, Always;

    /// Creates a VM from the images of its disks, or as a clone.
    VmImport = "vm_import", FOURTH, Request, Unprotected;

    /// Restores a schedule's backup into a new volume.
    VolumeRestore = "volume_restore", FOURTH, Request, Unprotected;
    /// Restores a lost volume from a vault backup in the format of release 0.3 (a *generation*).
    VaultRestore = "vault_restore", FOURTH, Request, Unprotected;

    /// Creates Nova's servers with their new volumes.
    OpenStackServers = "openstack_servers", FOURTH, Request, Unprotected;
    /// Copies volumes for a snapshot, a backup or a clone of Nova or Cinder.
    OpenStackCopy = "openstack_copy", FOURTH, Request, Unprotected;
}

impl OperationKind {
    pub const fn name(self) -> &'static str {
        self.rules().name
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name)
    }
}

impl fmt::Display for OperationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for OperationKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for OperationKind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        Self::from_name(&name).ok_or_else(|| de::Error::custom(format!("no operation has the kind {name:?}")))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;

    /// All kinds that release 0.4 can have stored. Earlier releases have no operations.
    const OF_RELEASE_4: &str = "app_rollback backup_proof backup_restore city_recovery city_upgrade db_restore \
        db_upgrade dump_export dump_import export_download node_restart openstack_copy openstack_servers \
        project_export project_import push vault_restore vm_import volume_restore";

    #[test]
    fn exactly_the_kinds_of_the_release_may_start_beside_it() {
        let allowed = OperationKind::ALL.iter().filter(|kind| kind.rules().since <= Level::FOURTH);
        let names: BTreeSet<&str> = allowed.map(|kind| kind.name()).collect();
        assert_eq!(names, OF_RELEASE_4.split_whitespace().collect::<BTreeSet<_>>());
    }

    #[test]
    fn a_kind_is_stored_as_its_name() {
        for &kind in OperationKind::ALL {
            assert_eq!(json!(kind), json!(kind.name()));
            assert_eq!(serde_json::from_value::<OperationKind>(json!(kind.name())).ok(), Some(kind));
        }
        assert!(serde_json::from_value::<OperationKind>(json!("Push")).is_err());
    }
}
