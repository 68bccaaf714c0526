//! Parses request bodies. Their types have `#[serde(deny_unknown_fields)]`, so nothing is accepted and ignored.

use std::collections::BTreeMap;

use axum::extract::{FromRequest, Request};
use scp_client::problem::shown;
use scp_model::resource::annotation::AnnotationChange;
use scp_server::body::Body;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error},
};
use serde_json::{Map, Value};

use super::{Fault, Result};

/// OpenStack's limit for names, descriptions, tags and metadata.
const CHARACTERS_MAX: usize = 255;

/// A JSON object whose key names its content, as in `{"server": {…}}` or `{"reboot": {…}}`.
pub(super) struct Envelope(pub(super) Map<String, Value>);

impl<S: Send + Sync> FromRequest<S> for Envelope {
    type Rejection = Fault;

    async fn from_request(request: Request, state: &S) -> Result<Self> {
        let Body(object) = Body::from_request(request, state).await?;
        Ok(Self(object))
    }
}

impl Envelope {
    /// Deserialises the value under `key`, which must be the body's only top-level key.
    pub(super) fn open<T: DeserializeOwned>(self, key: &str) -> Result<T> {
        match self.single() {
            Ok((found, value)) if found == key => typed(key, value),
            _ => {
                Err(Fault::bad_request(format!("The body has to be an object with the single key '{key}'.")))
            }
        }
    }

    /// The only key and its value.
    pub(super) fn single(self) -> Result<(String, Value)> {
        let mut entries = self.0.into_iter();
        match (entries.next(), entries.next()) {
            (Some(entry), None) => Ok(entry),
            _ => Err(Fault::bad_request("The body has to be an object with a single key.")),
        }
    }
}

/// Deserialises a part of a body. An error names the field by its path below `key`.
pub(super) fn typed<T: DeserializeOwned>(key: &str, value: Value) -> Result<T> {
    // Refuse an array for a struct, because serde would take its items as the fields in order.
    let accepts = |value: Value| serde_path_to_error::deserialize::<_, T>(value).is_ok();
    if value.is_array() && accepts(Map::new().into()) && !accepts(0.into()) {
        return Err(Fault::bad_request(format!("Invalid input for {key}: expected an object.")));
    }

    serde_path_to_error::deserialize(value).map_err(|error| {
        let path = error.path().to_string();
        let field = if path == "." { key.to_owned() } else { format!("{key}.{path}") };
        let message: String =
            format!("{field}: {}", error.inner()).chars().take(4 * CHARACTERS_MAX).collect();
        Fault::bad_request(format!("Invalid input for {message}."))
    })
}

/// For `Option<Option<T>>` with `#[serde(default)]`: distinguishes `null` from an absent field.
pub(super) fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

/// For `Option<u64>` and the like with `#[serde(default)]`: OpenStack also accepts a number in a string.
pub(super) fn number<'de, T: TryFrom<i64>, D: Deserializer<'de>>(from: D) -> Result<Option<T>, D::Error> {
    let number = match Value::deserialize(from)? {
        Value::Null => return Ok(None),
        Value::String(text) => text.parse().ok(),
        other => other.as_i64(),
    };
    let number = number.and_then(|number| T::try_from(number).ok());
    number.map(Some).ok_or_else(|| D::Error::custom("expected an integer within the field's range"))
}

/// For `Option<bool>` with `#[serde(default)]`: OpenStack also accepts `"True"`, `"0"` and the like.
pub(super) fn boolean<'de, D: Deserializer<'de>>(from: D) -> Result<Option<bool>, D::Error> {
    let truth = match Value::deserialize(from)? {
        Value::Null => return Ok(None),
        Value::String(text) => truth(&text),
        other => truth(&other.to_string()),
    };
    truth.map(Some).ok_or_else(|| D::Error::custom("expected a boolean"))
}

pub(super) fn truth(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Some(true),
        "false" | "0" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Refuses a text of more than 255 characters.
pub(super) fn check_length(field: &str, text: &str) -> Result<()> {
    if text.chars().count() <= CHARACTERS_MAX {
        return Ok(());
    }
    let why = format!("{} has more than {CHARACTERS_MAX} characters", shown(text));
    Err(Fault::bad_request(format!("Invalid input for {field}: {why}.")))
}

/// Validates metadata by the rules of Nova and Cinder.
pub(super) fn check_metadata(metadata: &BTreeMap<String, String>) -> Result<()> {
    if metadata.contains_key("") {
        return Err(Fault::bad_request("Invalid input for metadata: a key cannot be empty."));
    }
    metadata.keys().chain(metadata.values()).try_for_each(|text| check_length("metadata", text))
}

/// Validates annotations by the rules that all services share.
pub(super) fn check_annotations(change: &AnnotationChange) -> Result<()> {
    change.display_name.iter().try_for_each(|text| check_length("name", text))?;
    change.description.iter().try_for_each(|text| check_length("description", text))?;
    change.metadata.keys().try_for_each(|text| check_length("metadata", text))?;
    change.tags.keys().try_for_each(|text| check_length("tags", text))
}
