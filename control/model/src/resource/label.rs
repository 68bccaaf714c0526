//! Labels: name-value pairs by which users group objects, such as `team=water`.

use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{Name, NameError, control_character};

/// Maximum length of a label's value, in bytes, chosen to fit on one line of table output.
pub const LABEL_VALUE_BYTES_MAX: usize = 128;

/// An object's labels.
pub type Labels = BTreeMap<Name, LabelValue>;

/// Sets labels, or takes them away (`None`).
pub type LabelChanges = BTreeMap<Name, Option<LabelValue>>;

/// A label's value: one line of text. Commas are forbidden, because they separate the conditions of a [`Selector`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct LabelValue(String);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    #[error("a label is a name and a value, such as team=water")]
    Shape,
    #[error("{0}")]
    Key(#[from] NameError),
    #[error("the value of a label has 1 to {LABEL_VALUE_BYTES_MAX} bytes, this one has {0}")]
    Length(usize),
    #[error("{0:?} may not stand in the value of a label")]
    Character(char),
    #[error("the value of a label neither begins nor ends with a space")]
    Edge,
}

impl LabelValue {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for LabelValue {
    type Error = LabelError;

    fn try_from(text: String) -> Result<Self, LabelError> {
        if !(1..=LABEL_VALUE_BYTES_MAX).contains(&text.len()) {
            return Err(LabelError::Length(text.len()));
        }
        if let Some(character) = control_character(&text) {
            return Err(LabelError::Character(character));
        }
        if text.contains(',') {
            return Err(LabelError::Character(','));
        }
        if text.trim() != text {
            return Err(LabelError::Edge);
        }
        Ok(Self(text))
    }
}

impl fmt::Display for LabelValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A label selector, such as `team=water,env!=test,owner,!old`. All conditions have to hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selector(Vec<Condition>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Condition {
    key: Name,
    /// The required value; `None` matches any.
    value: Option<LabelValue>,
    /// If false, the label must be absent.
    must_be_present: bool,
}

impl Selector {
    pub fn matches(&self, labels: Option<&Labels>) -> bool {
        self.0.iter().all(|condition| condition.holds_for(labels))
    }
}

impl Condition {
    fn holds_for(&self, labels: Option<&Labels>) -> bool {
        let actual = labels.and_then(|labels| labels.get(&self.key));
        let is_present = match &self.value {
            Some(required) => actual == Some(required),
            None => actual.is_some(),
        };
        is_present == self.must_be_present
    }
}

impl FromStr for Selector {
    type Err = LabelError;

    fn from_str(text: &str) -> Result<Self, LabelError> {
        text.split(',').map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}

impl FromStr for Condition {
    type Err = LabelError;

    fn from_str(text: &str) -> Result<Self, LabelError> {
        let text = text.trim();
        let Some((key, value)) = text.split_once('=') else {
            let key = text.strip_prefix('!').unwrap_or(text);
            return Ok(Self { key: Name::new(key)?, value: None, must_be_present: !text.starts_with('!') });
        };
        let must_be_present = !key.ends_with('!');
        let key = key.strip_suffix('!').unwrap_or(key);

        // Also accept `team==water`, as kubectl does.
        let value = value.strip_prefix('=').unwrap_or(value);
        let value = LabelValue::try_from(value.trim().to_owned())?;
        Ok(Self { key: Name::new(key.trim())?, value: Some(value), must_be_present })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        let value = |text: &str| LabelValue::try_from(text.to_owned()).expect("a value");
        pairs.iter().map(|(key, text)| (Name::new(*key).expect("a key"), value(text))).collect()
    }

    #[test]
    fn what_is_selected_has_all_that_is_asked_for() {
        let web = labels(&[("team", "water"), ("env", "live")]);
        for (selector, expected) in [
            ("team=water", true),
            ("team==water", true),
            ("team=water,env!=test", true),
            (" team = water , env", true),
            ("team=roads", false),
            ("team=water,env=test", false),
            ("team", true),
            ("!team", false),
            ("!old,team!=roads", true),
            ("old!=yes", true),
        ] {
            let selector: Selector = selector.parse().expect("a selector");
            assert_eq!(selector.matches(Some(&web)), expected, "{selector:?}");
        }

        assert!(Selector::default().matches(None));
        assert!(!"team".parse::<Selector>().expect("a selector").matches(None));
    }

    #[test]
    fn what_is_no_selector_or_no_value_is_refused() {
        for text in ["", "=", "team=", "te am=x", "team=water,", "!", "a!b"] {
            assert!(text.parse::<Selector>().is_err(), "{text:?}");
        }
        for text in ["", " x", "a,b", "a\nb", &"x".repeat(LABEL_VALUE_BYTES_MAX + 1)] {
            assert!(LabelValue::try_from(text.to_owned()).is_err(), "{text:?}");
        }
        assert!(LabelValue::try_from("Wasser- und Straßenbau".to_owned()).is_ok());
    }
}
