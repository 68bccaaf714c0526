//! Documents signed by a node of a city, which anyone can verify offline.
//!
//! ```text
//! first line          identifies the format
//! JSON                the content, in human-readable lines
//! CERTIFICATE         the node's, signed by the city's CA
//! signature: BASE64   ed25519, by the node's key, over every byte before this line
//! ```
//! The verifier obtains the CA certificate separately. The node's certificate lasts only a week, so it must have been valid
//! when the document was created. After a replacement of the CA, cross-certificates follow the node's, and the verifier's
//! [text of trusted CAs](trusted_text) lists the former ones for earlier documents.

use ed25519_dalek::{Signature, VerifyingKey, pkcs8::DecodePublicKey};
use rustls::{
    RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
    server::ParsedCertificate,
};

use scp_model::tenancy::City;

use crate::v1::{AuditList, AuditStatement, CatalogEntry, ExportStatement, ProjectErasure, Time, Where};

const WHERE: &str = "Storm Cloud Platform: where data is, signed, form 1";
const AUDIT: &str = "Storm Cloud Platform: who did what, signed, form 1";
const AUDIT_HASH: &str = "Storm Cloud Platform: hashes of two audit logs, signed, form 1";
const ORIGIN: &str = "Storm Cloud Platform: a published application, signed, form 1";
const EXPORT: &str = "Storm Cloud Platform: an export of a project, signed, form 1";
const ERASURE: &str = "Storm Cloud Platform: the erasure of a project, signed, form 1";
const REPLACED: &str = "Replaced at ";
const SIGNATURE: &str = "signature: ";
/// Marks the start of the certificate. The leading newline prevents a match inside a JSON string.
const CERTIFICATE: &str = "\n-----BEGIN CERTIFICATE-----";

/// Why a text is not a valid signed statement of a city.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignedError {
    #[error("it is no signed text of this platform, or was cut")]
    Form,
    #[error("it was changed after it was signed")]
    Changed,
    #[error("it was not signed by a node of this city: {why}")]
    Signer { why: String },
    #[error("the certificate of the city's authority is not usable: {why}")]
    Authority { why: String },
}

/// A statement that a city can sign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Said {
    Where(Where),
    Audit(AuditList),
    AuditHash(Box<AuditStatement>),
    Origin(Box<CatalogEntry>),
    Export(Box<ExportStatement>),
    Erasure(Box<ProjectErasure>),
}

impl Said {
    fn answered_at(&self) -> Time {
        match self {
            Self::Where(said) => said.answered_at,
            Self::Audit(said) => said.answered_at,
            Self::AuditHash(said) => said.answered_at,
            Self::Origin(said) => said.answered_at,
            Self::Export(said) => said.answered_at,
            Self::Erasure(said) => said.answered_at,
        }
    }

    /// The statement's first line, and the JSON that follows it.
    fn written(&self) -> (&'static str, String) {
        let (first_line, json) = match self {
            Self::Where(said) => (WHERE, serde_json::to_string_pretty(said)),
            Self::Audit(said) => (AUDIT, serde_json::to_string_pretty(said)),
            Self::AuditHash(said) => (AUDIT_HASH, serde_json::to_string_pretty(said)),
            Self::Origin(said) => (ORIGIN, serde_json::to_string_pretty(said)),
            Self::Erasure(said) => (ERASURE, serde_json::to_string_pretty(said)),
            Self::Export(said) => (EXPORT, serde_json::to_string_pretty(said)),
        };
        (first_line, json.expect("what is said is plain data"))
    }

    fn read(text: &str) -> Option<Self> {
        if let Some(json) = text.strip_prefix(AUDIT_HASH) {
            return serde_json::from_str(json).ok().map(Self::AuditHash);
        }
        if let Some(json) = text.strip_prefix(ORIGIN) {
            return serde_json::from_str(json).ok().map(Self::Origin);
        }

        if let Some(json) = text.strip_prefix(EXPORT) {
            return serde_json::from_str(json).ok().map(Self::Export);
        }
        if let Some(json) = text.strip_prefix(ERASURE) {
            return serde_json::from_str(json).ok().map(Self::Erasure);
        }

        match text.strip_prefix(WHERE) {
            Some(json) => serde_json::from_str(json).ok().map(Self::Where),
            None => serde_json::from_str(text.strip_prefix(AUDIT)?).ok().map(Self::Audit),
        }
    }
}

/// Serialises and signs a statement.
pub fn sign(said: &Said, certificate: &str, sign: impl FnOnce(&[u8]) -> [u8; 64]) -> String {
    let (first_line, json) = said.written();
    let body = format!("{first_line}\n{json}\n{}\n", certificate.trim());
    let signature = data_encoding::BASE64.encode(&sign(body.as_bytes()));
    format!("{body}{SIGNATURE}{signature}\n")
}

/// Returns the statement if it is unaltered and signed by a node of the city with this CA (PEM).
pub fn verify(text: &str, authority: &str) -> Result<Said, SignedError> {
    verify_with_age(text, authority).map(|(said, _)| said)
}

/// Like `verify`. If the signer's CA has since been replaced, also returns the time of that replacement.
pub fn verify_with_age(text: &str, authority: &str) -> Result<(Said, Option<Time>), SignedError> {
    let rest = text.strip_suffix('\n').ok_or(SignedError::Form)?;
    let end = rest.rfind('\n').ok_or(SignedError::Form)? + 1;
    let (body, last) = rest.split_at(end);
    let signature = last.strip_prefix(SIGNATURE).ok_or(SignedError::Form)?;
    let signature = data_encoding::BASE64.decode(signature.as_bytes()).map_err(|_| SignedError::Changed)?;
    let signature = Signature::from_slice(&signature).map_err(|_| SignedError::Changed)?;

    let (said, certificate) = body.split_at(body.find(CERTIFICATE).ok_or(SignedError::Form)?);
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect();
    let chain = chain.map_err(|_| SignedError::Changed)?;
    let key = chain.first().and_then(key_of).ok_or(SignedError::Changed)?;
    key.verify_strict(body.as_bytes(), &signature).map_err(|_| SignedError::Changed)?;

    let said = Said::read(said).ok_or(SignedError::Form)?;
    let at_ms = said.answered_at().0.0;
    let Err(error) = check_chain(&chain, authority, at_ms) else { return Ok((said, None)) };

    // A former CA vouches only for the documents from before its replacement.
    for (replaced_at, former) in former_authorities(authority) {
        if at_ms <= replaced_at.0.0 && check_chain(&chain, &former, at_ms).is_ok() {
            return Ok((said, Some(replaced_at)));
        }
    }
    Err(error)
}

/// Returns the city's current CA certificate in PEM, followed by its former CAs. TLS libraries skip the
/// former CAs, because their PEM label is not `CERTIFICATE`.
pub fn trusted_text(city: &City) -> String {
    let former = city.former_authorities.iter().map(|authority| {
        let certificate = authority.certificate.replace(" CERTIFICATE-----", " FORMER CA-----");
        format!("{REPLACED}{}\n{certificate}", Time(authority.replaced_at))
    });
    std::iter::once(city.ca_certificate.clone()).chain(former).collect()
}

fn former_authorities(trusted: &str) -> impl Iterator<Item = (Time, String)> {
    trusted.split(REPLACED).skip(1).filter_map(|text| {
        let (time, certificate) = text.split_once('\n')?;
        Some((time.trim().parse().ok()?, certificate.replace(" FORMER CA-----", " CERTIFICATE-----")))
    })
}

/// Parses a document without checking its signature. The caller must have it verified elsewhere.
pub fn unverified(text: &str) -> Option<Said> {
    let (statement, _) = text.split_once(CERTIFICATE)?;
    Said::read(statement)
}

fn key_of(certificate: &CertificateDer<'_>) -> Option<VerifyingKey> {
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    VerifyingKey::from_public_key_der(&parsed.subject_public_key_info()).ok()
}

/// Checks that the CA signed the certificate, and that it was valid at `at_ms`.
fn check_chain(chain: &[CertificateDer<'_>], authority: &str, at_ms: u64) -> Result<(), SignedError> {
    let unusable = |error: &dyn std::fmt::Display| SignedError::Authority { why: error.to_string() };
    let mut roots = RootCertStore::empty();
    let authority = CertificateDer::from_pem_slice(authority.as_bytes()).map_err(|error| unusable(&error))?;
    roots.add(authority).map_err(|error| unusable(&error))?;

    let signer = |error: rustls::Error| SignedError::Signer { why: error.to_string() };
    let (certificate, cross) = chain.split_first().ok_or(SignedError::Form)?;
    let parsed = ParsedCertificate::try_from(certificate).map_err(signer)?;
    let at = UnixTime::since_unix_epoch(std::time::Duration::from_millis(at_ms));
    let algorithms = crate::client::crypto_provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&parsed, &roots, cross, at, algorithms).map_err(signer)
}
