//! Additions to a command of any kind: labels, and a precondition.

use serde::{Deserialize, Serialize};

use super::Command;
use crate::{Subject, label::LabelChanges, released::command::Amended};

/// Labels something, changes it on a condition, or makes it with labels. All of it or nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amend {
    /// On what the command works.
    pub subject: Subject,
    /// What it was like when whoever asks read it. Refused when it is not so any more.
    pub tag: Option<u64>,
    pub labels: LabelChanges,
    /// None: nothing but its labels changes. Never another `Amend`.
    #[serde(serialize_with = "Amended::write", deserialize_with = "Amended::read")]
    pub command: Option<Command>,
}
