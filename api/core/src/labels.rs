//! Parses labels in requests, either beside the fields of any kind or on their own.

use std::{collections::BTreeMap, fmt, marker::PhantomData};

use scp_client::{input, v1::LabelsSet};
use scp_model::{
    Name,
    resource::label::{LabelChanges, LabelValue},
};
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, IntoDeserializer, MapAccess, Visitor, value::MapAccessDeserializer},
};

use super::invalid::Invalid;

/// Validates the requested labels. An empty value removes the label.
pub fn changes(asked: &LabelsSet, invalid: &mut Invalid) -> LabelChanges {
    let mut changes = LabelChanges::new();
    for (key, value) in asked {
        let field = format!("labels.{key}");
        let name = invalid.take(&field, Name::new(key.as_str()));
        let value = value.as_deref().map(input::text::plain).filter(|value| !value.is_empty());
        let value = value.map(|value| invalid.take(&field, LabelValue::try_from(value)));
        if let Some(name) = name {
            changes.insert(name, value.flatten());
        }
    }
    changes
}

/// A body that may have `labels` beside its own fields.
pub struct Labelled<T> {
    pub labels: LabelsSet,
    /// Whether the request contains nothing but labels.
    pub is_alone: bool,
    pub rest: T,
}

const FIELD: &str = "labels";

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Labelled<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Reader(PhantomData))
    }
}

struct Reader<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Reader<T> {
    type Value = Labelled<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Self::Value, A::Error> {
        let mut labels = None;
        let mut others = 0;
        let fields = Others { fields, labels: &mut labels, count: &mut others };
        let rest = T::deserialize(MapAccessDeserializer::new(fields))?;
        let is_alone = labels.is_some() && others == 0;
        Ok(Labelled { labels: labels.unwrap_or_default(), is_alone, rest })
    }
}

/// The fields of a body other than its labels, which are extracted separately.
struct Others<'a, A> {
    fields: A,
    labels: &'a mut Option<LabelsSet>,
    count: &'a mut usize,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Others<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        while let Some(key) = self.fields.next_key::<String>()? {
            if key != FIELD {
                *self.count += 1;
                return seed.deserialize(key.into_deserializer()).map(Some);
            }
            *self.labels = Some(self.fields.next_value::<BTreeMap<_, _>>()?);
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.fields.next_value_seed(seed)
    }
}

#[cfg(test)]
mod tests {
    use scp_client::v1::VolumeChange;
    use serde_json::json;

    use super::*;

    #[test]
    fn labels_stand_beside_the_fields_of_a_kind_and_nothing_unknown_does() {
        let read = |body| serde_json::from_value::<Labelled<VolumeChange>>(body);
        let both = read(json!({ "size_mib": 5, "labels": { "team": "water", "old": null } })).expect("both");
        assert_eq!((both.rest.size_mib, both.is_alone), (Some(5), false));
        assert_eq!(both.labels.get("old"), Some(&None));
        assert!(read(json!({ "labels": {} })).expect("labels").is_alone);
        assert!(!read(json!({})).expect("nothing").is_alone);
        assert!(read(json!({ "labels": {}, "colour": "red" })).is_err());
        assert!(read(json!({ "labels": ["team"] })).is_err());
    }
}
