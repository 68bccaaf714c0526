//! A node's HTTPS key and certificate, on the curve P-256 because browsers do not accept ed25519.
//!
//! ```text
//! node: a new key ── public key ───▶ any voter: https_authority(…) certifies it for the names in the state
//!       DIR/https.pem ◀── certificate, CA certificate
//! ```
//! The city's CA signs the certificate. In a city founded by release 0.1, browsers reject that CA, so a second CA signs. Its
//! key is derived from the city key: every voter computes the same key, and nothing is stored.

use p256::pkcs8::EncodePrivateKey;
use rcgen::{DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use scp_model::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{
    authority::{
        AUTHORITY_VALIDITY_MS, Authority, AuthorityError, BACKDATE_MS, CityKey, Service, Subject, issue_error,
    },
    certificate::{self, CertificateError},
};

/// A point on P-256: 0x04 and two numbers of 32 bytes.
const POINT_BYTES: usize = 65;

/// The HTTPS certificate that a voter has issued, with its CA's certificate, both in PEM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpsPapers {
    pub certificate: String,
    /// The CA certificate that clients have to trust.
    pub authority: String,
}

/// The CA that signs for HTTPS: the city's own, if browsers accept it.
pub fn https_authority(authority: Authority, key: &CityKey) -> Result<Authority, AuthorityError> {
    if authority.suits_browsers() {
        return Ok(authority);
    }

    let secret = Sha256::new().chain_update("scp https authority").chain_update(key.bytes()).finalize();
    let failed = |error: &dyn std::fmt::Display| AuthorityError::Issue { why: error.to_string() };
    let secret = p256::SecretKey::from_slice(&secret).map_err(|error| failed(&error))?;
    let secret = secret.to_pkcs8_der().map_err(|error| failed(&error))?;
    let pair = KeyPair::try_from(secret.as_bytes()).map_err(issue_error)?;
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, format!("HTTPS of {}", authority.city()));

    // Use a fixed start of validity, so that every voter creates the same certificate, at whatever time.
    let (from, _) = certificate::validity(authority.certificate()).map_err(|error| failed(&error))?;
    Authority::with_key(authority.city(), names, pair, from.plus_ms(BACKDATE_MS), AUTHORITY_VALIDITY_MS)
}

/// The public half of a node's key for HTTPS.
struct Point(Vec<u8>);

impl Point {
    fn new(bytes: &[u8]) -> Result<Self, AuthorityError> {
        if bytes.len() != POINT_BYTES || bytes[0] != 4 {
            return Err(AuthorityError::Issue { why: "the key is not on the curve P-256".into() });
        }
        Ok(Self(bytes.to_vec()))
    }
}

impl PublicKeyData for Point {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// Certifies a node's key for HTTPS, with the names of the subject.
pub fn issue(
    authority: &Authority,
    point: &[u8],
    subject: &Subject,
    now: Timestamp,
) -> Result<HttpsPapers, AuthorityError> {
    let certificate = authority.certify(&Point::new(point)?, subject, now)?;
    Ok(HttpsPapers { certificate, authority: authority.certificate_pem().to_owned() })
}

/// Issues the certificate that a node presents on behalf of a tenant's service, such as a database.
pub fn issue_for_service(
    authority: &Authority,
    point: &[u8],
    service: &Service,
    now: Timestamp,
) -> Result<HttpsPapers, AuthorityError> {
    let certificate = authority.certify_service(&Point::new(point)?, service, now)?;
    Ok(HttpsPapers { certificate, authority: authority.certificate_pem().to_owned() })
}

/// A key that has no certificate yet.
pub struct HttpsKey(KeyPair);

impl HttpsKey {
    pub fn generate() -> Result<Self, AuthorityError> {
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map(Self).map_err(issue_error)
    }

    /// The public key, which a voter certifies.
    pub fn public_half(&self) -> &[u8] {
        self.0.der_bytes()
    }
}

/// A key with its certificate and the authority's.
pub struct HttpsIdentity {
    pem: String,
    key: PrivateKeyDer<'static>,
    /// The certificate, any cross-certificates, and the CA.
    chain: Vec<CertificateDer<'static>>,
    validity: (Timestamp, Timestamp),
}

impl HttpsIdentity {
    pub fn new(key: &HttpsKey, papers: &HttpsPapers) -> Result<Self, CertificateError> {
        Self::from_pem(
            &[key.0.serialize_pem(), papers.certificate.clone(), papers.authority.clone()].concat(),
        )
    }

    /// Parses the output of [`HttpsIdentity::pem`].
    pub fn from_pem(pem: &str) -> Result<Self, CertificateError> {
        let malformed = |_| CertificateError::Malformed;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(malformed)?;
        let chain = certificate::all_from_pem(pem)?;
        let [leaf, .., authority] = &chain[..] else { return Err(CertificateError::Malformed) };

        let pair = KeyPair::try_from(&key).map_err(|_| CertificateError::KeyType)?;
        if certificate::leaf_key(leaf, authority)? != pair.der_bytes() {
            return Err(CertificateError::KeyType);
        }

        let validity = certificate::validity(&chain[0])?;
        Ok(Self { pem: pem.to_owned(), key, chain, validity })
    }

    /// The key, the certificate and the CA, concatenated as PEM.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.chain.clone()
    }

    pub fn authority_der(&self) -> &CertificateDer<'static> {
        &self.chain[self.chain.len() - 1]
    }

    pub fn authority_pem(&self) -> String {
        let lines = self.pem.rfind("-----BEGIN CERTIFICATE").map_or("", |at| &self.pem[at..]);
        lines.split_inclusive("-----END CERTIFICATE-----\n").next().unwrap_or_default().to_owned()
    }

    pub fn has_addresses(&self, addresses: &[std::net::IpAddr]) -> bool {
        certificate::has_addresses(&self.chain[0], addresses)
    }

    pub fn to_tls(&self) -> PrivateKeyDer<'static> {
        self.key.clone_key()
    }

    /// Whether the certificate needs renewal: half of its lifetime is over, or it is not valid yet.
    pub fn is_due(&self, now: Timestamp) -> bool {
        let (from, until) = self.validity;
        now < from || now.since_ms(from) >= until.since_ms(from) / 2
    }
}

#[cfg(test)]
mod tests {
    use rcgen::PKCS_ED25519;
    use scp_model::{CityId, Name};

    use super::*;
    use crate::NodeKey;

    const NOW: Timestamp = Timestamp(1_767_225_600_000);
    const DAY_MS: u64 = 24 * 3600 * 1000;

    /// Creates a CA as release 0.1 did.
    fn old() -> Authority {
        let pair = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
        Authority::with_key(CityId::from_u128(1), DistinguishedName::new(), pair, NOW, AUTHORITY_VALIDITY_MS)
            .expect("made")
    }

    #[test]
    fn an_authority_that_was_made_by_a_wrong_clock_is_good_once_that_is_right() {
        let name = "agueda".parse().expect("a name");
        for wrong in [Timestamp(DAY_MS), NOW.plus_ms(3_650 * DAY_MS)] {
            let authority = Authority::create(CityId::from_u128(1), &name, wrong).expect("made");
            let (from, until) = certificate::validity(authority.certificate()).expect("it has dates");
            assert!(from <= NOW.min(wrong) && NOW.max(wrong).plus_ms(AUTHORITY_VALIDITY_MS) <= until);
        }
    }

    fn papers(authority: &Authority, key: &HttpsKey) -> HttpsPapers {
        let public_key = NodeKey::generate().expect("a key").public_key();
        let subject = Subject { public_key, name: Name::new("n1").expect("a name"), addresses: vec![] };
        issue(authority, key.public_half(), &subject, NOW).expect("it is certified")
    }

    #[test]
    fn all_voters_of_an_old_city_have_one_authority_for_browsers() {
        let (city_key, key) =
            (CityKey::generate().expect("randomness"), HttpsKey::generate().expect("a key"));
        let old = old();
        let sealed = old.seal(&city_key).expect("it is sealed");
        let again = Authority::unseal(old.city(), old.certificate_pem(), &sealed, &city_key).expect("opens");
        let first = https_authority(old, &city_key).expect("made");
        let second = https_authority(again, &city_key).expect("made");
        assert!(first.suits_browsers());

        // The two CA certificates differ only in their signatures, so each verifies what the other issued.
        let mixed = HttpsPapers { authority: second.certificate_pem().to_owned(), ..papers(&first, &key) };
        assert!(HttpsIdentity::new(&key, &mixed).is_ok());
    }

    #[test]
    fn the_derived_authority_has_the_public_key_that_openssl_computes() {
        let authority = https_authority(old(), &CityKey::from_bytes([7; 32])).expect("made");
        let point = certificate::authority_key(authority.certificate()).expect("it is a CA");
        let expected = "0429a9527fc96d9a01c6dadd867de31cfaa6220232aca2993df4c9385fb33c9a01\
            1b801fa2edbc184a7524d31550fa850e4179c144608de349191e31964cdbf04b";
        assert_eq!(data_encoding::HEXLOWER.encode(&point), expected);
    }

    #[test]
    fn an_authority_that_suits_browsers_signs_for_https_itself() {
        let name = Name::new("Oeiras").expect("a name");
        let authority = Authority::create(CityId::from_u128(1), &name, NOW).expect("made");
        let (own, key) = (authority.fingerprint(), CityKey::generate().expect("randomness"));
        assert_eq!(https_authority(authority, &key).expect("it is there").fingerprint(), own);
    }

    #[test]
    fn what_was_kept_is_read_and_renewed_at_half_of_its_life() {
        let (key, other) = (HttpsKey::generate().expect("a key"), HttpsKey::generate().expect("a key"));
        let city_key = CityKey::generate().expect("randomness");
        let papers = papers(&https_authority(old(), &city_key).expect("made"), &key);
        let kept = HttpsIdentity::from_pem(HttpsIdentity::new(&key, &papers).expect("it fits").pem());
        let kept = kept.expect("it is read");
        assert!(!kept.is_due(NOW) && !kept.is_due(NOW.plus_ms(3 * DAY_MS)));
        assert!(kept.is_due(NOW.plus_ms(4 * DAY_MS)) && kept.is_due(Timestamp(0)));
        assert!(HttpsIdentity::new(&other, &papers).is_err(), "it was issued for another key");

        let cut = &kept.pem()[..kept.pem().len() / 2];
        assert!(HttpsIdentity::from_pem(cut).is_err());
    }
}
