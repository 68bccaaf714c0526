//! An XML document as a tree of local names. Exporters differ in their prefixes, and DTDs are never expanded.

use std::{collections::BTreeMap, error::Error as _};

use quick_xml::{
    Reader,
    escape::unescape,
    events::{BytesStart, Event, attributes::AttrError},
};

/// Maximum nesting depth. Descriptors have about ten levels.
const DEPTH_MAX: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}", detail(.0))]
    Syntax(#[from] quick_xml::Error),
    #[error(transparent)]
    Attribute(#[from] AttrError),
    #[error("it has more than {} levels", DEPTH_MAX)]
    TooDeep,
    #[error("it closes an element that is not open")]
    NotOpen,
    #[error("it ends before its last element")]
    Truncated,
}

/// Describes what is wrong with some XML. The error's own text names only the kind of fault.
fn detail(error: &quick_xml::Error) -> String {
    error.source().unwrap_or(error).to_string()
}

#[derive(Debug, Default)]
pub struct Element {
    pub name: String,
    pub children: Vec<Element>,
    attributes: BTreeMap<String, String>,
    text: String,
}

impl Element {
    /// Returns the root element.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let mut reader = Reader::from_str(text);
        reader.config_mut().expand_empty_elements = true;

        let mut open: Vec<Self> = Vec::new();
        loop {
            let more = match reader.read_event()? {
                Event::Start(_) if open.len() == DEPTH_MAX => return Err(Error::TooDeep),
                Event::Start(start) => {
                    open.push(Self::of(&start)?);
                    continue;
                }
                Event::End(_) => {
                    let done = open.pop().ok_or(Error::NotOpen)?;
                    let Some(parent) = open.last_mut() else { return Ok(done) };
                    parent.children.push(done);
                    continue;
                }
                Event::Eof => return Err(Error::Truncated),
                Event::Text(text) => text.into_inner().into_owned(),
                Event::CData(text) => text.into_inner().into_owned(),
                Event::GeneralRef(name) => unescaped(&format!("&{};", name.into_inner())),
                _ => continue,
            };

            if let Some(element) = open.last_mut() {
                element.text.push_str(&more);
            }
        }
    }

    fn of(start: &BytesStart<'_>) -> Result<Self, Error> {
        let mut attributes = BTreeMap::new();
        for attribute in start.attributes().with_checks(false) {
            let attribute = attribute?;
            attributes
                .insert(attribute.key.local_name().into_inner().to_owned(), unescaped(&attribute.value));
        }
        Ok(Self { name: start.local_name().into_inner().to_owned(), attributes, ..Self::default() })
    }

    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.get(name).map(|value| value.trim())
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    pub fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }

    /// Returns the elements called `name` inside this element's child `section`.
    pub fn within<'a>(&'a self, section: &'a str, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.all(section).flat_map(move |section| section.all(name))
    }

    /// The text of a child, unless it is empty.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.child(name).map(|child| child.text.trim()).filter(|text| !text.is_empty())
    }
}

/// Resolves XML entities. One that XML does not predefine stays as it is written.
fn unescaped(text: &str) -> String {
    match unescape(text) {
        Ok(plain) => plain.into(),
        Err(_) => text.to_owned(),
    }
}
