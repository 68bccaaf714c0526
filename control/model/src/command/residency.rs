//! Commands for data residency.

use serde::{Deserialize, Serialize};

use crate::{
    Country, NodeId, ProjectId, Subject,
    residency::{DataClass, DataRules, LegalBasis},
};

/// Sets a project's data rules. Refused while any of its data is where they forbid it, unless that data is
/// moved first. The rules then take effect when nothing violates them any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDataRules {
    pub project: ProjectId,
    pub rules: DataRules,
    /// Moves the misplaced data. Until that is done, both the old and the new rules apply.
    pub moves_data: bool,
}

/// Sets the data class of one VM, volume, database or image; `None` uses the project's class. Refused for a
/// class that the project does not have, and while the object is where the class forbids it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDataClass {
    pub subject: Subject,
    pub class: Option<DataClass>,
}

/// Sets a country's legal basis; `None` uses the platform's built-in table. It records a legal fact, so it is
/// never refused: data that may no longer be in that country is moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetLegalBasis {
    pub country: Country,
    pub basis: Option<LegalBasis>,
}

/// Confirms that [outside copies](crate::outside) were erased. Refused for an unknown number, and for a copy
/// that another party has to confirm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmErasure {
    pub copies: Vec<u64>,
    /// The node that has erased its own files; `None` if an administrator vouches for the erasure.
    pub node: Option<NodeId>,
}

/// Names the controller of the city's personal data (GDPR, article 4). Refused unless it is one line of limited length.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetController {
    pub controller: String,
}
