//! Names that users choose, and country codes.

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    str::FromStr,
    sync::Arc,
};

use serde::{Deserialize, Serialize, Serializer};

use crate::texts;

/// The longest name, as a DNS label (RFC 1035).
pub const NAME_BYTES_MAX: usize = 63;

/// A name: 1 to 63 ASCII letters, digits, `-`, `_` or `.`, beginning and ending with a letter or digit. Safe
/// as a file name, a metric label and (except for `_` and `.`) a DNS label.
///
/// Most names are short and stored inline, so comparing them follows no pointer; such comparisons are much of
/// the work of the state's tables. Longer names are shared, since the tables copy their leaves, including
/// names, when one entry changes.
#[derive(Clone, Deserialize)]
#[serde(try_from = "String")]
pub struct Name(Text);

/// A name's storage: inline if it is short, and otherwise in a shared allocation. Each string therefore has
/// exactly one representation.
#[derive(Clone)]
enum Text {
    Short {
        length: u8,
        /// ASCII text, padded with zeros.
        bytes: [u8; SHORT_BYTES_MAX],
    },
    Shared(Arc<str>),
}

/// Maximum length of a name that is stored inline, chosen so that a `Name` takes three machine words.
const SHORT_BYTES_MAX: usize = 22;

/// Why a string is not a valid name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("{}", texts::name_needed())]
    Empty,
    #[error("{}", texts::name_has_at_most_characters(&NAME_BYTES_MAX, .0))]
    TooLong(usize),
    #[error("{}", texts::may_not_stand_in_name(&format!("{:?}", .0)))]
    Character(char),
    #[error("{}", texts::name_begins_ends_with_letter())]
    Edge,
}

impl Name {
    pub fn new(text: impl Into<String>) -> Result<Self, NameError> {
        let text = text.into();
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');

        if text.is_empty() {
            return Err(NameError::Empty);
        }
        if let Some(c) = text.chars().find(|c| !is_allowed(*c)) {
            return Err(NameError::Character(c));
        }
        if text.len() > NAME_BYTES_MAX {
            return Err(NameError::TooLong(text.len()));
        }
        if !has_alphanumeric_ends(&text) {
            return Err(NameError::Edge);
        }

        Ok(Self(Text::of(text)))
    }

    #[inline]
    pub fn as_str(&self) -> &str {
        match &self.0 {
            Text::Short { .. } => str::from_utf8(self.as_bytes()).expect("a name is ASCII"),
            Text::Shared(text) => text,
        }
    }

    #[inline]
    fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Text::Short { length, bytes } => &bytes[..usize::from(*length)],
            Text::Shared(text) => text.as_bytes(),
        }
    }

    /// The host name of a guest with this name: the name itself if it is a valid host name (RFC 1123),
    /// otherwise the nearest valid one.
    pub fn hostname(&self) -> Self {
        let text = self.as_str();
        let is_label = |label: &str| has_alphanumeric_ends(label) && !label.contains('_');

        // Decide whether a dot starts a domain, as in `web.prod`. In `ubuntu22.04` it does not, or that VM
        // and `ubuntu22.10` would both get the host name `ubuntu22`.
        let has_domain =
            text.rsplit_once('.').is_none_or(|(_, last)| !last.bytes().all(|c| c.is_ascii_digit()));
        if has_domain && text.split('.').all(is_label) {
            return self.clone();
        }

        let parts: Vec<&str> = text.split(['.', '_', '-']).filter(|part| !part.is_empty()).collect();
        Self::new(parts.join("-")).expect("the parts of a name, joined by hyphens, are a name")
    }
}

fn has_alphanumeric_ends(text: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_alphanumeric();
    text.starts_with(is_alphanumeric) && text.ends_with(is_alphanumeric)
}

impl Text {
    fn of(text: String) -> Self {
        if text.len() > SHORT_BYTES_MAX {
            return Self::Shared(text.into());
        }

        let mut bytes = [0; SHORT_BYTES_MAX];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        let length = u8::try_from(text.len()).expect("a short text has fewer bytes than a byte counts");
        Self::Short { length, bytes }
    }
}

impl Ord for Name {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (&self.0, &other.0) {
            // Comparing the zero-padded arrays gives string order: names contain no zero bytes, so a name
            // sorts before any longer name that starts with it.
            (Text::Short { bytes, .. }, Text::Short { bytes: others, .. }) => {
                sort_key(bytes).cmp(&sort_key(others))
            }
            _ => self.as_bytes().cmp(other.as_bytes()),
        }
    }
}

/// Converts the bytes to integers that sort in the same order and compare faster.
#[inline]
fn sort_key(bytes: &[u8; SHORT_BYTES_MAX]) -> (u128, u64) {
    let mut high = [0; 16];
    let mut low = [0; 8];
    high.copy_from_slice(&bytes[..16]);
    low[..SHORT_BYTES_MAX - 16].copy_from_slice(&bytes[16..]);
    (u128::from_be_bytes(high), u64::from_be_bytes(low))
}

impl PartialOrd for Name {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Name {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Name {}

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Name").field(&self.as_str()).finish()
    }
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.as_str())
    }
}

impl TryFrom<String> for Name {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        Self::new(text)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.as_str().into()
    }
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        Self::new(text)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A country: two upper-case letters (ISO 3166-1 alpha-2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Country([u8; 2]);

/// The text is not two upper-case letters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", texts::country_two_upper_case_letters())]
pub struct CountryError;

impl Country {
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("a country is two ASCII letters")
    }

    /// For a commonly mistaken code that ISO 3166-1 assigns to no country, returns the correct code. Parsing
    /// still accepts such codes, because stored values may have them.
    pub fn misnomer(self) -> Option<crate::Text> {
        match &self.0 {
            b"UK" => Some(texts::code_united_kingdom_gb()),
            b"EL" => Some(texts::code_greece_gr()),
            b"EU" => Some(texts::eu_no_country_name_member()),
            _ => None,
        }
    }
}

impl FromStr for Country {
    type Err = CountryError;

    fn from_str(text: &str) -> Result<Self, CountryError> {
        match *text.as_bytes() {
            [a, b] if a.is_ascii_uppercase() && b.is_ascii_uppercase() => Ok(Self([a, b])),
            _ => Err(CountryError),
        }
    }
}

impl TryFrom<String> for Country {
    type Error = CountryError;

    fn try_from(text: String) -> Result<Self, CountryError> {
        text.parse()
    }
}

impl From<Country> for String {
    fn from(country: Country) -> Self {
        country.to_string()
    }
}

impl fmt::Display for Country {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_with_control_characters_or_path_parts_are_refused() {
        assert_eq!(Name::new(""), Err(NameError::Empty));
        assert_eq!(Name::new("a\u{7}b"), Err(NameError::Character('\u{7}')));
        assert_eq!(Name::new("../etc"), Err(NameError::Character('/')));
        assert_eq!(Name::new(".."), Err(NameError::Edge));
        assert_eq!(Name::new("-rf"), Err(NameError::Edge));
        assert_eq!(Name::new("a".repeat(64)), Err(NameError::TooLong(64)));
        assert_eq!(Name::new("ágora"), Err(NameError::Character('á')));
        assert!(Name::new("web-1.culture_dept").is_ok());
    }

    #[test]
    fn every_name_has_a_hostname() {
        for (name, expected) in [
            ("web", "web"),
            ("Web-01", "Web-01"),
            ("2024", "2024"),
            ("web.prod", "web.prod"),
            ("Web_01", "Web-01"),
            ("a..b", "a-b"),
            ("a-.b", "a-b"),
            ("ubuntu22.04", "ubuntu22-04"),
            ("a_.-_b", "a-b"),
        ] {
            let hostname = Name::new(name).expect("a name").hostname();
            assert_eq!(hostname.as_str(), expected, "{name}");
            assert_eq!(hostname.hostname(), hostname);
        }
    }

    #[test]
    fn a_name_takes_three_words() {
        assert_eq!(size_of::<Name>(), 24);
    }

    proptest! {
        #[test]
        fn names_are_ordered_and_told_apart_as_their_texts(
            one in "[a-c0-2]([a-b._-]{0,40}[a-b0])?", two in "[a-c0-2]([a-b._-]{0,40}[a-b0])?", cut in 1usize..63,
        ) {
            // Give both texts a common prefix, so that every prefix length is tested.
            let shared: String = one.chars().cycle().take(cut).collect();
            for (one, two) in [(one.clone(), two.clone()), (format!("{shared}a"), format!("{shared}b")), (shared.clone(), format!("{shared}0"))] {
                let (Ok(first), Ok(second)) = (Name::new(one.clone()), Name::new(two.clone())) else { continue };
                prop_assert_eq!(first.as_str(), one.as_str());
                prop_assert_eq!(first.cmp(&second), one.cmp(&two));
                prop_assert_eq!(second.cmp(&first), two.cmp(&one));
                prop_assert_eq!(first == second, one == two);
                prop_assert_eq!(serde_json::to_string(&first).expect("a text"), format!("{one:?}"));
            }
        }
    }

    #[test]
    fn a_country_is_two_upper_case_letters() {
        assert!("PT".parse::<Country>().is_ok());
        for bad in ["", "P", "pt", "PRT", "P1"] {
            assert_eq!(bad.parse::<Country>(), Err(CountryError));
        }
    }
}
