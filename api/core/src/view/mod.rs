//! The views that routes, operations and probes share: pure functions from the state to the API's types.

pub mod app;
pub mod approvals;
pub mod database;
pub mod verdict;

use std::collections::BTreeMap;

use scp_client::v1;
use scp_model::{Name, NodeId, ProjectId, Subject, Text};
use scp_state::State;

use crate::texts;

/// Whether tenants' names may appear in the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Names {
    Told,
    Withheld,
}

impl Names {
    /// Returns the object's name, or its id if the caller may not see names.
    pub fn of(self, name: &Name, id: impl std::fmt::Display) -> String {
        match self {
            Self::Told => name.to_string(),
            Self::Withheld => id.to_string(),
        }
    }

    /// Returns a message about a tenant's object, or withholds it if the caller may not see names, because it
    /// may name the tenant's other objects.
    pub fn words(self, words: impl Into<Text>) -> Text {
        match self {
            Self::Told => words.into(),
            Self::Withheld => texts::for_reason_owner_administrators_see(),
        }
    }
}

/// A reference to a node, with its current name, or with its id if the node was removed.
pub fn node_reference(state: &State, id: NodeId) -> v1::Reference {
    let name = state.nodes.get(&id).map_or_else(|| id.to_string(), |node| node.profile.name.to_string());
    v1::Reference { id: id.to_string(), name }
}

pub fn project_reference(state: &State, id: ProjectId) -> v1::Reference {
    let name =
        state.tenancy.projects.get(&id).map_or_else(|| id.to_string(), |project| project.name.to_string());
    v1::Reference { id: id.to_string(), name }
}

pub fn labels_of(state: &State, subject: Subject) -> BTreeMap<String, String> {
    let labels = state.tenancy.labels.get(&subject).into_iter().flat_map(|labels| labels.iter());
    labels.map(|(key, value)| (key.to_string(), value.to_string())).collect()
}
