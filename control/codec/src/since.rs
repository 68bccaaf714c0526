//! Fields that were added to a type after its release.
//!
//! ```text
//! payload:  | the value without its added fields | trailer, only if an added field is not at its default |
//! trailer:  a list of (level, ordinal, payload of the field)
//! ```
//! The ordinal counts the added fields of that level in the order in which the value is encoded, so the fields of a later
//! level do not renumber those of an earlier one.
//!
//! # Guarantees
//! - A value whose added fields are all at their defaults has exactly the bytes that it had before they were added. This
//!   holds for log entries, snapshots, messages and hashes alike.
//! - A reader that does not know a field of the trailer fails with [`CodecError::Trailing`]. It never drops the value.
//!
//! # Caveats
//! - serde passes no context to a field, so the payload that is being encoded or decoded is in a thread-local variable for the
//!   duration of that synchronous call.
//! - A payload with a trailer is decoded twice: the first pass finds where the trailer starts.

use std::{cell::RefCell, collections::VecDeque};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned};

use crate::CodecError;

/// Marks a field that is stored from format level `LEVEL` on: `#[serde(default, with = "Since::<3>")]`.
pub struct Since<const LEVEL: u32>;

/// An added field presents itself to [`crate::level_of`] as a variant of a fake enum with this name. The
/// variant's index is the field's format level.
pub(crate) const MARKER: &str = "$since";

/// An entry of the payload's trailer: a field that was added after its type was released, and has a non-default value.
#[derive(Serialize, Deserialize)]
pub(crate) struct Field {
    level: u32,
    ordinal: u64,
    payload: Vec<u8>,
}

/// The fields that were added to released types, which are encoded at the end of a payload.
#[derive(Default)]
struct Trailer {
    /// For each format level, how many added fields have been encoded or decoded so far.
    passed: Vec<(u32, u64)>,
    fields: VecDeque<Field>,
}

impl Trailer {
    fn next_ordinal(&mut self, level: u32) -> u64 {
        match self.passed.iter_mut().find(|(known, _)| *known == level) {
            Some((_, count)) => {
                let ordinal = *count;
                *count += 1;
                ordinal
            }
            None => {
                self.passed.push((level, 1));
                0
            }
        }
    }

    /// Takes the encoded value of this format level's next added field from the trailer. Returns `None` if
    /// the field was omitted because it has its default value.
    fn take(&mut self, level: u32) -> Option<Vec<u8>> {
        let ordinal = self.next_ordinal(level);
        let next = self.fields.front()?;
        if next.level != level || next.ordinal != ordinal {
            return None;
        }
        self.fields.pop_front().map(|field| field.payload)
    }
}

thread_local! {
    static CURRENT: RefCell<Option<Trailer>> = const { RefCell::new(None) };
}

/// Guard for encoding or decoding a nested payload. On drop, even in a panic, it restores the outer payload's
/// thread-local trailer.
struct Enclosing(Option<Trailer>);

impl Drop for Enclosing {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

/// Runs `work`, which encodes or decodes one payload, with `fields` as its trailer. Returns the fields that
/// encoding appended, or that decoding left unread.
pub(crate) fn with_trailer<T>(fields: VecDeque<Field>, work: impl FnOnce() -> T) -> (T, VecDeque<Field>) {
    let _enclosing = Enclosing(CURRENT.replace(Some(Trailer { passed: Vec::new(), fields })));
    let result = work();
    (result, CURRENT.take().map(|trailer| trailer.fields).unwrap_or_default())
}

fn with_current_trailer<T>(work: impl FnOnce(&mut Trailer) -> T) -> Option<T> {
    CURRENT.with_borrow_mut(|trailer| trailer.as_mut().map(work))
}

impl<const LEVEL: u32> Since<LEVEL> {
    pub fn serialize<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
    where
        T: Serialize + Default + PartialEq,
        S: Serializer,
    {
        if serializer.is_human_readable() {
            return value.serialize(serializer);
        }

        let ordinal = with_current_trailer(|trailer| trailer.next_ordinal(LEVEL));
        if *value == T::default() {
            return serializer.serialize_unit();
        }
        let Some(ordinal) = ordinal else {
            // No payload is being encoded: show the field and its level to `level_of`.
            return serializer.serialize_newtype_variant(MARKER, LEVEL, MARKER, value);
        };

        let payload = crate::to_payload(value).map_err(serde::ser::Error::custom)?;
        with_current_trailer(|trailer| trailer.fields.push_back(Field { level: LEVEL, ordinal, payload }));
        serializer.serialize_unit()
    }

    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: DeserializeOwned + Default,
        D: Deserializer<'de>,
    {
        if deserializer.is_human_readable() {
            return T::deserialize(deserializer);
        }
        match with_current_trailer(|trailer| trailer.take(LEVEL)).flatten() {
            Some(payload) => crate::from_payload(&payload).map_err(serde::de::Error::custom),
            None => Ok(T::default()),
        }
    }
}

/// Decodes a payload that has a trailer of added fields after its first `value_bytes` bytes.
pub(crate) fn decode_with_trailer<'a, T: Deserialize<'a>>(
    payload: &'a [u8],
    value_bytes: usize,
) -> Result<T, CodecError> {
    let (value, trailer) = payload.split_at(value_bytes);
    let unknown = CodecError::Trailing(trailer.len());
    let fields = match crate::decode_prefix::<VecDeque<Field>>(trailer) {
        Ok((fields, used)) if used == trailer.len() && !fields.is_empty() => fields,
        Ok(_) | Err(_) => return Err(unknown),
    };

    let (decoded, left) = with_trailer(fields, || crate::decode_prefix(value));
    let (value, _) = decoded?;
    if left.is_empty() { Ok(value) } else { Err(unknown) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{from_payload, level_of, to_payload};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Released {
        name: String,
        size: u64,
    }

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Third {
        name: String,
        #[serde(default, with = "Since::<3>")]
        note: Option<String>,
        size: u64,
    }

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Fourth {
        #[serde(default, with = "Since::<4>")]
        parts: Vec<Third>,
        name: String,
        #[serde(default, with = "Since::<3>")]
        note: Option<String>,
        size: u64,
    }

    fn third(note: Option<&str>) -> Third {
        Third { name: "web".into(), note: note.map(str::to_owned), size: 7 }
    }

    #[test]
    fn a_field_at_its_default_leaves_the_released_bytes_unchanged() {
        let released = to_payload(&Released { name: "web".into(), size: 7 }).unwrap();
        assert_eq!(to_payload(&third(None)).unwrap(), released);
        assert_eq!(from_payload(&released), Ok(third(None)));
    }

    #[test]
    fn an_older_reader_refuses_a_field_that_it_would_drop() {
        let bytes = to_payload(&third(Some("a"))).unwrap();
        assert!(matches!(from_payload::<Released>(&bytes), Err(CodecError::Trailing(_))));
        let bytes = to_payload(&Fourth { parts: vec![third(None)], ..Fourth::default() }).unwrap();
        assert!(matches!(from_payload::<Third>(&bytes), Err(CodecError::Trailing(_))));
    }

    #[test]
    fn a_later_field_does_not_renumber_earlier_ones() {
        let bytes = to_payload(&[third(None), third(Some("b"))]).unwrap();
        let [first, second]: [Fourth; 2] = from_payload(&bytes).unwrap();
        assert_eq!((first.note, second.note), (None, Some("b".into())));
    }

    #[test]
    fn the_level_of_a_value_is_that_of_its_newest_field_in_use() {
        let level = |value: &Fourth| level_of(value, |_, _| 1);
        assert_eq!(level(&Fourth::default()), 0);
        assert_eq!(level(&Fourth { note: Some("a".into()), ..Fourth::default() }), 3);
        assert_eq!(level(&Fourth { parts: vec![third(None)], ..Fourth::default() }), 4);
    }

    proptest! {
        #[test]
        fn added_fields_survive_in_lists_and_inside_each_other(
            rows in prop::collection::vec((any::<Option<String>>(), any::<Vec<Option<String>>>()), 0..4),
        ) {
            let row = |(note, parts): (_, Vec<Option<String>>)| {
                let parts = parts.iter().map(|note| third(note.as_deref())).collect();
                Fourth { parts, note, ..Fourth::default() }
            };
            let rows: Vec<_> = rows.into_iter().map(row).collect();
            prop_assert_eq!(from_payload(&to_payload(&rows).unwrap()), Ok(rows));
        }

        #[test]
        fn an_arbitrary_trailer_never_panics(trailer in prop::collection::vec(0..6u8, 0..24)) {
            let bytes = [to_payload(&Fourth::default()).unwrap(), trailer].concat();
            let _ = from_payload::<Fourth>(&bytes);
        }
    }
}
