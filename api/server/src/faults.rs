//! Reports all errors in a request body together, in plain language.
//!
//! serde stops at the first error. This module therefore substitutes a value of an accepted type and parses the body again,
//! until no error remains or no substitution helps.

use scp_model::Text;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Deserializer, Value, de::SliceRead, json};

use crate::v1::InvalidField;

/// Maximum number of errors reported in one response. The client sees the rest after it fixes these and retries.
const FAULTS_MAX: usize = 32;

/// Human-readable names of the types that serde expects.
const KINDS: [(&str, &str); 8] = [
    ("a string", "text"),
    ("a boolean", "true or false"),
    ("a sequence", "a list"),
    ("a map", "an object"),
    ("struct", "an object"),
    ("u", "a whole number"),
    ("i", "a whole number"),
    ("f", "a number"),
];

pub(super) type ParseError = serde_path_to_error::Error<serde_json::Error>;

/// Parses JSON as the type of one route's body. Nothing else depends on that type, so each type's deserialiser is compiled once.
pub(super) type Parser<'a> = dyn FnMut(&mut Deserializer<SliceRead<'_>>) -> Result<(), ParseError> + 'a;

/// A [`Parser`] that stores each value that it has parsed.
pub(super) fn parser_into<T: DeserializeOwned>(
    parsed: &mut Option<T>,
) -> impl FnMut(&mut Deserializer<SliceRead<'_>>) -> Result<(), ParseError> {
    move |source| {
        *parsed = Some(serde_path_to_error::deserialize(source)?);
        Ok(())
    }
}

fn parse(body: &Value, parser: &mut Parser<'_>) -> Result<(), ParseError> {
    let text = body.to_string();
    parser(&mut Deserializer::from_slice(text.as_bytes()))
}

/// Parses a body in which integers are written like `1.0`, as some languages write all numbers.
pub(super) fn parses_with_whole_numbers(body: &Value, parser: &mut Parser<'_>) -> bool {
    let mut body = body.clone();
    let has_changed = make_whole(&mut body);
    has_changed && parse(&body, parser).is_ok()
}

/// Converts integral floats to integers, and returns whether any was changed.
fn make_whole(value: &mut Value) -> bool {
    /// Beyond this value, not every integer is exactly representable.
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    match value {
        Value::Number(number) if number.is_f64() => {
            let whole =
                number.as_f64().filter(|number| number.fract() == 0.0 && (0.0..EXACT_MAX).contains(number));
            let Some(whole) = whole else { return false };
            *value = json!(whole as u64);
            true
        }
        Value::Array(items) => make_each_whole(items.iter_mut()),
        Value::Object(fields) => make_each_whole(fields.values_mut()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}

fn make_each_whole<'a>(values: impl Iterator<Item = &'a mut Value>) -> bool {
    let mut has_changed = false;
    for value in values {
        has_changed |= make_whole(value);
    }
    has_changed
}

struct Fault {
    /// Location of the fault, as path components.
    place: Vec<String>,
    message: String,
}

/// Parses the body, and returns the first error.
fn first_fault(body: &Value, parser: &mut Parser<'_>) -> Option<Fault> {
    let error = parse(body, parser).err()?;
    let mut place: Vec<String> = error
        .path()
        .iter()
        .filter_map(|segment| match segment {
            serde_path_to_error::Segment::Seq { index } => Some(index.to_string()),
            serde_path_to_error::Segment::Map { key } => Some(key.clone()),
            serde_path_to_error::Segment::Enum { .. } | serde_path_to_error::Segment::Unknown => None,
        })
        .collect();

    let message = match without_position(error.inner()) {
        // For text, serde_json says no more about an enum that is neither a string nor a map.
        message if message == "expected value" => why_no_enum(body, &place).unwrap_or(message),
        message => message,
    };
    if message.starts_with("missing field")
        && let Some(field) = quoted(&message)
    {
        place.push(field);
    }

    Some(Fault { place, message })
}

/// The error's message without its line and column, which do not refer to the text that the client sent.
fn without_position(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    message.strip_suffix(&position).unwrap_or(&message).to_owned()
}

/// serde's reason why the value at `place` cannot be a variant of any enum.
fn why_no_enum(body: &Value, place: &[String]) -> Option<String> {
    #[derive(Deserialize)]
    enum AnyEnum {}

    let value = place.iter().try_fold(body, |parent, part| match parent {
        Value::Array(items) => items.get(part.parse::<usize>().ok()?),
        other => other.get(part),
    })?;
    AnyEnum::deserialize(value).err().map(|error| error.to_string())
}

/// The text between the first pair of backticks.
fn quoted(message: &str) -> Option<String> {
    message.split('`').nth(1).map(str::to_owned)
}

/// All faults of a body.
pub(super) fn all(mut body: Value, parser: &mut Parser<'_>) -> Vec<InvalidField> {
    make_whole(&mut body);
    let mut faults: Vec<InvalidField> = Vec::new();
    while let Some(fault) = first_fault(&body, parser)
        && faults.len() < FAULTS_MAX
    {
        let field = shown(&fault.place);
        if faults.iter().any(|known| known.field == field) {
            break;
        }
        faults.push(InvalidField { field, why: in_plain_words(&fault.message), ..InvalidField::default() });
        match mended(&body, &fault, parser) {
            Some(better) => body = better,
            None => break,
        }
    }

    faults
}

/// Formats a path, such as `grants[0].role`.
fn shown(place: &[String]) -> String {
    let mut text = String::new();
    for part in place {
        match part.parse::<usize>() {
            Ok(index) => text += &format!("[{index}]"),
            Err(_) if text.is_empty() => text += part,
            Err(_) => text += &format!(".{part}"),
        }
    }

    if text.is_empty() { "body".into() } else { text }
}

/// Returns a copy of the body with the invalid value replaced or removed, so that serde can proceed to the next error.
fn mended(body: &Value, fault: &Fault, parser: &mut Parser<'_>) -> Option<Value> {
    let Fault { place, message } = fault;

    // No substitute helps for an unknown field, which is removed instead.
    let mut stand_ins = Vec::new();
    if !message.starts_with("unknown field") {
        // First try an enum variant that serde's message lists as expected, between its second pair of backticks.
        if let Some(variant) = message.split('`').nth(3) {
            stand_ins.push(Some(json!(variant)));
        }
        stand_ins.extend([json!(""), json!(0), json!(false), json!([]), json!({})].map(Some));
    }
    stand_ins.push(None);

    for stand_in in stand_ins {
        let Some(candidate) = with_stand_in(body, place, stand_in) else { continue };
        if first_fault(&candidate, parser).is_none_or(|next| next.place != *place) {
            return Some(candidate);
        }
    }
    None
}

/// Returns a copy of the body with `stand_in` at `place`, or without that field if `stand_in` is `None`.
fn with_stand_in(body: &Value, place: &[String], stand_in: Option<Value>) -> Option<Value> {
    let (last, parents) = place.split_last()?;
    let mut body = body.clone();
    let mut parent = &mut body;
    for part in parents {
        parent = match parent {
            Value::Array(items) => items.get_mut(part.parse::<usize>().ok()?)?,
            other => other.get_mut(part)?,
        };
    }

    match (parent, stand_in) {
        (Value::Object(fields), Some(value)) => drop(fields.insert(last.clone(), value)),
        (Value::Object(fields), None) => drop(fields.remove(last)),
        (Value::Array(items), Some(value)) => *items.get_mut(last.parse::<usize>().ok()?)? = value,
        (_, _) => return None,
    }
    Some(body)
}

pub(super) fn in_plain_words(message: &str) -> Text {
    if message.starts_with("missing field") {
        return scp_model::texts::needed_term();
    }

    if let Some((_, known)) =
        message.split_once(", expected one of ").or_else(|| message.split_once(", expected `"))
    {
        let known = known.replace('`', "");
        let is_field = message.starts_with("unknown field");
        return if is_field {
            format!("is not known here; there are: {known}").into()
        } else {
            format!("is one of: {known}").into()
        };
    }

    let Some((is, expected)) = message.split_once(", expected ") else { return message.into() };
    let needed =
        KINDS.iter().find(|(kind, _)| expected.starts_with(kind)).map_or(expected, |(_, words)| words);
    let is = is.trim_start_matches("invalid type: ").trim_start_matches("invalid value: ").replace('`', "");
    let is = is.replacen("integer ", "", 1).replacen("floating point ", "", 1).replacen("string ", "", 1);
    format!("is {is}, and has to be {needed}").into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::v1::{FlavorCreate, UserCreate, VmCreate};

    fn told<T: DeserializeOwned>(body: Value) -> Vec<String> {
        all(body, &mut parser_into::<T>(&mut None))
            .into_iter()
            .map(|fault| format!("{} {}", fault.field, fault.why))
            .collect()
    }

    #[test]
    fn all_that_is_wrong_is_told_at_once_and_in_plain_words() {
        let resources = json!({ "vcpus": "two", "memory_mib": 1.5, "disk": 3 });
        assert_eq!(
            told::<FlavorCreate>(json!({ "resources": resources })),
            [
                "resources.disk is not known here; there are: vcpus, memory_mib, disk_mib",
                "resources.memory_mib is 1.5, and has to be a whole number",
                "resources.vcpus is \"two\", and has to be a whole number",
                "resources.disk_mib is needed",
                "name is needed"
            ]
        );

        let grants = json!([{ "project": "default", "role": "owner" }]);
        assert_eq!(
            told::<UserCreate>(json!({ "name": 7, "password": "x", "grants": grants })),
            ["grants[0].role is one of: reader, member, manager", "name is 7, and has to be text"]
        );
    }

    #[test]
    fn a_whole_number_may_have_a_point() {
        let body =
            json!({ "name": "a", "resources": { "vcpus": 1.0, "memory_mib": 512.0, "disk_mib": 1024 } });
        let mut parsed: Option<FlavorCreate> = None;
        assert!(parses_with_whole_numbers(&body, &mut parser_into(&mut parsed)));
        let flavor = parsed.take().expect("it is valid");
        assert_eq!((flavor.resources.vcpus, flavor.resources.memory_mib), (1, 512));

        let body = json!({ "name": "a", "resources": { "vcpus": 1.5 } });
        assert!(!parses_with_whole_numbers(&body, &mut parser_into(&mut parsed)));
    }

    #[test]
    fn a_number_for_an_enum_is_named() {
        let grants = json!([{ "project": "default", "role": 7 }]);
        assert_eq!(
            told::<UserCreate>(json!({ "name": "a", "password": "x", "grants": grants })),
            ["grants[0].role is 7, and has to be string or map"]
        );
    }

    proptest! {
        #[test]
        fn it_ends_whatever_comes(names in prop::collection::vec("[a-z_]{1,9}", 0..9), number: i64) {
            let fields = names.into_iter().map(|name| (name, json!([number, { "a": null }])));
            prop_assert!(told::<VmCreate>(Value::Object(fields.collect())).len() <= FAULTS_MAX);
        }
    }
}
