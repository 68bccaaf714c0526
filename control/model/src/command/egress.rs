//! The command that lets a project's guests reach destinations in the servers' networks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{ProjectId, network::egress::Allowance};

/// Adds and revokes a project's egress allowances. The change is merged in `apply`, so that two concurrent
/// changes both take effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeEgress {
    pub project: ProjectId,
    pub allow: BTreeSet<Allowance>,
    pub revoke: BTreeSet<Allowance>,
}
