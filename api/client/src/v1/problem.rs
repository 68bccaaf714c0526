//! Error responses: RFC 9457 problem details.

use scp_model::{Text, texts};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::CodedMessage;

/// Media type of every error.
pub const PROBLEM_JSON: &str = "application/problem+json";

/// An error response: what happened, why, and the next step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// `/errors/` and the code: identifies the kind of problem.
    #[serde(rename = "type")]
    pub type_uri: String,
    /// The kind of problem, in words that do not change.
    #[schema(value_type = String)]
    pub title: Text,
    pub status: u16,
    /// This occurrence of the problem, with its numbers and names.
    #[schema(value_type = String)]
    pub detail: Text,
    /// Machine-readable kind, `snake_case`.
    pub code: String,
    /// The cause, if `detail` does not give it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub reason: Option<Text>,
    /// What to do next, as a sentence or a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub remedy: Option<Text>,
    /// Identifies this request in the logs.
    #[serde(default)]
    pub request_id: String,
    /// All invalid fields of the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub invalid: Vec<InvalidField>,
    /// The cause in translatable form, where it has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub messages: Vec<CodedMessage>,
    /// Seconds to wait before retrying; sent as a header.
    #[serde(skip)]
    pub retry_after_s: Option<u64>,
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let fields = self.invalid.iter().map(|field| texts::explanation(&field.field, &field.why));
        let clauses: Vec<Text> = std::iter::once(self.detail.clone()).chain(fields).collect();
        write!(f, "{}", Text::clauses(&clauses))
    }
}

/// One field that is not valid.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InvalidField {
    /// Path in the body, or name of the parameter.
    pub field: String,
    #[schema(value_type = String)]
    pub why: Text,
    /// The least and the greatest valid value, where the field is a number outside them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u64>,
    /// What to do about this field, as a sentence or a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub remedy: Option<Text>,
}
