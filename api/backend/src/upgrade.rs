//! The steps and phases of a server's package upgrade. `debian/upgrade` implements and describes them, under these names.

use serde::{Deserialize, Serialize};

/// A step of the package upgrade. Repeating a step is safe, because it does nothing in a phase to which it does not apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    Prepare,
    PrepareOffline,
    Install,
    Status,
    Keep,
    RollBack,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    Preparing,
    Current,
    Prepared,
    Installing,
    Starting,
    Installed,
    Kept,
    RollingBack,
    RolledBack,
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub phase: Phase,
    /// The version that the package `scpd` has after the upgrade.
    pub version: String,
    pub needs_reboot: bool,
    /// A summary of the new packages, or the cause of a failure.
    pub message: String,
}
