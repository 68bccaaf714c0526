//! Commands for data residency.

use serde::{Deserialize, Serialize};

use crate::{
    Country, NodeId, ProjectId, Subject,
    compliance::residency::{DataClass, DataRules, LegalBasis},
};

/// Sets a project's data residency rules. If existing data violates them, the command is refused unless
/// `moves_data` is set. In that case the rules take effect once the data has moved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDataRules {
    pub project: ProjectId,
    pub rules: DataRules,
    /// Whether to move data that violates the new rules. Until it has moved, both the old and the new rules apply.
    pub moves_data: bool,
}

/// Sets the data class of one VM, volume, database, image or application; `None` uses the project's data class.
/// Refused if the project does not have that data class, or if it forbids the object's current location.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDataClass {
    pub subject: Subject,
    pub class: Option<DataClass>,
}

/// Sets the legal basis for storing data in a country; `None` uses the platform's built-in table. The command
/// records a legal fact, so it is never refused. Data that becomes forbidden in the country is moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetLegalBasis {
    pub country: Country,
    pub basis: Option<LegalBasis>,
}

/// Confirms that [copies of data outside the city](crate::compliance::outside) were erased. Refused if a copy's number is
/// unknown, or if another party has to confirm its erasure.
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
