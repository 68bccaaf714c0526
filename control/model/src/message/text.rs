//! [`Text`]: a sentence for people, which knows the messages that it was worded from.

use std::{borrow::Borrow, cmp::Ordering, fmt, hash, ops::Deref, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Codes, Message, fill};
use crate::texts;

/// English prose with the codes of its sentences and phrases.
///
/// It is displayed, compared and serialised as its English alone, so it can replace a `String` in any format. A text that was
/// deserialised, or made from a string, has no codes.
#[derive(Clone, Default)]
pub struct Text {
    english: Box<str>,
    codes: Option<Arc<Codes>>,
}

impl Text {
    /// What `value` displays, with the codes of all texts that it displays. This is how an error becomes a text.
    pub fn of(value: &dyn fmt::Display) -> Self {
        let mut codes = Codes::default();
        let english = codes.record(|| value.to_string());
        Self::with_codes(english, codes)
    }

    /// Words a template. The functions of a [`catalogue!`](crate::catalogue) call this.
    pub fn from_template(code: &str, template: &str, arguments: &[(&str, &dyn fmt::Display)]) -> Self {
        let mut codes = Codes::default();
        let parameters = codes.record(|| {
            arguments.iter().map(|(name, value)| ((*name).to_owned(), value.to_string())).collect()
        });
        let message = Message { code: code.to_owned(), parameters };

        let english = fill(template, &message.parameters).unwrap_or_else(|| message.unworded());
        codes.insert(english.clone(), message);
        Self::with_codes(english, codes)
    }

    /// Puts together what was stored or sent apart.
    pub fn with_codes(english: impl Into<String>, codes: Codes) -> Self {
        let codes = if codes.is_empty() { None } else { Some(Arc::new(codes)) };
        Self { english: english.into().into_boxed_str(), codes }
    }

    /// Joins `items` with `, `.
    pub fn list(items: &[impl fmt::Display]) -> Self {
        Self::joined(items, texts::list)
    }

    /// Joins `items` with `; `.
    pub fn clauses(items: &[impl fmt::Display]) -> Self {
        Self::joined(items, texts::clauses)
    }

    /// Joins `items` with `. `.
    pub fn sentences(items: &[impl fmt::Display]) -> Self {
        Self::joined(items, texts::sentences)
    }

    /// Joins `items` with a template of two parameters. It joins halves, so that a long list does not nest deeply.
    pub fn joined(
        items: &[impl fmt::Display],
        join: fn(&dyn fmt::Display, &dyn fmt::Display) -> Self,
    ) -> Self {
        match items {
            [] => Self::default(),
            [only] => Self::of(only),
            _ => {
                let (first, rest) = items.split_at(items.len() / 2);
                join(&Self::joined(first, join), &Self::joined(rest, join))
            }
        }
    }

    /// `SELF: REST`
    pub fn colon(&self, rest: &dyn fmt::Display) -> Self {
        texts::explanation(self, rest)
    }

    /// `SELF; REST`
    pub fn semicolon(&self, rest: &dyn fmt::Display) -> Self {
        texts::clauses(self, rest)
    }

    /// `SELF. REST`
    pub fn then(&self, rest: &dyn fmt::Display) -> Self {
        texts::sentences(self, rest)
    }

    /// `SELF.`
    pub fn period(&self) -> Self {
        texts::sentence(self)
    }

    /// The same message, as the start of a sentence.
    pub fn capitalised(&self) -> Self {
        let mut letters = self.english.chars();
        let first = letters.next().into_iter().flat_map(char::to_uppercase);
        let english: String = first.chain(letters).collect();

        let mut codes = self.codes();
        if let Some(message) = codes.get(&self.english).cloned() {
            codes.insert(english.clone(), message);
        }
        Self::with_codes(english, codes)
    }

    /// The same messages with another word in their parameters, such as a name in place of an id.
    pub fn with_replaced(&self, old: &str, new: &str) -> Self {
        Self::with_codes(self.english.replace(old, new), self.codes().with_replaced(old, new))
    }

    pub fn as_str(&self) -> &str {
        &self.english
    }

    pub fn codes(&self) -> Codes {
        self.codes.as_deref().cloned().unwrap_or_default()
    }

    /// The English, for writing it out.
    fn written(&self) -> &str {
        if let Some(codes) = &self.codes {
            codes.report();
        }
        &self.english
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.written())
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// So that a text keeps its codes inside an `io::Error`.
impl std::error::Error for Text {}

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.written())
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::from)
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl AsRef<str> for Text {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl Borrow<str> for Text {
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

impl From<String> for Text {
    fn from(english: String) -> Self {
        Self { english: english.into_boxed_str(), codes: None }
    }
}

impl From<&String> for Text {
    fn from(english: &String) -> Self {
        english.as_str().into()
    }
}

impl From<&str> for Text {
    fn from(english: &str) -> Self {
        Self { english: english.into(), codes: None }
    }
}

impl From<&Text> for Text {
    fn from(text: &Text) -> Self {
        text.clone()
    }
}

impl From<Message> for Text {
    fn from(message: Message) -> Self {
        message.text()
    }
}

impl From<&Message> for Text {
    fn from(message: &Message) -> Self {
        message.text()
    }
}

impl From<Text> for String {
    fn from(text: Text) -> Self {
        text.written().to_owned()
    }
}

impl From<&Text> for String {
    fn from(text: &Text) -> Self {
        text.written().to_owned()
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        self.english == other.english
    }
}

impl Eq for Text {}

impl PartialEq<str> for Text {
    fn eq(&self, other: &str) -> bool {
        self.as_str() == other
    }
}

impl PartialEq<&str> for Text {
    fn eq(&self, other: &&str) -> bool {
        self.as_str() == *other
    }
}

impl PartialEq<String> for Text {
    fn eq(&self, other: &String) -> bool {
        self.as_str() == other.as_str()
    }
}

impl PartialOrd for Text {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Text {
    fn cmp(&self, other: &Self) -> Ordering {
        self.english.cmp(&other.english)
    }
}

impl hash::Hash for Text {
    fn hash<H: hash::Hasher>(&self, state: &mut H) {
        hash::Hash::hash(self.as_str(), state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message;

    fn code_of(text: &Text, english: &str) -> Option<String> {
        text.codes().get(english).map(|message| message.code.clone())
    }

    #[test]
    fn a_phrase_keeps_its_code_and_a_name_gets_none() {
        let text = texts::remark(&"node n1 is up", &message::node_is_up("n2").text());

        assert_eq!(text, "node n1 is up (node n2 is up)");
        assert_eq!(code_of(&text, &text).as_deref(), Some("remark"));
        assert_eq!(code_of(&text, "node n2 is up").as_deref(), Some("node_is_up"));
        assert_eq!(code_of(&text, "node n1 is up"), None);
    }

    #[test]
    fn a_text_keeps_its_code_inside_an_error() {
        let error = std::io::Error::other(message::node_is_up("n2").text());
        assert_eq!(code_of(&Text::of(&error), "node n2 is up").as_deref(), Some("node_is_up"));
    }

    #[test]
    fn a_text_is_serialised_as_a_string() {
        let text = texts::sentence(&"a");
        assert_eq!(serde_json::to_string(&text).unwrap(), r#""a.""#);
        assert_eq!(serde_json::from_str::<Text>(r#""a.""#).unwrap(), text);
    }

    #[test]
    fn a_list_reads_as_its_items_joined() {
        let items = ["a", "b", "c", "d", "e"];
        for count in 0..=items.len() {
            assert_eq!(Text::list(&items[..count]), items[..count].join(", "));
        }
    }

    #[test]
    fn a_capitalised_text_keeps_its_code() {
        let text = message::node_is_up("n2").text().capitalised();
        assert_eq!(code_of(&text, "Node n2 is up").as_deref(), Some("node_is_up"));
    }
}
