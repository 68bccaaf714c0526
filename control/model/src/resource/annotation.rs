//! Annotations: what users write about an object. Unlike [labels](crate::resource::label), they select nothing and accept any text.
//!
//! An object has annotations from the first command that carries an [`AnnotationChange`]. They stay while the object is in the
//! trash, and are removed with it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Name, Timestamp, UserId};

/// The longest display name, description, key or tag, in bytes: 255 characters of any script.
pub const TEXT_BYTES_MAX: usize = 1024;
/// Maximum metadata items of one object, and separately its maximum tags: OpenStack's default quota.
pub const ITEMS_MAX: usize = 128;
/// Maximum number of attributes of one object.
pub const ATTRIBUTES_MAX: usize = 256;
/// Maximum total size of one object's annotations, in bytes: the same as a VM's user data.
pub const TOTAL_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotations {
    /// Present only if it differs from the object's name.
    pub display_name: Option<DisplayName>,
    pub description: String,
    pub metadata: BTreeMap<String, String>,
    pub tags: BTreeSet<String>,
    /// Descriptive fields of OpenStack's API, such as an image's container format.
    pub attributes: BTreeMap<String, String>,
    /// The user who created the object. Recorded only if the creating command included annotations.
    pub creator: Option<UserId>,
    /// The time of the object's last event.
    pub changed_at: Timestamp,
}

/// A name that need not be unique, and may be empty or contain any character.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisplayName {
    pub text: String,
    /// The object's name when this display name was set. Renaming the object removes its display name.
    pub stands_for: Name,
}

impl Annotations {
    pub const NONE: &'static Self = &Self {
        display_name: None,
        description: String::new(),
        metadata: BTreeMap::new(),
        tags: BTreeSet::new(),
        attributes: BTreeMap::new(),
        creator: None,
        changed_at: Timestamp(0),
    };

    pub fn attribute(&self, key: &str) -> Option<&str> {
        self.attributes.get(key).map(String::as_str)
    }

    /// The texts to which [`TEXT_BYTES_MAX`] applies: all but the values of metadata and attributes.
    pub fn short_texts(&self) -> impl Iterator<Item = &String> {
        let keys = self.metadata.keys().chain(&self.tags).chain(self.attributes.keys());
        self.display_name.iter().map(|name| &name.text).chain([&self.description]).chain(keys)
    }

    pub fn total_bytes(&self) -> usize {
        self.short_texts()
            .chain(self.metadata.values())
            .chain(self.attributes.values())
            .map(String::len)
            .sum()
    }
}

/// A partial update. Items that are not given stay unchanged, so concurrent changes of different items are
/// all retained.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnotationChange {
    pub display_name: Option<String>,
    pub description: Option<String>,
    /// Removes all items before `metadata` is applied.
    pub clears_metadata: bool,
    /// `None` removes an item.
    pub metadata: BTreeMap<String, Option<String>>,
    /// Removes all tags before `tags` is applied.
    pub clears_tags: bool,
    /// Tags to add (`true`) or remove (`false`).
    pub tags: BTreeMap<String, bool>,
    /// `None` removes an attribute.
    pub attributes: BTreeMap<String, Option<String>>,
}

impl AnnotationChange {
    pub fn display_name(self, display_name: Option<String>) -> Self {
        Self { display_name, ..self }
    }

    pub fn description(self, description: Option<String>) -> Self {
        Self { description, ..self }
    }

    pub fn merge_metadata(mut self, items: impl IntoIterator<Item = (String, String)>) -> Self {
        self.metadata.extend(items.into_iter().map(|(key, value)| (key, Some(value))));
        self
    }

    pub fn replace_metadata(self, items: impl IntoIterator<Item = (String, String)>) -> Self {
        Self { clears_metadata: true, metadata: BTreeMap::new(), ..self }.merge_metadata(items)
    }

    pub fn remove_metadata(mut self, key: &str) -> Self {
        self.metadata.insert(key.to_owned(), None);
        self
    }

    pub fn replace_tags(self, tags: impl IntoIterator<Item = String>) -> Self {
        Self { clears_tags: true, tags: tags.into_iter().map(|tag| (tag, true)).collect(), ..self }
    }

    pub fn add_tag(mut self, tag: &str) -> Self {
        self.tags.insert(tag.to_owned(), true);
        self
    }

    pub fn remove_tag(mut self, tag: &str) -> Self {
        self.tags.insert(tag.to_owned(), false);
        self
    }

    /// Sets an attribute; `None` leaves it unchanged.
    pub fn attribute(mut self, key: &str, value: Option<String>) -> Self {
        if value.is_some() {
            self.attributes.insert(key.to_owned(), value);
        }
        self
    }

    pub fn remove_attribute(mut self, key: &str) -> Self {
        self.attributes.insert(key.to_owned(), None);
        self
    }

    /// The annotations of an object called `name` after this change.
    pub fn applied_to(&self, before: &Annotations, name: &Name) -> Annotations {
        let mut after = before.clone();
        if let Some(text) = &self.display_name {
            let differs = text != name.as_str();
            after.display_name =
                differs.then(|| DisplayName { text: text.clone(), stands_for: name.clone() });
        }
        if let Some(description) = &self.description {
            after.description.clone_from(description);
        }

        if self.clears_metadata {
            after.metadata.clear();
        }
        merge(&mut after.metadata, &self.metadata);
        merge(&mut after.attributes, &self.attributes);

        if self.clears_tags {
            after.tags.clear();
        }
        for (tag, is_set) in &self.tags {
            if *is_set {
                after.tags.insert(tag.clone());
            } else {
                after.tags.remove(tag);
            }
        }
        after
    }
}

fn merge(items: &mut BTreeMap<String, String>, changes: &BTreeMap<String, Option<String>>) {
    for (key, value) in changes {
        match value {
            Some(value) => items.insert(key.clone(), value.clone()),
            None => items.remove(key),
        };
    }
}
