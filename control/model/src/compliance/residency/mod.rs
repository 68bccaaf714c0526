//! Data residency: a country's legal basis, the sensitivity of data, and the owner's policy on where the data may be stored.
//!
//! ```text
//!  data ── class ──▶ policy: clause 1, clause 2, …  ◀── location: country, legal basis
//!                        │
//!                        ▼
//!        allowed where every clause about its class names the location; else the first clause that does not
//! ```
//! A clause is an allow-list for one data class and all more sensitive classes. A location that may store sensitive data may
//! therefore store the other data too, and a disk with both has the more sensitive class.

mod day;

use std::{
    collections::BTreeSet,
    fmt::{self, Display},
    str::FromStr,
};

use serde::{Deserialize, Serialize};

pub use self::day::Day;
use crate::{Country, Timestamp};

/// Maximum number of clauses in a policy; nobody would read more.
pub const CLAUSES_MAX: usize = 20;

/// Why a string is not a valid part of a policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResidencyError {
    #[error("a day is written YYYY-MM-DD, for example 2031-12-27")]
    Day,
    #[error("a data class is public, internal, personal or special")]
    Class,
    #[error("a place is home, eea, adequacy or a country (ISO 3166-1), for example PT")]
    Place,
    #[error("a clause is CLASS:PLACE,PLACE, for example personal:eea,adequacy")]
    Clause,
    #[error("a legal basis is eea, adequacy, adequacy:YYYY-MM-DD or none")]
    Basis,
}

/// Why personal data from the EU may be in a country (GDPR, chapter V).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum LegalBasis {
    /// The GDPR itself applies there: the EU, Iceland, Liechtenstein and Norway.
    Eea,
    /// The European Commission has decided that the country's law gives adequate protection (article 45).
    Adequacy {
        /// The decision expires at the start of this day; `None` if it has no end.
        ends: Option<Day>,
    },
    None,
}

/// The members of the EU, followed by the other members of the EEA.
const EEA: [&str; 30] = [
    "AT", "BE", "BG", "HR", "CY", "CZ", "DK", "EE", "FI", "FR", "DE", "GR", "HU", "IE", "IT", "LV", "LT",
    "LU", "MT", "NL", "PL", "PT", "RO", "SK", "SI", "ES", "SE", "IS", "LI", "NO",
];

/// Adequacy decisions for an entire country, from the list of the European Commission:
/// <https://commission.europa.eu/law/law-topic/data-protection/international-dimension-data-protection/adequacy-decisions_en>
/// (December 2026). Those for Canada and the United States apply only to some companies, so they are omitted:
/// an administrator whose data is with such a company sets the country's basis.
const ADEQUATE: [&str; 13] = ["AD", "AR", "CH", "FO", "GB", "GG", "IL", "IM", "JE", "JP", "KR", "NZ", "UY"];

impl LegalBasis {
    /// The default legal basis of a country, unless an administrator overrides it.
    pub fn of(country: Country) -> Self {
        let country = country.as_str();
        if EEA.contains(&country) {
            return Self::Eea;
        }
        if !ADEQUATE.contains(&country) {
            return Self::None;
        }

        // Implementing decision (EU) 2021/1772, as it was prolonged in December 2025.
        let ends = if country == "GB" { Day::new(2031, 12, 27) } else { None };
        Self::Adequacy { ends }
    }

    /// The basis in effect at `now`: an expired decision counts as no basis.
    pub fn at(self, now: Timestamp) -> Self {
        match self {
            Self::Adequacy { ends: Some(day) } if now >= day.begins() => Self::None,
            Self::Eea | Self::Adequacy { .. } | Self::None => self,
        }
    }
}

impl Display for LegalBasis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Eea => f.pad("eea"),
            Self::Adequacy { ends: None } => f.pad("adequacy"),
            Self::Adequacy { ends: Some(day) } => f.pad(&format!("adequacy:{day}")),
            Self::None => f.pad("none"),
        }
    }
}

impl FromStr for LegalBasis {
    type Err = ResidencyError;

    fn from_str(text: &str) -> Result<Self, ResidencyError> {
        match text {
            "eea" => Ok(Self::Eea),
            "adequacy" => Ok(Self::Adequacy { ends: None }),
            "none" => Ok(Self::None),
            _ => {
                let day = text.strip_prefix("adequacy:").ok_or(ResidencyError::Basis)?;
                Ok(Self::Adequacy { ends: Some(day.parse()?) })
            }
        }
    }
}

/// How sensitive data is. Each class is more sensitive than those before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataClass {
    /// Data that anybody may read.
    Public,
    /// Data for the administration's internal use, with no personal information.
    #[default]
    Internal,
    /// Data about people (GDPR, article 4).
    Personal,
    /// Data about people's health, beliefs, origin or offences (GDPR, articles 9 and 10).
    Special,
}

impl DataClass {
    pub const ALL: [Self; 4] = [Self::Public, Self::Internal, Self::Personal, Self::Special];

    pub const fn word(self) -> &'static str {
        match self {
            Self::Public => "public",
            Self::Internal => "internal",
            Self::Personal => "personal",
            Self::Special => "special",
        }
    }
}

impl Display for DataClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}

impl FromStr for DataClass {
    type Err = ResidencyError;

    fn from_str(text: &str) -> Result<Self, ResidencyError> {
        Self::ALL.into_iter().find(|class| class.word() == text).ok_or(ResidencyError::Class)
    }
}

/// A place that a clause allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Place {
    /// The country of the city that owns the data.
    Home,
    Eea,
    /// Any country with an adequacy decision, for as long as that is valid.
    Adequacy,
    /// This country, whatever its law.
    Country(Country),
}

impl Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Home => f.pad("home"),
            Self::Eea => f.pad("eea"),
            Self::Adequacy => f.pad("adequacy"),
            Self::Country(country) => country.fmt(f),
        }
    }
}

impl FromStr for Place {
    type Err = ResidencyError;

    fn from_str(text: &str) -> Result<Self, ResidencyError> {
        match text {
            "home" => Ok(Self::Home),
            "eea" => Ok(Self::Eea),
            "adequacy" => Ok(Self::Adequacy),
            _ => text.parse().map(Self::Country).map_err(|_| ResidencyError::Place),
        }
    }
}

/// Restricts data of one class, and of all more sensitive classes, to these places.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Clause {
    pub class: DataClass,
    /// The allowed places; at least one.
    pub places: BTreeSet<Place>,
}

impl Clause {
    /// Human-readable form of the clause, as part of a sentence.
    pub fn sentence(&self) -> String {
        let data = match self.class {
            DataClass::Public => "all data",
            DataClass::Internal => "data that is not public",
            DataClass::Personal => "personal and special data",
            DataClass::Special => "special data",
        };

        let places = self.places.iter().map(|place| match place {
            Place::Home => "the city's own country".into(),
            Place::Eea => "the EEA".into(),
            Place::Adequacy => "countries with an adequacy decision".into(),
            Place::Country(country) => country.to_string(),
        });

        let places: Vec<String> = places.collect();
        let places = match places.split_last() {
            Some((last, [])) => last.clone(),
            Some((last, others)) => format!("{} and {last}", others.join(", ")),
            None => "no place".into(),
        };
        format!("{data} only in {places}")
    }

    fn allows(&self, home: Country, location: Location) -> bool {
        self.places.iter().any(|place| match place {
            Place::Home => location.country == home,
            Place::Eea => location.basis == LegalBasis::Eea,
            Place::Adequacy => matches!(location.basis, LegalBasis::Adequacy { .. }),
            Place::Country(country) => location.country == *country,
        })
    }
}

impl Display for Clause {
    /// Formats the clause in the syntax that users type.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let places: Vec<String> = self.places.iter().map(Place::to_string).collect();
        write!(f, "{}:{}", self.class, places.join(","))
    }
}

impl FromStr for Clause {
    type Err = ResidencyError;

    fn from_str(text: &str) -> Result<Self, ResidencyError> {
        let (class, places) = text.split_once(':').ok_or(ResidencyError::Clause)?;
        let places: Result<BTreeSet<Place>, _> =
            places.split(',').map(|place| place.trim().parse()).collect();
        Ok(Self { class: class.trim().parse()?, places: places? })
    }
}

/// Restricts where data may be stored. All clauses apply; with no clause, any place is allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// At most [`CLAUSES_MAX`] clauses. Users see them numbered from 1.
    pub clauses: Vec<Clause>,
}

impl Default for Policy {
    /// The default requires only what the GDPR requires of every administration. A city outside the EEA keeps
    /// its own people's data at home.
    fn default() -> Self {
        let places = [Place::Home, Place::Eea, Place::Adequacy].into();
        Self { clauses: vec![Clause { class: DataClass::Personal, places }] }
    }
}

/// A project's data classes and policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRules {
    /// The data classes that the project may store; at least one. An object that declares no class gets the
    /// most sensitive of them.
    pub classes: BTreeSet<DataClass>,
    pub policy: Policy,
}

impl Default for DataRules {
    fn default() -> Self {
        Self { classes: [DataClass::Public, DataClass::Internal].into(), policy: Policy::default() }
    }
}

impl DataRules {
    /// The default class for objects that declare none.
    pub fn class(&self) -> DataClass {
        self.classes.last().copied().unwrap_or_default()
    }
}

/// The residency rules in effect for a project's data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Residency {
    pub rules: DataRules,
    /// Rules that take effect once all data complies with them. New data obeys them already.
    pub next: Option<DataRules>,
}

impl Residency {
    /// All rules that new data has to obey.
    pub fn all(&self) -> impl Iterator<Item = &DataRules> {
        std::iter::once(&self.rules).chain(&self.next)
    }
}

/// The properties of data that a residency policy evaluates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Data {
    pub class: DataClass,
    /// The country of the city that is responsible for the data.
    pub home: Country,
}

/// A server's location and the legal basis that applies there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Location {
    pub country: Country,
    pub basis: LegalBasis,
}

/// A clause that forbids data to be somewhere.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forbidden {
    /// Number of the clause in the policy, starting at 1.
    pub clause: u64,
    /// Human-readable text of the clause.
    pub sentence: String,
}

impl Display for Forbidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "clause {}: {}", self.clause, self.sentence)
    }
}

impl Policy {
    /// Whether any clause applies to data of this class.
    pub fn concerns(&self, class: DataClass) -> bool {
        self.clauses.iter().any(|clause| clause.class <= class)
    }

    /// The first clause that bars data from a location at a given time; `None` if it may be there.
    pub fn forbids(&self, data: Data, location: Location, now: Timestamp) -> Option<Forbidden> {
        let location = Location { basis: location.basis.at(now), ..location };
        let breaks = |clause: &Clause| clause.class <= data.class && !clause.allows(data.home, location);
        let (index, clause) = self.clauses.iter().enumerate().find(|(_, clause)| breaks(clause))?;
        Some(Forbidden { clause: index as u64 + 1, sentence: clause.sentence() })
    }
}

/// Serialises and deserialises these types as their text form.
macro_rules! as_text {
    ($($kind:ident)*) => {$(
        impl TryFrom<String> for $kind {
            type Error = ResidencyError;

            fn try_from(text: String) -> Result<Self, ResidencyError> {
                text.parse()
            }
        }

        impl From<$kind> for String {
            fn from(value: $kind) -> Self {
                value.to_string()
            }
        }
    )*};
}

as_text! { Day LegalBasis Place Clause }

#[cfg(test)]
mod tests {
    use super::*;

    fn country(code: &str) -> Country {
        code.parse().expect("a country")
    }

    fn at(code: &str) -> Location {
        Location { country: country(code), basis: LegalBasis::of(country(code)) }
    }

    fn day(text: &str) -> Timestamp {
        text.parse::<Day>().expect("a day").begins()
    }

    fn policy(clauses: &[&str]) -> Policy {
        Policy { clauses: clauses.iter().map(|clause| clause.parse().expect("a clause")).collect() }
    }

    #[test]
    fn texts_are_read_as_they_were_written_and_others_are_refused() {
        for text in ["personal:home,eea,adequacy,GB", "public:PT", "special:eea"] {
            assert_eq!(text.parse::<Clause>().expect(text).to_string(), text);
        }

        for text in ["eea", "adequacy", "adequacy:2031-12-27", "none"] {
            assert_eq!(text.parse::<LegalBasis>().expect(text).to_string(), text);
        }

        for bad in ["", "personal", "personal:", "secret:eea", "personal:gb", "personal:eea,,PT"] {
            assert!(bad.parse::<Clause>().is_err(), "{bad:?}");
        }

        for bad in ["2031-2-29", "2031-02-29", "1969-12-31", "2031-12-27T00:00", "+031-12-27", ""] {
            assert_eq!(bad.parse::<Day>(), Err(ResidencyError::Day), "{bad:?}");
        }

        let json = serde_json::to_string(&Policy::default()).expect("a policy is plain text");
        assert_eq!(json, r#"{"clauses":["personal:home,eea,adequacy"]}"#);
        assert_eq!(serde_json::from_str::<Policy>(&json).expect("it reads itself"), Policy::default());
    }

    #[test]
    fn a_decision_holds_until_the_day_on_which_it_ends() {
        let data = Data { class: DataClass::Personal, home: country("PT") };
        let before = Timestamp(day("2031-12-27").0 - 1);
        assert_eq!(Day::of(before).to_string(), "2031-12-26");

        let policy = Policy::default();
        assert_eq!(policy.forbids(data, at("GB"), before), None);

        let forbidden = policy.forbids(data, at("GB"), day("2031-12-27")).expect("it has ended");
        assert_eq!(
            forbidden.to_string(),
            "clause 1: personal and special data only in the city's own country, the EEA and countries with an \
             adequacy decision"
        );

        // A British city may store its own data in the United Kingdom.
        let own = Data { home: country("GB"), ..data };
        assert_eq!(policy.forbids(own, at("GB"), day("2040-01-01")), None);
    }

    #[test]
    fn every_clause_about_a_class_holds_for_it_and_for_what_is_more_sensitive() {
        let policy = policy(&["internal:eea,US", "personal:eea", "special:PT"]);
        let clause = |class, code| {
            let data = Data { class, home: country("PT") };
            policy.forbids(data, at(code), Timestamp(0)).map_or(0, |forbidden| forbidden.clause)
        };

        let rows = [
            (DataClass::Public, [0, 0, 0, 0]),
            (DataClass::Internal, [0, 0, 0, 1]),
            (DataClass::Personal, [0, 0, 2, 1]),
            (DataClass::Special, [0, 3, 2, 1]),
        ];
        for (class, expected) in rows {
            assert_eq!(["PT", "ES", "US", "GB"].map(|code| clause(class, code)), expected, "{class}");
        }
        assert!(!policy.concerns(DataClass::Public) && policy.concerns(DataClass::Internal));
    }
}
