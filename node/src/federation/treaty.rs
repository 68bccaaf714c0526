//! Signs and verifies [treaties](scp_state::treaty). A signature is a node's, whose certificate shows that the city's CA
//! vouched for it on that day.

use std::net::SocketAddr;

use data_encoding::BASE64;
use ed25519_dalek::{Signature, VerifyingKey};
use scp_client::{input::text, v1::Time};
use scp_mesh::{Identity, certificate};
use scp_model::{CityId, Country, Name, Timestamp};
use scp_state::treaty::{self, Signatory, Signed, SignedTreaty};
pub use scp_state::treaty::{Party, TreatyError, offer};

/// Domain separator, which keeps a treaty signature from being valid for anything else that a node signs.
const DOMAIN: &[u8] = b"scp treaty 1\0";

/// The city that signs a treaty, and the node whose key makes the signature.
pub struct Signer<'a> {
    pub identity: &'a Identity,
    pub city: Name,
    pub id: CityId,
    pub country: Country,
    pub addresses: Vec<SocketAddr>,
    /// The user who signs.
    pub by: &'a str,
    pub now: Timestamp,
}

impl Signatory for Signer<'_> {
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

    fn verify(&self, party: &Party, signed: &Signed, text: &str) -> Result<(), Box<dyn std::error::Error>> {
        let authority = certificate::from_pem(&party.authority)?;
        if certificate::fingerprint(&authority) != party.key {
            return Err("the key that is named is not that of the authority".into());
        }

        let bytes = |text: &str| BASE64.decode(text.as_bytes());
        let leaf = certificate::issued_by(&bytes(&signed.certificate)?, &authority)?;
        let at: Time = signed.at.parse()?;
        if !leaf.is_valid_at(at.0) {
            return Err("its certificate was not valid on that day".into());
        }

        let signature = Signature::from_slice(&bytes(&signed.signature)?)?;
        let key = VerifyingKey::from_bytes(&leaf.public_key.0)?;
        let message = [DOMAIN, text.as_bytes()].concat();
        key.verify_strict(&message, &signature).map_err(|_| "the text is not the one that was signed".into())
    }
}

/// Checks a treaty that the other city signed, in whichever encoding it was saved, and signs it if this city has not yet.
pub fn accept(
    given: &str,
    controller: Option<&str>,
    signer: &Signer<'_>,
) -> Result<SignedTreaty, TreatyError> {
    let given = text::decode(given.as_bytes()).map_err(|error| TreatyError::Unreadable(error.to_string()))?;
    treaty::accept(&given, controller, signer)
}

#[cfg(test)]
mod tests {
    use scp_mesh::{Authority, NodeKey, authority::Subject};
    use scp_model::{
        compliance::residency::{DataClass, Day},
        treaty::Question,
    };
    use scp_state::treaty::TreatyTerms;
    use uuid::Uuid;

    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    struct Signatory {
        identity: Identity,
        name: Name,
        id: CityId,
    }

    impl Signatory {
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
        let (agueda, valladolid) = (Signatory::new("agueda"), Signatory::new("valladolid"));
        let offer = offer(terms(), "Câmara \"Municipal\"", &agueda.signer());
        let there = accept(&offer, Some("Ayuntamiento"), &valladolid.signer()).expect("it is good");
        assert_eq!((there.name.as_str(), there.treaty.city), ("agueda", agueda.id));
        assert_eq!(there.treaty.controller, "Câmara \"Municipal\"");

        let here = accept(&there.treaty.document, None, &agueda.signer()).expect("it is good");
        assert_eq!((here.name.as_str(), here.treaty.city), ("valladolid", valladolid.id));
        assert_eq!(here.treaty.document, there.treaty.document);

        // Add a BOM, trailing spaces and CRLF, as mail clients and Windows editors do.
        let mailed = format!("\u{feff}{}\r\n\r\n", there.treaty.document.replace('\n', " \r\n"));
        assert_eq!(accept(&mailed, None, &agueda.signer()), Ok(here));
    }

    #[test]
    fn a_text_that_was_changed_is_refused_and_so_is_anothers() {
        let (agueda, valladolid) = (Signatory::new("agueda"), Signatory::new("valladolid"));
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

        // People read the treaty's comments too, so the signature must cover them.
        let comment = signed.replacen("Nobody\n# changes anything", "Everybody\n# changes anything", 1);
        assert!(comment != signed, "the sentence is there");
        assert!(matches!(refused(&comment), TreatyError::Changed { line: 3, .. }));
        assert!(matches!(refused(&offer), TreatyError::OwnOffer(_)));
        assert!(matches!(refused("Dear colleague"), TreatyError::Unreadable(_)));

        let stranger = Signatory::new("manchester");
        let refused = accept(&signed, Some("x"), &stranger.signer()).expect_err("it is between others");
        assert!(matches!(refused, TreatyError::NotOurs(..)), "{refused}");

        // A city with the same name but another CA is a different city.
        let other = Signatory::new("valladolid");
        let refused = accept(&signed, Some("x"), &other.signer()).expect_err("it is between others");
        assert!(matches!(refused, TreatyError::NotOurs(..)), "{refused}");
    }
}
