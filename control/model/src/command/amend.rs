//! Additions to a command of any kind: labels, annotations, protection, a precondition, and an operation's fence.

use serde::{Deserialize, Serialize};

use super::Command;
use crate::{
    ServiceActivity, Since, Subject,
    backup::saved::Restoration,
    operation::OperationFence,
    released::command::Amended,
    resource::{annotation::AnnotationChange, label::LabelChanges},
};

/// Wraps a command to set labels atomically with it, or to make it conditional on the object's ETag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amend {
    /// The object that the command acts on.
    pub subject: Subject,
    /// The subject's ETag when the requester read it. The command is refused if the ETag has changed.
    pub tag: Option<u64>,
    pub labels: LabelChanges,
    /// The wrapped command, never another `Amend`. `None` if only labels or annotations change.
    #[serde(serialize_with = "Amended::write", deserialize_with = "Amended::read")]
    pub command: Option<Command>,
    /// Changes to the object's annotations. Even an empty change has an effect: it records a new object's
    /// creator, and starts tracking its modification time.
    #[serde(default, with = "Since::<3>")]
    pub annotations: Option<Box<AnnotationChange>>,
    /// Set if the command is a step of an operation, so that it is rejected if the operation's runner has been replaced.
    #[serde(default, with = "Since::<4>")]
    pub fence: Option<OperationFence>,
    /// Whether to also protect the object against deletion, in the same commit.
    #[serde(default, with = "Since::<4>")]
    pub protects: bool,
    /// Set if the command creates the object from a backup.
    #[serde(default, with = "Since::<4>")]
    pub restores: Option<Box<Restoration>>,
    /// A quiet activity is set in the same commit. Any other value leaves the service's activity unchanged.
    #[serde(default, with = "Since::<5>")]
    pub activity: ServiceActivity,
}

/// Activates a [quiet](ServiceActivity) VM, a database, an application with its databases, or all services of a project.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activate {
    pub subject: Subject,
}
