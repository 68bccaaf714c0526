//! Messages: sentences that are stored as a code with parameters, and worded only when somebody reads them.
//!
//! Every server must store the same bytes for a command, so a stored sentence could never be improved or translated. The
//! templates in `catalogue.rs` are neither stored nor hashed. Messages can be stored from level 4 on.

mod catalogue;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::catalogue::*;
use crate::{Rejection, rejection::RejectionKind};

/// A message code with parameters. It deliberately lacks `Display`, so that its wording, which may change, is
/// not stored in the replicated state by accident.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub code: String,
    /// Values for the template's placeholders: names, numbers and the output of programs.
    pub parameters: BTreeMap<String, String>,
}

impl Message {
    /// Renders the message in English; without a matching template, as its code and parameters.
    pub fn english(&self) -> String {
        self.filled_template().unwrap_or_else(|| {
            let parameters = self.parameters.iter().map(|(name, value)| format!(", {name}: {value}"));
            std::iter::once(self.code.replace('_', " ")).chain(parameters).collect()
        })
    }

    fn filled_template(&self) -> Option<String> {
        let mut parts = TEMPLATES.iter().find(|template| template.code == self.code)?.text.split('{');
        let mut text = parts.next()?.to_owned();
        for part in parts {
            let (name, rest) = part.split_once('}')?;
            text.push_str(self.parameters.get(name)?);
            text.push_str(rest);
        }

        Some(text)
    }

    pub fn invalid(self, field: &str) -> Rejection {
        Rejection::Coded { kind: RejectionKind::Invalid { field: field.into() }, message: self }
    }

    pub fn stale(self) -> Rejection {
        Rejection::Coded { kind: RejectionKind::StalePlan, message: self }
    }

    pub fn limit_reached(self) -> Rejection {
        Rejection::Coded { kind: RejectionKind::LimitReached, message: self }
    }
}

/// Renders `messages` in English, or returns the plain text `prose` if there are none.
pub fn english_or(messages: &[Message], prose: &str) -> String {
    let sentences: Vec<String> = messages.iter().map(Message::english).collect();
    if sentences.is_empty() { prose.to_owned() } else { sentences.join("; ") }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_template_uses_exactly_the_parameters_of_its_code() {
        for template in TEMPLATES {
            let parts = template.text.split('{').skip(1);
            let used: BTreeSet<&str> =
                parts.map(|it| it.split_once('}').expect("a closing brace").0).collect();
            let declared: BTreeSet<&str> = template.parameters.iter().copied().collect();
            assert_eq!(used, declared, "{}", template.code);
        }
    }

    #[test]
    fn a_parameter_is_not_read_as_a_template() {
        assert_eq!(unknown_version("{version}", 9).english(), "there is no {version} 9");
    }

    #[test]
    fn a_message_of_another_release_is_readable() {
        let with_code = |code: &str| Message { code: code.into(), ..node_is_up("n2") }.english();
        assert_eq!(with_code("node_too_warm"), "node too warm, node: n2");
        assert_eq!(with_code("unknown_version"), "unknown version, node: n2");
    }
}
