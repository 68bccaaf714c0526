//! The text of a treaty between two cities, and its signatures.
//!
//! ```text
//! Águeda: terms, identity, signature ──file──▶ Valladolid: identity, signature ──file──▶ Águeda stores it, too
//! ```
//! People read exactly the text that is signed: a text is accepted only if its parsed contents render to the same text, so
//! no part of it is without effect. The caller creates and verifies the signatures: see [`Signatory`].

use std::{collections::BTreeSet, fmt::Write as _, net::SocketAddr};

use scp_model::{
    CityId, Country, Digest, Name, Timestamp,
    compliance::residency::{DataClass, Day},
    treaty::{Question, Treaty},
};
use serde::Deserialize;
use toml::Value;

const PREAMBLE: &str = "\
# Treaty between two cities, each with a cloud of its own
#
# It holds in both directions. People of one city may ask the other one what is named here, if they may ask it at home. Nobody
# changes anything in the other city. Each city goes on by its own laws, and can suspend or leave the treaty at any time.
# Whoever changes a word of this text makes it void.
";

/// Why a treaty's text is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TreatyError {
    #[error("this is not the text of a treaty: {0}")]
    Unreadable(String),
    #[error("line {line} of the treaty was changed after it was signed; it was: {was}")]
    Changed { line: usize, was: String },
    #[error("the signature of {city} is not good: {why}")]
    Signature { city: Name, why: String },
    #[error("the treaty is between {0} and {1}, and this city is {2}")]
    NotOurs(Name, Name, Name),
    #[error("this is what this city itself offers: send it to {0}, and accept here what comes back")]
    OwnOffer(Name),
    #[error(
        "who answers for the data in this city has to be named: --controller \"Town hall, street, place\""
    )]
    NoController,
    #[error("{0}")]
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    terms: Terms,
    offered: Party,
    accepted: Option<Party>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Terms {
    with: Name,
    questions: Vec<String>,
    data: DataClass,
    questions_a_minute: u32,
    until: Day,
}

/// One of the two cities of a treaty.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Party {
    pub city: Name,
    pub country: Country,
    pub controller: String,
    pub id: CityId,
    pub addresses: Vec<SocketAddr>,
    #[serde(deserialize_with = "from_text")]
    pub key: Digest,
    pub authority: String,
    pub signed: Option<Signed>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Signed {
    pub by: String,
    pub at: String,
    pub certificate: String,
    pub signature: String,
}

fn from_text<'de, D: serde::Deserializer<'de>>(text: D) -> Result<Digest, D::Error> {
    String::deserialize(text)?.parse().map_err(serde::de::Error::custom)
}

/// The proposed terms of a treaty between two cities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TreatyTerms {
    /// The invited city.
    pub with: Name,
    pub questions: BTreeSet<Question>,
    pub data: DataClass,
    pub questions_a_minute: u32,
    pub until: Timestamp,
}

/// A treaty that both cities have signed, with the other city's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedTreaty {
    pub name: Name,
    pub treaty: Treaty,
}

/// The cryptography of a city that offers or accepts a treaty.
pub trait Signatory {
    /// This city as a party that has not signed yet.
    fn party(&self, controller: &str) -> Party;
    fn sign(&self, text: &str) -> Signed;
    /// Whether `signed` is that party's signature of `text`; if not, the reason.
    fn verify(&self, party: &Party, signed: &Signed, text: &str) -> Result<(), Box<dyn std::error::Error>>;
}

/// Writes and signs a treaty for another city to accept.
pub fn offer(terms: TreatyTerms, controller: &str, signer: &dyn Signatory) -> String {
    let terms = Terms {
        with: terms.with,
        questions: terms.questions.iter().map(|question| question.word().to_owned()).collect(),
        data: terms.data,
        questions_a_minute: terms.questions_a_minute,
        until: Day::of(terms.until),
    };

    let mut document = Document { terms, offered: signer.party(controller), accepted: None };
    document.offered.signed = Some(signer.sign(&write(&document)));
    write(&document)
}

/// Verifies a treaty that the other city has signed, and adds this city's signature if it is missing.
pub fn accept(
    text: &str,
    controller: Option<&str>,
    signer: &dyn Signatory,
) -> Result<SignedTreaty, TreatyError> {
    let mut document = read(text)?;
    document.check(signer)?;

    let own = signer.party(controller.unwrap_or_default());
    let offered = &document.offered;
    let with = document.terms.with.clone();
    let is_ours = |party: &Party| party.id == own.id;
    let other = match &document.accepted {
        None if is_ours(offered) => return Err(TreatyError::OwnOffer(with)),
        None if with == own.city => {
            let other = offered.clone();
            document.accepted = Some(signer.party(controller.ok_or(TreatyError::NoController)?));
            let signed = signer.sign(&write(&document));
            document.accepted.as_mut().expect("it was just put there").signed = Some(signed);
            other
        }
        None => return Err(TreatyError::NotOurs(offered.city.clone(), with, own.city.clone())),
        Some(accepted) if is_ours(accepted) => offered.clone(),
        Some(accepted) if is_ours(offered) => accepted.clone(),
        Some(accepted) => {
            let first = offered.city.clone();
            let second = accepted.city.clone();
            return Err(TreatyError::NotOurs(first, second, own.city.clone()));
        }
    };

    let parse_question = |word: &String| {
        Question::from_word(word).ok_or_else(|| {
            TreatyError::Unreadable(format!("{word:?} is no question that this release knows"))
        })
    };
    let questions: Result<BTreeSet<Question>, _> =
        document.terms.questions.iter().map(parse_question).collect();

    let treaty = Treaty {
        city: other.id,
        country: other.country,
        controller: other.controller,
        authority: other.authority,
        key: other.key,
        addresses: other.addresses,
        questions: questions?,
        data: document.terms.data,
        questions_a_minute: document.terms.questions_a_minute,
        until: document.terms.until.begins(),
        is_suspended: false,
        document: write(&document),
        has_new_authority: false,
    };

    Ok(SignedTreaty { name: other.city, treaty })
}

/// When a stored treaty was offered, according to its text. Of two treaties between two cities, the later
/// offer applies.
pub fn offered_at(document: &str) -> Option<String> {
    Some(read(document).ok()?.offered.signed?.at)
}

fn read(given: &str) -> Result<Document, TreatyError> {
    // Mail programs add spaces and empty lines at the end.
    let given: Vec<&str> = given.trim().lines().map(str::trim_end).collect();
    let document: Document = toml::from_str(&given.join("\n"))
        .map_err(|error| TreatyError::Unreadable(error.message().to_owned()))?;

    let rendered = write(&document);
    let rendered: Vec<&str> = rendered.trim().lines().collect();
    let line_count = given.len().max(rendered.len());
    let first_difference = (0..line_count).find(|at| given.get(*at) != rendered.get(*at));
    let Some(at) = first_difference else { return Ok(document) };

    let was = match rendered.get(at) {
        Some(line) => format!("{line:?}"),
        None => "nothing".into(),
    };
    Err(TreatyError::Changed { line: at + 1, was })
}

fn write(document: &Document) -> String {
    let Document { terms, offered, accepted } = document;
    let list = |texts: Vec<String>| Value::from(texts).to_string();
    let mut text = PREAMBLE.to_owned();

    // A treaty without `apps` must keep exactly the text that release 0.2 signed.
    let mut questions =
        "status: how the cloud is. nodes: its servers. images: public disks, which may be copied. projects: what is in them."
            .to_owned();
    if terms.questions.iter().any(|word| word == Question::Apps.word()) {
        questions.push_str("\n# apps: published applications, which may be installed.");
    }

    if terms.questions.iter().any(|word| word == Question::Backups.word()) {
        questions.push_str(
            "\n# backups: a city may store encrypted backups in the other, which keeps them until their retention ends, also\n\
             # after the treaty has ended.",
        );
    }

    let entries = [
        ("Who is invited.", "with", Value::from(terms.with.as_str()).to_string()),
        (&questions, "questions", list(terms.questions.clone())),
        (
            "Only about projects whose data is no more sensitive: public, internal, personal, special.",
            "data",
            Value::from(terms.data.word()).to_string(),
        ),
        ("Each server answers so many.", "questions_a_minute", terms.questions_a_minute.to_string()),
        ("The treaty ends when this day begins.", "until", Value::from(terms.until.to_string()).to_string()),
    ];

    text.push_str("\n[terms]\n");
    for (about, name, value) in entries {
        write!(text, "# {about}\n{name} = {value}\n").expect("a text takes all that is written");
    }
    write_party(&mut text, "offered", offered);

    if let Some(accepted) = accepted {
        write_party(&mut text, "accepted", accepted);
    }

    text
}

fn write_party(text: &mut String, role: &str, party: &Party) {
    let string = |text: &str| Value::from(text).to_string();
    let addresses: Vec<String> = party.addresses.iter().map(ToString::to_string).collect();
    let Party { city, country, id, key, .. } = party;

    let controller = string(&party.controller);
    let authority = party.authority.trim();
    write!(
        text,
        "\n[{role}]\ncity = {}\ncountry = \"{country}\"\n# Who answers for the data there.\ncontroller = {controller}\nid = \
         \"{id}\"\naddresses = {}\n# Compare this with the other administrator, by telephone.\nkey = \"{key}\"\nauthority = \
         \"\"\"\n{authority}\n\"\"\"\n",
        string(city.as_str()),
        Value::from(addresses),
    )
    .expect("a text takes all that is written");

    if let Some(Signed { by, at, certificate, signature }) = &party.signed {
        write!(
            text,
            "\n[{role}.signed]\nby = {}\nat = {}\ncertificate = {}\nsignature = {}\n",
            string(by),
            string(at),
            string(certificate),
            string(signature)
        )
        .expect("a text takes all that is written");
    }
}

impl Document {
    /// Checks that each city signed the text that precedes its signature.
    fn check(&self, signer: &dyn Signatory) -> Result<(), TreatyError> {
        let check = |party: &Party, signed: Option<&Signed>, text: &str| {
            let verified = signed
                .ok_or("it is missing".into())
                .and_then(|signature| signer.verify(party, signature, text));
            verified.map_err(|why| TreatyError::Signature { city: party.city.clone(), why: why.to_string() })
        };

        let mut unsigned = Self { accepted: None, ..self.clone() };
        let offered = unsigned.offered.signed.take();
        check(&self.offered, offered.as_ref(), &write(&unsigned))?;

        let Some(accepted) = &self.accepted else { return Ok(()) };
        if accepted.city != self.terms.with {
            return Err(TreatyError::Unreadable(format!(
                "{} was invited, and {} accepted",
                self.terms.with, accepted.city
            )));
        }

        let mut unsigned = self.clone();
        let signed = unsigned.accepted.as_mut().and_then(|accepted| accepted.signed.take());
        check(accepted, signed.as_ref(), &write(&unsigned))
    }
}
