//! The text of a treaty between two cities, and its signatures.
//!
//! ```text
//! Águeda: terms, itself, signature ──file──▶ Valladolid: itself, signature ──file──▶ Águeda keeps it, too
//! ```
//! People read the very words that are signed: a text is taken only as it would be written again from what it says, so that
//! nothing in it is decoration. A signature is a node's, whose certificate shows that the city's authority vouched for it on
//! that day.

use std::{collections::BTreeSet, fmt::Write as _, net::SocketAddr};

use data_encoding::BASE64;
use ed25519_dalek::{Signature, VerifyingKey};
use scp_api::{
    cluster::{SignedTreaty, TreatyTerms},
    input::text,
    v1::Time,
};
use scp_mesh::{Identity, certificate};
use scp_model::{
    CityId, Country, Digest, Name, Timestamp,
    residency::{DataClass, Day},
    treaty::{Question, Treaty},
};
use serde::Deserialize;
use toml::Value;

/// Keeps a signature from being any other thing that a node signs.
const DOMAIN: &[u8] = b"scp treaty 1\0";

const PREAMBLE: &str = "\
# Treaty between two cities, each with a cloud of its own
#
# It holds in both directions. People of one city may ask the other one what is named here, if they may ask it at home. Nobody
# changes anything in the other city. Each city goes on by its own laws, and can suspend or leave the treaty at any time.
# Whoever changes a word of this text makes it void.
";

/// Why a text is not taken.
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

/// One of the cities.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Party {
    city: Name,
    country: Country,
    controller: String,
    id: CityId,
    addresses: Vec<SocketAddr>,
    #[serde(deserialize_with = "from_text")]
    key: Digest,
    authority: String,
    signed: Option<Signed>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Signed {
    by: String,
    at: String,
    certificate: String,
    signature: String,
}

fn from_text<'de, D: serde::Deserializer<'de>>(text: D) -> Result<Digest, D::Error> {
    String::deserialize(text)?.parse().map_err(serde::de::Error::custom)
}

/// The city that signs, with one of its nodes.
pub struct Signer<'a> {
    pub identity: &'a Identity,
    pub city: Name,
    pub id: CityId,
    pub country: Country,
    pub addresses: Vec<SocketAddr>,
    /// The user.
    pub by: &'a str,
    pub now: Timestamp,
}

impl Signer<'_> {
    fn party(&self, controller: &str) -> Party {
        Party {
            city: self.city.clone(),
            country: self.country,
            controller: controller.to_owned(),
            id: self.id,
            addresses: self.addresses.clone(),
            key: certificate::fingerprint(self.identity.authority_der()),
            authority: self.identity.authority_pem().trim().replace('\r', "") + "\n",
            signed: None,
        }
    }

    fn sign(&self, text: &str) -> Signed {
        let signature = self.identity.key.sign(&[DOMAIN, text.as_bytes()].concat());
        Signed {
            by: self.by.to_owned(),
            at: Time(self.now).to_string(),
            certificate: BASE64.encode(&self.identity.chain()[0]),
            signature: BASE64.encode(&signature),
        }
    }
}

/// A treaty for another city to accept.
pub fn offer(terms: TreatyTerms, controller: &str, signer: &Signer<'_>) -> String {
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

/// Checks a treaty that the other city signed, and signs it where this one has not yet.
pub fn accept(
    text: &str,
    controller: Option<&str>,
    signer: &Signer<'_>,
) -> Result<SignedTreaty, TreatyError> {
    let mut document = read(text)?;
    document.check()?;
    let (offered, with) = (&document.offered, document.terms.with.clone());
    let is_ours = |party: &Party| party.id == signer.id;
    let other = match &document.accepted {
        None if is_ours(offered) => return Err(TreatyError::OwnOffer(with)),
        None if with == signer.city => {
            let other = offered.clone();
            document.accepted = Some(signer.party(controller.ok_or(TreatyError::NoController)?));
            let signed = signer.sign(&write(&document));
            document.accepted.as_mut().expect("it was just put there").signed = Some(signed);
            other
        }
        None => return Err(TreatyError::NotOurs(offered.city.clone(), with, signer.city.clone())),
        Some(accepted) if is_ours(accepted) => offered.clone(),
        Some(accepted) if is_ours(offered) => accepted.clone(),
        Some(accepted) => {
            let (first, second) = (offered.city.clone(), accepted.city.clone());
            return Err(TreatyError::NotOurs(first, second, signer.city.clone()));
        }
    };
    let question = |word: &String| {
        Question::from_word(word).ok_or_else(|| {
            TreatyError::Unreadable(format!("{word:?} is no question that this release knows"))
        })
    };
    let questions: Result<BTreeSet<Question>, _> = document.terms.questions.iter().map(question).collect();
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
    };
    Ok(SignedTreaty { name: other.city, treaty })
}

fn read(outside: &str) -> Result<Document, TreatyError> {
    let unreadable = |why: String| TreatyError::Unreadable(why);
    let given = text::decode(outside.as_bytes()).map_err(|error| unreadable(error.to_string()))?;
    // Mail programs add spaces and empty lines at the end.
    let given: Vec<&str> = given.trim().lines().map(str::trim_end).collect();
    let document: Document =
        toml::from_str(&given.join("\n")).map_err(|error| unreadable(error.message().to_owned()))?;
    let meant = write(&document);
    let meant: Vec<&str> = meant.trim().lines().collect();
    let lines = given.len().max(meant.len());
    match (0..lines).find(|at| given.get(*at) != meant.get(*at)) {
        None => Ok(document),
        Some(at) => Err(TreatyError::Changed {
            line: at + 1,
            was: meant.get(at).map_or_else(|| "nothing".into(), |line| format!("{line:?}")),
        }),
    }
}

fn write(document: &Document) -> String {
    let Document { terms, offered, accepted } = document;
    let list = |texts: Vec<String>| Value::from(texts).to_string();
    let mut text = PREAMBLE.to_owned();
    let words = [
        ("Who is invited.", "with", Value::from(terms.with.as_str()).to_string()),
        (
            "status: how the cloud is. nodes: its servers. images: public disks, which may be copied. projects: what is in them.",
            "questions",
            list(terms.questions.clone()),
        ),
        (
            "Only about projects whose data is no more sensitive: public, internal, personal, special.",
            "data",
            Value::from(terms.data.word()).to_string(),
        ),
        ("Each server answers so many.", "questions_a_minute", terms.questions_a_minute.to_string()),
        ("The treaty ends when this day begins.", "until", Value::from(terms.until.to_string()).to_string()),
    ];
    text.push_str("\n[terms]\n");
    for (about, name, value) in words {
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
    let (controller, authority) = (string(&party.controller), party.authority.trim());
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
    /// That each city signed what stands before its signature.
    fn check(&self) -> Result<(), TreatyError> {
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

fn check(party: &Party, signed: Option<&Signed>, text: &str) -> Result<(), TreatyError> {
    let bad = |why: String| TreatyError::Signature { city: party.city.clone(), why };
    let signed = signed.ok_or_else(|| bad("it is missing".into()))?;
    let authority = certificate::from_pem(&party.authority).map_err(|error| bad(error.to_string()))?;
    if certificate::fingerprint(&authority) != party.key {
        return Err(bad("the key that is named is not that of the authority".into()));
    }
    let bytes = |text: &str| BASE64.decode(text.as_bytes()).map_err(|error| bad(error.to_string()));
    let leaf = certificate::issued_by(&bytes(&signed.certificate)?, &authority);
    let leaf = leaf.map_err(|error| bad(error.to_string()))?;
    let at: Time = signed.at.parse().map_err(bad)?;
    if !leaf.is_valid_at(at.0) {
        return Err(bad("its certificate was not valid on that day".into()));
    }
    let signature =
        Signature::from_slice(&bytes(&signed.signature)?).map_err(|error| bad(error.to_string()))?;
    let key = VerifyingKey::from_bytes(&leaf.public_key.0).map_err(|error| bad(error.to_string()))?;
    let message = [DOMAIN, text.as_bytes()].concat();
    key.verify_strict(&message, &signature).map_err(|_| bad("the text is not the one that was signed".into()))
}

#[cfg(test)]
mod tests {
    use scp_mesh::{Authority, NodeKey, authority::Subject};
    use uuid::Uuid;

    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    struct City {
        identity: Identity,
        name: Name,
        id: CityId,
    }

    impl City {
        fn new(name: &str) -> Self {
            let (id, name) = (CityId(Uuid::new_v4()), Name::new(name).expect("a name"));
            let authority = Authority::create(id, &name, NOW).expect("an authority");
            let key = NodeKey::generate().expect("a key");
            let subject = Subject { public_key: key.public_key(), name: name.clone(), addresses: vec![] };
            let certificate = authority.issue(&subject, NOW).expect("a certificate");
            let identity = Identity::new(key, &certificate, authority.certificate_pem()).expect("they fit");
            Self { identity, name, id }
        }

        fn signer(&self) -> Signer<'_> {
            Signer {
                identity: &self.identity,
                city: self.name.clone(),
                id: self.id,
                country: "PT".parse().expect("a country"),
                addresses: vec!["192.0.2.1:7600".parse().expect("an address")],
                by: "ana",
                now: NOW,
            }
        }
    }

    fn terms() -> TreatyTerms {
        TreatyTerms {
            with: Name::new("valladolid").expect("a name"),
            questions: [Question::Status, Question::Projects].into(),
            data: DataClass::Internal,
            questions_a_minute: 600,
            until: "2099-12-31".parse::<Day>().expect("a day").begins(),
        }
    }

    #[test]
    fn both_cities_keep_the_text_that_both_signed() {
        let (agueda, valladolid) = (City::new("agueda"), City::new("valladolid"));
        let offer = offer(terms(), "Câmara \"Municipal\"", &agueda.signer());
        let there = accept(&offer, Some("Ayuntamiento"), &valladolid.signer()).expect("it is good");
        assert_eq!((there.name.as_str(), there.treaty.city), ("agueda", agueda.id));
        assert_eq!(there.treaty.controller, "Câmara \"Municipal\"");
        let here = accept(&there.treaty.document, None, &agueda.signer()).expect("it is good");
        assert_eq!((here.name.as_str(), here.treaty.city), ("valladolid", valladolid.id));
        assert_eq!(here.treaty.document, there.treaty.document);
        // As mail programs and editors of Windows leave it.
        let mailed = format!("\u{feff}{}\r\n\r\n", there.treaty.document.replace('\n', " \r\n"));
        assert_eq!(accept(&mailed, None, &agueda.signer()), Ok(here));
    }

    #[test]
    fn a_text_that_was_changed_is_refused_and_so_is_anothers() {
        let (agueda, valladolid) = (City::new("agueda"), City::new("valladolid"));
        let offer = offer(terms(), "Câmara", &agueda.signer());
        let signed =
            accept(&offer, Some("Ayuntamiento"), &valladolid.signer()).expect("it is good").treaty.document;
        let refused = |text: &str| accept(text, Some("x"), &agueda.signer()).expect_err("it is not good");
        for (from, to) in
            [("\"internal\"", "\"special\""), ("600", "601"), ("Ayuntamiento", "Alcalde"), ("2099", "2098")]
        {
            let changed = signed.replacen(from, to, 1);
            assert!(matches!(refused(&changed), TreatyError::Signature { .. }), "{to}");
        }
        // A comment is read by people, too.
        let comment = signed.replacen("Nobody\n# changes anything", "Everybody\n# changes anything", 1);
        assert!(comment != signed, "the sentence is there");
        assert!(matches!(refused(&comment), TreatyError::Changed { line: 3, .. }));
        assert!(matches!(refused(&offer), TreatyError::OwnOffer(_)));
        assert!(matches!(refused("Dear colleague"), TreatyError::Unreadable(_)));
        let stranger = City::new("manchester");
        let refused = accept(&signed, Some("x"), &stranger.signer()).expect_err("it is between others");
        assert!(matches!(refused, TreatyError::NotOurs(..)), "{refused}");
        // Another authority under the same name is another city.
        let other = City::new("valladolid");
        let refused = accept(&signed, Some("x"), &other.signer()).expect_err("it is between others");
        assert!(matches!(refused, TreatyError::NotOurs(..)), "{refused}");
    }
}
