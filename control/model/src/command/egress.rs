//! The command that lets a project's guests reach destinations in the servers' networks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{ProjectId, network::egress::Allowance};

/// Opens and closes destinations in the servers' networks for a project's guests. It carries only the
/// differences, so that two concurrent changes both take effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeEgress {
    pub project: ProjectId,
    pub allow: BTreeSet<Allowance>,
    pub revoke: BTreeSet<Allowance>,
}
