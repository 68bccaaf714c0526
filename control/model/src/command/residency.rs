//! Commands for data residency.

use serde::{Deserialize, Serialize};

use crate::{
    Country, NodeId, ProjectId, Subject,
    residency::{DataClass, DataRules, LegalBasis},
};

/// Refused while data of the project is where the new rules forbid it, unless that is moved first: then they come into
/// force when nothing breaks them any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDataRules {
    pub project: ProjectId,
    pub rules: DataRules,
    /// Move what is elsewhere. Until that is done both the old and the new rules hold.
    pub moves_data: bool,
}

/// How sensitive one VM, volume, database or image is; none: as its project says. Refused for a class that the project does
/// not have, and while it is where the class forbids it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDataClass {
    pub subject: Subject,
    pub class: Option<DataClass>,
}

/// Which law holds in a country; none: as in the platform's own table. A fact, so it is never refused: data that must not be
/// there any more is moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetLegalBasis {
    pub country: Country,
    pub basis: Option<LegalBasis>,
}

/// Ends [outside copies](crate::outside). Refused for an unknown number, and for a copy that somebody else has to confirm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmErasure {
    pub copies: Vec<u64>,
    /// The node that has erased its own files; none: an administrator vouches for the erasure.
    pub node: Option<NodeId>,
}

/// Names the controller of the city's personal data (GDPR, article 4). Refused unless it is one line of limited length.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetController {
    pub controller: String,
}
