//! The city's certificate authority (CA).
//!
//! `init` creates the CA. Its certificate is public and part of the state. Its private key is also in the state, sealed
//! (encrypted) with the *city key*, which only voters hold. Any voter can therefore issue certificates, and no snapshot, backup
//! or log reveals the key.
//!
//! ```text
//! sealed key:  | version 1 (1 byte) | nonce (12 bytes) | AES-256-GCM of the PKCS#8, tag (16 bytes) |
//! additional data: the city's id, so that one city's sealed key never decrypts as another's
//! ```
//!
//! The CA's key is on the curve P-256, so that browsers accept its signatures. Cities founded by release 0.1 have an ed25519
//! key, which browsers do not accept: there a second CA signs for HTTPS, see [`crate::https`].
//!
//! All signatures of one type, and all serial numbers, have a fixed length. Certificates with equal names therefore have equal
//! lengths, and so do a simulation's packets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PublicKeyData, SanType, SerialNumber,
    SignatureAlgorithm,
};
use ring::{
    aead,
    rand::{SecureRandom, SystemRandom},
};
use rustls::pki_types::{CertificateDer, DnsName};
use scp_model::{CityId, Digest, Name, NodeId, PublicKey, Timestamp, node::NodeProfile, tenancy::City};
use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;

use crate::certificate;

/// Validity of a node's certificate. It is renewed halfway through, so a node can be off for half a week
/// without its certificate expiring.
pub const NODE_VALIDITY_MS: u64 = 7 * 24 * 3600 * 1000;
/// Validity of the CA's certificate, which outlasts the servers.
pub const AUTHORITY_VALIDITY_MS: u64 = 20 * 365 * 24 * 3600 * 1000;
/// 2026-01-01. A new CA is valid from this date, and for its entire validity period, whatever the first
/// server's clock shows. A wrong clock is corrected later, but a CA with wrong dates would remain.
const AUTHORITY_START: Timestamp = Timestamp(1_767_225_600_000);
/// Certificates are valid from a little before they were issued, for peers whose clock is behind.
pub const BACKDATE_MS: u64 = 5 * 60 * 1000;

/// Why the CA cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthorityError {
    #[error("the system gives no randomness")]
    NoRandomness,
    /// The CA's key cannot be decrypted: the city key is another city's, or the bytes are damaged. The two
    /// cases cannot be distinguished.
    #[error("the authority's sealed key does not open with this city key")]
    Sealed,
    #[error("the authority's key and certificate do not belong together")]
    Mismatch,
    #[error("a certificate cannot be made: {why}")]
    Issue { why: String },
}

/// The key that decrypts the CA's private key. The voters hold it.
#[derive(Clone, PartialEq, Eq)]
pub struct CityKey([u8; 32]);

impl std::fmt::Debug for CityKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CityKey")
    }
}

impl CityKey {
    pub fn generate() -> Result<Self, AuthorityError> {
        let mut bytes = [0; 32];
        SystemRandom::new().fill(&mut bytes).map_err(|_| AuthorityError::NoRandomness)?;
        Ok(Self(bytes))
    }

    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

/// The contents of a certificate to issue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    pub public_key: PublicKey,
    pub name: Name,
    /// Addresses at which HTTPS clients reach the node; loopback is always added.
    pub addresses: Vec<IpAddr>,
}

impl Subject {
    /// Builds the subject from a node's profile.
    pub fn of(public_key: PublicKey, profile: &NodeProfile) -> Self {
        let addresses = vec![profile.mesh_address.ip(), profile.api_address.ip()];
        Self { public_key, name: profile.name.clone(), addresses }
    }

    pub fn node(&self) -> NodeId {
        certificate::node_id(&self.public_key)
    }
}

/// The names by which clients find a service that nodes provide for a tenant, such as a database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    pub names: Vec<String>,
    pub addresses: Vec<IpAddr>,
}

/// The CA, with its key unsealed.
pub struct Authority {
    city: CityId,
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    certificate_pem: String,
    /// Cross-certificates, appended to each certificate that the CA issues. See `succession.rs`.
    cross_certificates: String,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Authority({})", self.city)
    }
}

impl Authority {
    /// Creates a new city's CA.
    pub fn create(city: CityId, name: &Name, now: Timestamp) -> Result<Self, AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(issue_error)?;
        let mut names = DistinguishedName::new();
        names.push(DnType::OrganizationName, name.as_str());
        names.push(DnType::CommonName, city.to_string());
        let (from, validity_ms) = lifetime(now);
        Self::with_key(city, names, key, from, validity_ms)
    }

    /// Creates a self-signed CA that is valid from a given time.
    pub(crate) fn with_key(
        city: CityId,
        names: DistinguishedName,
        key: KeyPair,
        from: Timestamp,
        validity_ms: u64,
    ) -> Result<Self, AuthorityError> {
        let params = authority_params(names, &key, from, validity_ms)?;
        let certificate = signed(|| params.self_signed(&key))?;
        Self::assemble(city, certificate.der().clone(), certificate.pem(), key)
    }

    /// Restores a CA from the private key that [`Authority::seal`] encrypted.
    pub fn unseal(
        city: CityId,
        certificate_pem: &str,
        sealed: &[u8],
        key: &CityKey,
    ) -> Result<Self, AuthorityError> {
        let certificate = certificate::from_pem(certificate_pem).map_err(|_| AuthorityError::Mismatch)?;
        let pkcs8 = open(city, sealed, key)?;
        let pair = KeyPair::try_from(pkcs8).map_err(|_| AuthorityError::Sealed)?;
        let certified = certificate::authority_key(&certificate).map_err(|_| AuthorityError::Mismatch)?;
        if certified != pair.der_bytes() {
            return Err(AuthorityError::Mismatch);
        }

        Self::assemble(city, certificate, certificate_pem.to_owned(), pair)
    }

    fn assemble(
        city: CityId,
        certificate: CertificateDer<'static>,
        certificate_pem: String,
        key: KeyPair,
    ) -> Result<Self, AuthorityError> {
        let issuer = Issuer::from_ca_cert_der(&certificate, key).map_err(issue_error)?;
        Ok(Self { city, issuer, certificate, certificate_pem, cross_certificates: String::new() })
    }

    /// Adds cross-certificates, so that clients that trust only an earlier CA of the city also accept this CA's certificates.
    #[must_use]
    pub fn with_cross_certificates(self, cross_certificates: String) -> Self {
        Self { cross_certificates, ..self }
    }

    pub(crate) fn issuer(&self) -> &Issuer<'static, KeyPair> {
        &self.issuer
    }

    /// Encrypts the CA's private key with the city key, so that it can be stored in the state.
    pub fn seal(&self, key: &CityKey) -> Result<Vec<u8>, AuthorityError> {
        let mut nonce = [0; aead::NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).map_err(|_| AuthorityError::NoRandomness)?;

        let mut sealed = self.issuer.key().serialize_der();
        cipher(key)
            .seal_in_place_append_tag(
                aead::Nonce::assume_unique_for_key(nonce),
                aead::Aad::from(self.city.0.as_bytes()),
                &mut sealed,
            )
            .map_err(|_| AuthorityError::Sealed)?;
        Ok([&[SEAL_VERSION][..], &nonce, &sealed].concat())
    }

    pub fn city(&self) -> CityId {
        self.city
    }

    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Whether browsers accept the certificates that this CA signs.
    pub(crate) fn suits_browsers(&self) -> bool {
        self.issuer.key().algorithm() == &PKCS_ECDSA_P256_SHA256
    }

    pub(crate) fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// The CA's fingerprint, which join tokens carry.
    pub fn fingerprint(&self) -> Digest {
        certificate::fingerprint(&self.certificate)
    }

    /// Issues a node's certificate (PEM), valid for [`NODE_VALIDITY_MS`] from now. It serves both directions
    /// of the mesh, and HTTPS.
    pub fn issue(&self, subject: &Subject, now: Timestamp) -> Result<String, AuthorityError> {
        self.certify(&RawKey(subject.public_key), subject, now)
    }

    pub(crate) fn certify(
        &self,
        key: &impl PublicKeyData,
        subject: &Subject,
        now: Timestamp,
    ) -> Result<String, AuthorityError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, subject.name.as_str());
        params.distinguished_name.push(DnType::CommonName, subject.node().to_string());
        params.subject_alt_names = alternative_names(&[subject.name.to_string()], &subject.addresses)?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign_leaf(params, key, now)
    }

    pub(crate) fn certify_service(
        &self,
        key: &impl PublicKeyData,
        service: &Service,
        now: Timestamp,
    ) -> Result<String, AuthorityError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, service.names.first().cloned().unwrap_or_default());
        params.subject_alt_names = alternative_names(&service.names, &service.addresses)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.sign_leaf(params, key, now)
    }

    fn sign_leaf(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
        now: Timestamp,
    ) -> Result<String, AuthorityError> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial(key.der_bytes(), now));
        (params.not_before, params.not_after) = validity(now, NODE_VALIDITY_MS)?;
        Ok(signed(|| params.signed_by(key, &self.issuer))?.pem() + &self.cross_certificates)
    }
}

/// The start of validity, and the lifetime in milliseconds, of a CA that is created now.
pub(crate) fn lifetime(now: Timestamp) -> (Timestamp, u64) {
    (now.min(AUTHORITY_START), AUTHORITY_VALIDITY_MS.saturating_add(now.0.abs_diff(AUTHORITY_START.0)))
}

pub(crate) fn authority_params(
    names: DistinguishedName,
    key: &KeyPair,
    from: Timestamp,
    validity_ms: u64,
) -> Result<CertificateParams, AuthorityError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = names;
    // The path length limit must allow for the cross-certificates of this CA's successors.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(City::CROSS_CERTIFICATES_MAX as u8));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serial_number = Some(serial(key.der_bytes(), from));
    (params.not_before, params.not_after) = validity(from, validity_ms)?;
    Ok(params)
}

/// Signs repeatedly until the signature has 71 bytes, so that the certificate's length is constant. A P-256
/// signature has 70 to 72 bytes, seldom fewer.
pub(crate) fn signed(
    make: impl Fn() -> Result<rcgen::Certificate, rcgen::Error>,
) -> Result<rcgen::Certificate, AuthorityError> {
    loop {
        let candidate = make().map_err(issue_error)?;
        match certificate::signature_bytes(candidate.der()) {
            Ok(ED25519_SIGNATURE_BYTES | P256_SIGNATURE_BYTES) => return Ok(candidate),
            Ok(_) => {}
            Err(error) => return Err(AuthorityError::Issue { why: error.to_string() }),
        }
    }
}

const ED25519_SIGNATURE_BYTES: usize = 64;
const P256_SIGNATURE_BYTES: usize = 71;

/// A public key for which we do not have the private key.
struct RawKey(PublicKey);

impl PublicKeyData for RawKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

const SEAL_VERSION: u8 = 1;

fn cipher(key: &CityKey) -> aead::LessSafeKey {
    let key = aead::UnboundKey::new(&aead::AES_256_GCM, &key.0).expect("AES-256 takes 32 bytes");
    aead::LessSafeKey::new(key)
}

fn open(city: CityId, sealed: &[u8], key: &CityKey) -> Result<Vec<u8>, AuthorityError> {
    let Some((&[SEAL_VERSION], rest)) = sealed.split_first_chunk::<1>() else {
        return Err(AuthorityError::Sealed);
    };
    let Some((nonce, rest)) = rest.split_first_chunk::<{ aead::NONCE_LEN }>() else {
        return Err(AuthorityError::Sealed);
    };

    let mut bytes = rest.to_vec();
    let nonce = aead::Nonce::assume_unique_for_key(*nonce);
    let opened = cipher(key).open_in_place(nonce, aead::Aad::from(city.0.as_bytes()), &mut bytes);
    opened.map(|plain| plain.to_vec()).map_err(|_| AuthorityError::Sealed)
}

/// Builds a serial number of 16 bytes. The first byte is fixed and below 0x80, so the DER length is constant.
pub(crate) fn serial(public_key: &[u8], now: Timestamp) -> SerialNumber {
    let hash = Sha256::new().chain_update(public_key).chain_update(now.0.to_be_bytes()).finalize();
    let mut bytes = hash[..16].to_vec();
    bytes[0] = 0x53;
    SerialNumber::from(bytes)
}

fn validity(now: Timestamp, length_ms: u64) -> Result<(OffsetDateTime, OffsetDateTime), AuthorityError> {
    let date_of = |ms: u64| {
        let seconds = i64::try_from(ms / 1000).unwrap_or(i64::MAX);
        OffsetDateTime::from_unix_timestamp(seconds).map_err(|error| AuthorityError::Issue {
            why: format!("the clock is beyond what certificates can say: {error}"),
        })
    };
    Ok((date_of(now.0.saturating_sub(BACKDATE_MS))?, date_of(now.0.saturating_add(length_ms))?))
}

fn alternative_names(given: &[String], addresses: &[IpAddr]) -> Result<Vec<SanType>, AuthorityError> {
    let mut names = vec![];
    for name in given.iter().map(String::as_str).chain(["localhost"]) {
        // Skip a name that is not a valid DNS name (`a..b`), because clients would refuse the whole
        // certificate.
        if DnsName::try_from(name.strip_prefix("*.").unwrap_or(name)).is_ok() {
            names.push(SanType::DnsName(name.try_into().map_err(issue_error)?));
        }
    }

    let mut addresses = addresses.to_vec();
    addresses.extend([IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)]);
    addresses.sort_unstable();
    addresses.dedup();
    names.extend(addresses.into_iter().map(SanType::IpAddress));
    Ok(names)
}

pub(crate) fn issue_error(error: rcgen::Error) -> AuthorityError {
    AuthorityError::Issue { why: error.to_string() }
}
