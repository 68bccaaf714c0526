//! YAML as a tree with line numbers, and Compose's rules for merging such trees.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::de::{
    self, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::Place;
use crate::{Error, Result, config, texts};

pub(super) type Map = BTreeMap<String, Node>;

/// A YAML value with its location. A mapping's value has the location of its key.
#[derive(Clone)]
pub(super) struct Node {
    pub place: Place,
    pub value: Value,
    tag: Option<Tag>,
}

#[derive(Clone)]
pub(super) enum Value {
    Null,
    Text(String),
    List(Vec<Node>),
    Map(Map),
}

#[derive(Clone, PartialEq)]
enum Tag {
    Reset,
    Override,
}

pub(super) fn parse(file: &str, text: &str) -> Result<Node> {
    config::yaml_limits::check(text).map_err(|why| Error::settings(format!("{file} {why}")))?;
    check_anchors(file, text)?;

    let breaks: Vec<usize> = text.match_indices('\n').map(|(offset, _)| offset).collect();
    let seed = Seed { text, breaks: &breaks, place: Place { file: file.into(), line: 1, key: "".into() } };
    seed.deserialize(serde_yaml_ng::Deserializer::from_str(text)).map_err(|error| {
        if let Some(line) = error.location().map(|location| location.line())
            && text.lines().nth(line.saturating_sub(1)).is_some_and(is_indented_with_tab)
        {
            return config::at_line(file, line, texts::line_indented_with_tab());
        }

        let cause = error.to_string().replace(char::is_control, "?");
        Error::settings(texts::not_valid_yaml(&file).colon(&format!("{cause}{}", config::paste_hint(text))))
    })
}

fn is_indented_with_tab(line: &str) -> bool {
    line.trim_start_matches(' ').starts_with('\t')
}

/// Refuses an alias to a redefined anchor, because the parser can resolve it to an unrelated node.
fn check_anchors(file: &str, text: &str) -> Result<()> {
    let mut defined = BTreeSet::new();
    let mut redefined = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines()) {
        let words = line.split([' ', '\t', ',', '[', ']', '{', '}']);
        for word in words.take_while(|word| !word.starts_with('#')) {
            if let Some(anchor) = word.strip_prefix('&')
                && !anchor.is_empty()
            {
                let is_new = defined.insert(anchor);
                if !is_new {
                    redefined.insert(anchor, number);
                }
            } else if let Some(number) = word.strip_prefix('*').and_then(|anchor| redefined.get(anchor)) {
                return Err(config::at_line(file, *number, texts::anchor_defined_twice_rename()));
            }
        }
    }

    Ok(())
}

/// Deserializer seed that finds line numbers. The parser reports no positions, but borrows keys and simple
/// scalars from the text, and their addresses give their lines.
#[derive(Clone)]
struct Seed<'a> {
    text: &'a str,
    breaks: &'a [usize],
    place: Place,
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> std::result::Result<Node, D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! as_text {
    ($($visit:ident($kind:ty))*) => {$(
        fn $visit<E: de::Error>(self, value: $kind) -> std::result::Result<Node, E> {
            Ok(Node::new(self.place, Value::Text(value.to_string())))
        }
    )*};
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    as_text! {
        visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_i128(i128) visit_u128(u128) visit_f64(f64) visit_str(&str)
    }

    fn visit_borrowed_str<E: de::Error>(mut self, value: &'de str) -> std::result::Result<Node, E> {
        let offset = value.as_ptr().addr().wrapping_sub(self.text.as_ptr().addr());
        if offset < self.text.len() {
            self.place.line = 1 + self.breaks.partition_point(|at| *at < offset);
        }
        self.visit_str(value)
    }

    fn visit_unit<E: de::Error>(self) -> std::result::Result<Node, E> {
        Ok(Node::new(self.place, Value::Null))
    }

    fn visit_none<E: de::Error>(self) -> std::result::Result<Node, E> {
        self.visit_unit()
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> std::result::Result<Node, A::Error> {
        let mut list = Vec::new();
        while let Some(mut item) = items.next_element_seed(self.clone())? {
            if let Value::Map(map) = &item.value {
                item.place.line = map.values().map(|node| node.place.line).min().unwrap_or(self.place.line);
            }
            list.push(item);
        }

        Ok(Node::new(self.place, Value::List(list)))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> std::result::Result<Node, A::Error> {
        let mut map = Map::new();
        while let Some(Node { mut place, value, .. }) = entries.next_key_seed(self.clone())? {
            let Value::Text(key) = value else { return Err(de::Error::custom(texts::key_must_be_text())) };
            if map.contains_key(&key) {
                return Err(de::Error::custom(texts::line_repeats_key_mapping(&place.line)));
            }
            place.key = format!("{key:.80}").into();
            let node = entries.next_value_seed(Seed { place: place.clone(), ..self.clone() })?;
            map.insert(key, Node { place, ..node });
        }

        // YAML's merge key adds the entries of other mappings, unless this one has them.
        for base in map.remove("<<").map(Node::into_items).unwrap_or_default() {
            let Value::Map(base) = base.value else { return Err(de::Error::custom(texts::takes_mappings())) };
            for (key, node) in base {
                map.entry(key).or_insert(node);
            }
        }

        Ok(Node::new(self.place, Value::Map(map)))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> std::result::Result<Node, A::Error> {
        let (name, content) = tagged.variant::<String>()?;
        let tag = match name.as_str() {
            "reset" => Tag::Reset,
            "override" => Tag::Override,
            _ => return Err(de::Error::custom(texts::value_starts_with_needs_quotation())),
        };
        Ok(Node { tag: Some(tag), ..content.newtype_variant_seed(self)? })
    }
}

impl Node {
    pub fn new(place: Place, value: Value) -> Self {
        Self { place, value, tag: None }
    }

    pub fn text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    pub fn text_of(&self, key: &str) -> Option<&str> {
        if let Value::Map(map) = &self.value { map.get(key)?.text() } else { None }
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        if let Value::Map(map) = &mut self.value { map.get_mut(key) } else { None }
    }

    /// Removes a key, and returns its value unless that is marked `!reset`.
    pub fn take(&mut self, key: &str) -> Option<Self> {
        let Value::Map(map) = &mut self.value else { return None };
        map.remove(key).filter(|node| node.tag != Some(Tag::Reset))
    }

    /// Returns the entries of a mapping. An empty value becomes an empty mapping.
    pub fn mapping(&mut self) -> Option<&mut Map> {
        if matches!(self.value, Value::Null) {
            self.value = Value::Map(Map::new());
        }
        if let Value::Map(map) = &mut self.value { Some(map) } else { None }
    }

    /// Returns the values of the mapping under `key`.
    pub fn members(&mut self, key: &str) -> Vec<&mut Self> {
        match self.get_mut(key) {
            Some(Self { value: Value::Map(map), .. }) => map.values_mut().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the items of the list under `key`. A single value counts as a list of one.
    pub fn items_of(&mut self, key: &str) -> Vec<&mut Self> {
        let Some(node) = self.get_mut(key) else { return Vec::new() };
        if !matches!(node.value, Value::List(_)) {
            return vec![node];
        }
        if let Value::List(items) = &mut node.value { items.iter_mut().collect() } else { Vec::new() }
    }

    /// Estimates the memory of this tree.
    pub fn size_bytes(&self) -> usize {
        let content: usize = match &self.value {
            Value::Null => 0,
            Value::Text(text) => text.len(),
            Value::List(items) => items.iter().map(Self::size_bytes).sum(),
            Value::Map(map) => map.iter().map(|(key, node)| key.len() + node.size_bytes()).sum(),
        };
        size_of::<Self>() + content
    }

    /// Returns the items of a list. A single value counts as a list of one.
    pub fn into_items(self) -> Vec<Self> {
        match self.value {
            Value::Null => Vec::new(),
            Value::List(items) => items,
            Value::Text(_) | Value::Map(_) => vec![self],
        }
    }

    /// Whether the value requests nothing, like `privileged: false` and `devices: []`.
    pub fn is_off(&self) -> bool {
        match &self.value {
            Value::Null => true,
            Value::Text(text) => text.is_empty() || text == "false",
            Value::List(items) => items.is_empty(),
            Value::Map(map) => map.is_empty(),
        }
    }

    /// Normalises the service keys that have both a short and a long form, so that files can be merged.
    pub fn expand_short_forms(&mut self) {
        let Value::Map(top) = &mut self.value else { return };
        let Some(Value::Map(services)) = top.get_mut("services").map(|node| &mut node.value) else { return };
        for service in services.values_mut() {
            let Value::Map(keys) = &mut service.value else { continue };
            for (key, node) in keys {
                node.expand_short_form(key);
            }
        }
    }

    /// Normalises this node, which is the value of a service's `key`.
    fn expand_short_form(&mut self, key: &str) {
        let value = std::mem::replace(&mut self.value, Value::Null);
        self.value = match (key, value) {
            ("env_file" | "label_file" | "tmpfs", text @ Value::Text(_)) => {
                Value::List(vec![Self::new(self.place.clone(), text)])
            }
            ("build", context @ Value::Text(_)) => {
                Value::Map(Map::from([("context".to_owned(), Self::new(self.place.clone(), context))]))
            }
            ("build", Value::Map(mut keys)) => {
                if let Some(arguments) = keys.get_mut("args") {
                    arguments.expand_short_form("environment");
                }
                Value::Map(keys)
            }
            ("extra_hosts", Value::Map(hosts)) => {
                let items =
                    hosts.into_iter().flat_map(|(host, addresses)| Self::host_items(&host, addresses));
                Value::List(items.collect())
            }
            ("environment" | "depends_on" | "networks" | "labels" | "sysctls", Value::List(items))
                if items.iter().all(|item| item.text().is_some()) =>
            {
                Value::Map(items.iter().map(Self::entry).collect())
            }
            (_, value) => value,
        };
    }

    /// The items `NAME=ADDRESS` for an entry of `extra_hosts`.
    fn host_items(name: &str, addresses: Self) -> Vec<Self> {
        let item = |item: &Self| {
            Self::new(item.place.clone(), Value::Text(format!("{name}={}", item.text().unwrap_or_default())))
        };
        addresses.into_items().iter().map(item).collect()
    }

    /// Converts a list item to the equivalent entry of a mapping.
    fn entry(&self) -> (String, Self) {
        let text = self.text().unwrap_or_default();
        let node = |value| Self::new(self.place.clone(), value);
        if &*self.place.key == "depends_on" {
            return (text.to_owned(), Self { tag: Some(Tag::Override), ..node(Value::Null) });
        }

        match text.split_once('=') {
            Some((name, value)) => (name.to_owned(), node(Value::Text(value.to_owned()))),
            None => (text.to_owned(), node(Value::Null)),
        }
    }

    /// Merges `upper` into this node. Mappings are merged, lists appended, and commands and scalars replaced.
    pub fn merge(&mut self, upper: Self) {
        self.merge_at(0, upper);
    }

    /// Merges this service, or another entry of a top-level key, over `base`. Its own tags stay for later merges.
    pub fn inherit(&mut self, mut base: Self) {
        base.remove_resets();
        base.remove_tags();

        let own = std::mem::replace(&mut self.value, Value::Null);
        base.merge_at(2, Self::new(self.place.clone(), own));
        self.value = base.value;
    }

    fn remove_tags(&mut self) {
        self.tag = None;
        if let Value::Map(map) = &mut self.value {
            map.values_mut().for_each(Self::remove_tags);
        }
    }

    fn merge_at(&mut self, depth: usize, upper: Self) {
        // Check the depth, because a service may itself be called `test`. A service's keys are at depth 3.
        let is_command = depth >= 3 && matches!(&*upper.place.key, "command" | "entrypoint" | "test");
        let is_environment = depth == 3 && &*upper.place.key == "environment";
        if upper.tag.is_some() || is_command {
            *self = upper;
            return;
        }

        match (&mut self.value, upper.value) {
            (_, Value::Null) => {}
            (Value::List(lower), Value::List(items)) => lower.extend(items),
            (Value::Map(lower), Value::Map(entries)) => {
                for (key, node) in entries {
                    if !is_environment && let Some(old) = lower.get_mut(&key) {
                        old.merge_at(depth + 1, node);
                    } else {
                        lower.insert(key, node);
                    }
                }
            }
            (_, value) => *self = Self::new(upper.place, value),
        }
    }

    pub fn remove_resets(&mut self) {
        match &mut self.value {
            Value::Map(map) => {
                map.retain(|_, node| node.tag != Some(Tag::Reset));
                map.values_mut().for_each(Self::remove_resets);
            }
            Value::List(items) => {
                items.retain(|item| item.tag != Some(Tag::Reset));
                items.iter_mut().for_each(Self::remove_resets);
            }
            Value::Null | Value::Text(_) => {}
        }
    }
}
