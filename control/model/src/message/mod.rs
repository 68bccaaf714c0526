//! Messages: a sentence is a code with parameters where it arises, and its English is one line of a [`catalogue!`](crate::catalogue).
//!
//! - A [`Text`] is a message that is already worded, for an error or a response. Each crate has its catalogues in `texts/`.
//! - A [`Message`] is stored, and worded only when somebody reads it. Every server must store the same bytes for a command, so
//!   a stored sentence could never be improved. The templates in `catalogue.rs` are neither stored nor hashed.
//! - [`Codes`] accompany English that is serialised, so that the console can translate it.

mod catalogue;
mod codes;
mod text;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::{catalogue::*, codes::Codes, text::Text};
use crate::{Rejection, rejection::RejectionKind};

/// Defines a function for each entry `code(parameter, …) = "English with {parameter}";`. It returns a [`Text`].
///
/// A code is unique in the workspace, and is the key of its translations in `web/src/i18n/coded`. An argument that is a text,
/// or an error that displays one, keeps its own code.
#[macro_export]
macro_rules! catalogue {
    (stored: $($code:ident($($name:ident),*) = $text:literal;)*) => {
        pub const TEMPLATES: &[MessageTemplate] = &[$(
            MessageTemplate { code: stringify!($code), parameters: &[$(stringify!($name)),*], text: $text }
        ),*];

        $(pub fn $code($($name: impl std::fmt::Display),*) -> Message {
            let parameters = [$((stringify!($name).to_owned(), $name.to_string())),*];
            Message { code: stringify!($code).to_owned(), parameters: parameters.into() }
        })*
    };
    ($($code:ident($($name:ident),*) = $text:literal;)*) => {
        $(pub fn $code($($name: &dyn std::fmt::Display),*) -> $crate::Text {
            $crate::Text::from_template(stringify!($code), $text, &[$((stringify!($name), $name)),*])
        })*
    };
}

/// A message code with parameters. It deliberately lacks `Display`, so that its wording, which may change, is
/// not stored in the replicated state by accident.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub code: String,
    /// Values for the template's placeholders: names, numbers and the output of programs.
    pub parameters: BTreeMap<String, String>,
}

impl Message {
    /// Words the message; without a matching template, as its code and parameters.
    pub fn text(&self) -> Text {
        let template = TEMPLATES.iter().find(|template| template.code == self.code);
        let english = template.and_then(|template| fill(template.text, &self.parameters));
        let english = english.unwrap_or_else(|| self.unworded());

        let mut codes = Codes::default();
        codes.insert(english.clone(), self.clone());
        Text::with_codes(english, codes)
    }

    pub fn english(&self) -> String {
        self.text().into()
    }

    fn unworded(&self) -> String {
        let parameters = self.parameters.iter().map(|(name, value)| format!(", {name}: {value}"));
        std::iter::once(self.code.replace('_', " ")).chain(parameters).collect()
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

/// Replaces each `{name}` in `template`. Returns `None` if a parameter is missing.
fn fill(template: &str, parameters: &BTreeMap<String, String>) -> Option<String> {
    let mut parts = template.split('{');
    let mut text = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}')?;
        text.push_str(parameters.get(name)?);
        text.push_str(rest);
    }

    Some(text)
}

/// Renders `messages` in English, or returns the plain text `prose` if there are none.
pub fn english_or(messages: &[Message], prose: &str) -> String {
    let sentences: Vec<Text> = messages.iter().map(Message::text).collect();
    if sentences.is_empty() { prose.to_owned() } else { Text::clauses(&sentences).into() }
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
