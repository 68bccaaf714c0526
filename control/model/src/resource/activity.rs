//! Whether an application, a database or a VM may start anything by itself. See
//! [decision 80](../../../../docs/decisions/0080-a-copy-is-quiet.md).
//!
//! A *quiet* service answers its clients, and starts nothing by itself: no mail, cron job, worker, database event or
//! outgoing connection. Copies are quiet until somebody activates them.

use serde::{Deserialize, Serialize};

use crate::{Kind, ResourceKey, Subject};

/// Whether a service is stored as quiet. Read it with `State::activity`, which also knows of test restores and rehearsed cities.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceActivity {
    #[default]
    Normal,
    /// The service is a copy beside its original, and reaches only the databases that it is bound to.
    Quiet,
    /// The service was copied with its whole project, and also reaches the project's shares and quiet services.
    QuietWithProject,
    /// The service was activated in a rehearsed city, where all others are quiet.
    Activated,
}

impl ServiceActivity {
    pub const fn is_quiet(self) -> bool {
        matches!(self, Self::Quiet | Self::QuietWithProject)
    }

    pub fn is_normal(&self) -> bool {
        *self == Self::Normal
    }

    /// Whether an object of this kind can be quiet.
    pub const fn applies_to(subject: Subject) -> bool {
        matches!(
            subject,
            Subject::Vm(_) | Subject::Resource(ResourceKey { kind: Kind::App | Kind::Database, .. })
        )
    }
}

/// The command that activates a service, or else a project.
pub fn activation_command(subject: Subject, name: &str) -> String {
    match subject {
        Subject::Vm(_) => format!("scpctl activate vm {name}"),
        Subject::Resource(ResourceKey { kind: Kind::App, .. }) => format!("scpctl activate app {name}"),
        Subject::Resource(_) => format!("scpctl activate db {name}"),
        _ => format!("scpctl activate project {name}"),
    }
}
