//! Collects all validation errors of a request, to report them together.

use std::{fmt::Display, ops::RangeInclusive, str::FromStr};

use any_ascii::any_ascii;
use scp_client::v1::{InvalidField, Problem};
use scp_model::{Name, NodeId, Text, name::NAME_BYTES_MAX};
use uuid::Uuid;

use crate::texts;

#[derive(Default)]
pub struct Invalid(Vec<InvalidField>);

/// Why a field is not valid: any text, or [`Unusable`].
pub trait Cause {
    fn of_field(self, field: String) -> InvalidField;
}

impl<T: Display> Cause for T {
    fn of_field(self, field: String) -> InvalidField {
        InvalidField { field, why: Text::of(&self), ..InvalidField::default() }
    }
}

/// A validation error for a field that names something missing or unusable, with the remedy.
pub struct Unusable {
    pub why: Text,
    remedy: Option<Text>,
}

impl Unusable {
    pub fn missing(kind: &str, asked: &str) -> Self {
        Problem::not_found(kind, asked).into()
    }
}

impl From<Problem> for Unusable {
    fn from(problem: Problem) -> Self {
        match problem.invalid.into_iter().next() {
            Some(field) => Self { why: field.why, remedy: field.remedy },
            None => Self { why: problem.detail, remedy: problem.remedy },
        }
    }
}

impl From<Text> for Unusable {
    fn from(why: Text) -> Self {
        Self { why, remedy: None }
    }
}

impl From<String> for Unusable {
    fn from(why: String) -> Self {
        Text::from(why).into()
    }
}

impl From<&str> for Unusable {
    fn from(why: &str) -> Self {
        Text::from(why).into()
    }
}

impl Cause for Unusable {
    fn of_field(self, field: String) -> InvalidField {
        InvalidField { field, why: self.why, remedy: self.remedy, ..InvalidField::default() }
    }
}

impl Invalid {
    pub fn add(&mut self, field: &str, why: impl Cause) {
        self.0.push(why.of_field(field.to_owned()));
    }

    /// Records `why` as an error of `field` unless `holds` is true.
    pub fn check(&mut self, holds: bool, field: &str, why: impl Cause) {
        if !holds {
            self.add(field, why);
        }
    }

    /// Returns the value, or records its error under `field` and returns `None`.
    pub fn take<T, E: Cause>(&mut self, field: &str, value: Result<T, E>) -> Option<T> {
        value.map_err(|why| self.add(field, why)).ok()
    }

    /// Validates the name of a new object. Refuses a name that looks like an id, because it would be mistaken
    /// for one.
    pub fn name(&mut self, field: &str, text: &str) -> Option<Name> {
        let name = self.take(field, parse_name(text))?;
        let like_id = Uuid::try_parse(text).is_ok() || NodeId::from_str(text).is_ok();
        self.check(!like_id, field, texts::looks_like_id_choose_name());
        Some(name)
    }

    /// Parses the id that the client supplied, or returns `generated` if there is none.
    pub fn id<T: FromStr<Err: Display>>(&mut self, text: Option<&str>, generated: T) -> Option<T> {
        match text {
            None => Some(generated),
            Some(text) => self.take("id", text.parse()),
        }
    }

    /// Validates that a number is within its range; an absent one gets its default.
    pub fn number(
        &mut self,
        field: &str,
        value: Option<u64>,
        default: u64,
        range: RangeInclusive<u64>,
    ) -> u64 {
        let value = value.unwrap_or(default);
        self.within(field, value, range);
        value
    }

    pub fn within(&mut self, field: &str, value: u64, range: RangeInclusive<u64>) {
        if !range.contains(&value) {
            let (min, max) = range.into_inner();
            let invalid = texts::must_be_between(&min, &max).of_field(field.to_owned());
            self.0.push(InvalidField { min: Some(min), max: Some(max), ..invalid });
        }
    }

    pub fn finish(self) -> Result<(), Problem> {
        if self.0.is_empty() { Ok(()) } else { Err(Problem::invalid(self.0)) }
    }
}

/// Parses a name that a user has chosen. The error suggests a similar valid one.
fn parse_name(text: &str) -> Result<Name, Unusable> {
    Name::new(text).map_err(|error| Unusable {
        why: Text::of(&error),
        remedy: similar_name(text).map(|name| texts::name_suggested(&name)),
    })
}

/// The same for a request that has no other field to validate.
pub fn new_name(text: &str) -> Result<Name, Problem> {
    parse_name(text).map_err(|cause| Problem::invalid(vec![cause.of_field("name".into())]))
}

/// The text's words in lower-case ASCII, joined by hyphens.
fn similar_name(text: &str) -> Option<Name> {
    let ascii = any_ascii(text).to_ascii_lowercase();
    let words = ascii.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut joined = words.collect::<Vec<_>>().join("-");
    joined.truncate(NAME_BYTES_MAX);
    Name::new(joined.trim_end_matches('-')).ok()
}

/// Unwraps a collected value, which is always present after `finish`.
pub fn valid<T>(value: Option<T>) -> T {
    value.expect("a value that is missing has its reason among the invalid fields, which were told")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_name_comes_with_a_similar_valid_one() {
        for (typed, suggested) in [
            ("Obras Públicas", Some("obras-publicas")),
            ("Educac\u{327}a\u{303}o / Cultura ", Some("educacao-cultura")),
            ("Δημόσια Έργα", Some("dimosia-erga")),
            ("-web", Some("web")),
            ("?!", None),
            ("", None),
        ] {
            let refusal = new_name(typed).expect_err("it is no name");
            let remedy = refusal.invalid[0].remedy.as_ref().map(ToString::to_string);
            assert_eq!(remedy, suggested.map(|name| format!("Use a name such as {name}")), "{typed}");
        }
    }
}
