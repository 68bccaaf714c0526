//! The recovery of all lost objects from backup targets.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{Operation, Time};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RecoveryStart {
    /// Default: the time that the city was rebuilt to, or else the newest backups.
    pub to: Option<Time>,
    /// A backup target. Default: the one that the city was rebuilt from, and the others for what it lacks.
    pub from: Option<String>,
    /// If false, an application's databases return to the instant of its files, and lose their later rows. If true, they get those
    /// rows, which may lack their files, up to the application's next package. Default: the choice at the rebuild, or else false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latest_databases: Option<bool>,
}

/// Both fields are absent if no recovery is about to start or running.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecoveryReadiness {
    /// The recovery starts when this many more servers are ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub servers_awaited: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<Operation>,
}
