//! Additions to a command of any kind: labels, annotations, protection, a precondition, and an operation's fence.

use serde::{Deserialize, Serialize};

use super::Command;
use crate::{
    Since, Subject, annotation::AnnotationChange, label::LabelChanges, operation::OperationFence,
    released::command::Amended, saved::Restoration,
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
    /// Even an empty change records the creator of a new object, and the time of its changes.
    #[serde(default, with = "Since::<3>")]
    pub annotations: Option<Box<AnnotationChange>>,
    /// The command is a step of this operation.
    #[serde(default, with = "Since::<4>")]
    pub fence: Option<OperationFence>,
    /// The subject is protected against deletion in the same commit.
    #[serde(default, with = "Since::<4>")]
    pub protects: bool,
    /// The command creates its subject from a backup.
    #[serde(default, with = "Since::<4>")]
    pub restores: Option<Box<Restoration>>,
}
