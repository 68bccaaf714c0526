//! Additions to a command of any kind: labels, annotations, protection, a precondition, and an operation's fence.

use serde::{Deserialize, Serialize};

use super::Command;
use crate::{
    Since, Subject, annotation::AnnotationChange, label::LabelChanges, operation::OperationFence,
    released::command::Amended, saved::Restoration,
};

/// Labels something, changes it on a condition, or makes it with labels. All of it or nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amend {
    /// On what the command works.
    pub subject: Subject,
    /// What it was like when whoever asks read it. Refused when it is not so any more.
    pub tag: Option<u64>,
    pub labels: LabelChanges,
    /// None: only its labels or annotations change. Never another `Amend`.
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
