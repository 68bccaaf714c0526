//! The translatable form of a problem, a warning or an event.

use std::collections::BTreeMap;

use scp_model::message::Message;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A sentence as a stable code with parameters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CodedMessage {
    /// The message code, such as `upgrade_in_progress` or `out_of_range`.
    pub code: String,
    /// The values in the sentence, by name.
    pub parameters: BTreeMap<String, String>,
}

impl From<&Message> for CodedMessage {
    fn from(message: &Message) -> Self {
        Self { code: message.code.clone(), parameters: message.parameters.clone() }
    }
}
