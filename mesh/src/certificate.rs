//! Certificate verification: the key, the issuer and the validity period. The names in it matter only to HTTPS clients.
//!
//! The CA signs node certificates directly. All node keys are ed25519; the CA's key is on P-256, or ed25519 in a city founded
//! by release 0.1. A chain is therefore one signature, which is checked here, and needs no error-prone path building.
//! After a replacement of the CA, cross-certificates follow the node's in a fixed order, each signed by the next.

use std::net::IpAddr;

use rcgen::{DistinguishedName, DnType};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use scp_model::{Digest, NodeId, PublicKey, Timestamp, tenancy::City};
use sha2::{Digest as _, Sha256};
use x509_parser::{
    certificate::X509Certificate,
    extensions::GeneralName,
    oid_registry::{OID_SIG_ECDSA_WITH_SHA256, OID_SIG_ED25519},
    prelude::FromDer,
    time::ASN1Time,
    x509::SubjectPublicKeyInfo,
};

use crate::authority::BACKDATE_MS;

/// Why a certificate is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("it is not an X.509 certificate")]
    Malformed,
    #[error("its key is not an ed25519 key")]
    KeyType,
    #[error("it was not issued by this city's authority")]
    Foreign,
    #[error("it is an authority's, not a node's")]
    NotALeaf,
    #[error("it is not an authority's")]
    NotAnAuthority,
}

/// The parts of a certificate that we check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    pub public_key: PublicKey,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub is_authority: bool,
}

/// The id derived from a key: the first 8 bytes, big endian, of its SHA-256.
pub fn node_id(key: &PublicKey) -> NodeId {
    let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(Sha256::digest(key.0));
    NodeId(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
}

/// SHA-256 of the certificate as it is sent.
pub fn fingerprint(der: &[u8]) -> Digest {
    Digest(Sha256::digest(der).into())
}

/// The first certificate of a PEM text.
pub fn from_pem(pem: &str) -> Result<CertificateDer<'static>, CertificateError> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|_| CertificateError::Malformed)
}

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Self, CertificateError> {
        let parsed = parse(der)?;
        Ok(Self {
            public_key: ed25519_key(parsed.public_key())?,
            not_before: timestamp(parsed.validity().not_before),
            not_after: timestamp(parsed.validity().not_after),
            is_authority: parsed.is_ca(),
        })
    }

    pub fn node(&self) -> NodeId {
        node_id(&self.public_key)
    }

    /// When the CA issued the certificate.
    pub fn issued_at(&self) -> Timestamp {
        self.not_before.plus_ms(BACKDATE_MS)
    }

    pub fn is_valid_at(&self, now: Timestamp) -> bool {
        self.not_before <= now && now < self.not_after
    }
}

/// Reads a node's certificate and checks that `authority` signed it. Does not check validity times.
pub fn issued_by(der: &[u8], authority_der: &[u8]) -> Result<Certificate, CertificateError> {
    is_signed_by(&parse(der)?, &parse(authority_der)?)?;
    let facts = Certificate::parse(der)?;
    if facts.is_authority { Err(CertificateError::NotALeaf) } else { Ok(facts) }
}

/// Like `issued_by`, for a node's certificate that may come from a successor of `authority`.
pub fn chained_to(
    chain: &[CertificateDer<'_>],
    authority_der: &[u8],
) -> Result<Certificate, CertificateError> {
    let (leaf, rest) = chain.split_first().ok_or(CertificateError::Malformed)?;
    let direct = issued_by(leaf, authority_der);
    if direct != Err(CertificateError::Foreign) {
        return direct;
    }

    let authority = parse(authority_der)?;
    let mut last = parse(leaf)?;
    for cross in rest.iter().take(City::CROSS_CERTIFICATES_MAX) {
        let cross = parse(cross)?;
        is_signed_by(&last, &cross)?;
        if is_signed_by(&cross, &authority).is_ok() {
            return issued_by(leaf, &rest[0]);
        }
        last = cross;
    }

    direct
}

/// All certificates of a PEM text.
pub fn all_from_pem(pem: &str) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    all.ok().filter(|all| !all.is_empty()).ok_or(CertificateError::Malformed)
}

/// Reads the subject name from the certificate of one of our CAs, in order to issue another certificate for
/// that CA.
pub(crate) fn subject_names(der: &[u8]) -> Result<DistinguishedName, CertificateError> {
    let parsed = parse(der)?;
    let mut names = DistinguishedName::new();
    let organisation =
        parsed.subject().iter_organization().map(|attribute| (DnType::OrganizationName, attribute));
    for (kind, value) in organisation
        .chain(parsed.subject().iter_common_name().map(|attribute| (DnType::CommonName, attribute)))
    {
        names.push(kind, value.as_str().map_err(|_| CertificateError::Malformed)?);
    }

    Ok(names)
}

/// The public key, whatever its kind, of a certificate that `authority` signed.
pub(crate) fn leaf_key(der: &[u8], authority_der: &[u8]) -> Result<Vec<u8>, CertificateError> {
    let leaf = parse(der)?;
    is_signed_by(&leaf, &parse(authority_der)?)?;
    Ok(leaf.public_key().subject_public_key.data.to_vec())
}

fn is_signed_by(leaf: &X509Certificate<'_>, authority: &X509Certificate<'_>) -> Result<(), CertificateError> {
    if !authority.is_ca() {
        return Err(CertificateError::NotAnAuthority);
    }

    if leaf.issuer().as_raw() != authority.subject().as_raw()
        || ![OID_SIG_ED25519, OID_SIG_ECDSA_WITH_SHA256].contains(&leaf.signature_algorithm.algorithm)
        || leaf.verify_signature(Some(authority.public_key())).is_err()
    {
        return Err(CertificateError::Foreign);
    }

    Ok(())
}

/// The public key of an authority, whatever its kind.
pub(crate) fn authority_key(der: &[u8]) -> Result<Vec<u8>, CertificateError> {
    let parsed = parse(der)?;
    if parsed.is_ca() {
        Ok(parsed.public_key().subject_public_key.data.to_vec())
    } else {
        Err(CertificateError::NotAnAuthority)
    }
}

pub(crate) fn signature_bytes(der: &[u8]) -> Result<usize, CertificateError> {
    parse(der).map(|parsed| parsed.signature_value.data.len())
}

/// The start and end of a certificate's validity.
pub(crate) fn validity(der: &[u8]) -> Result<(Timestamp, Timestamp), CertificateError> {
    let parsed = parse(der)?;
    let validity = parsed.validity();
    Ok((timestamp(validity.not_before), timestamp(validity.not_after)))
}

/// Whether clients that connect by any of these addresses accept the certificate.
pub fn has_addresses(der: &[u8], addresses: &[IpAddr]) -> bool {
    let Ok(parsed) = parse(der) else { return false };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return false };
    let is_listed = |bytes: &[u8]| names.value.general_names.contains(&GeneralName::IPAddress(bytes));
    addresses.iter().all(|address| match address {
        IpAddr::V4(address) => is_listed(&address.octets()),
        IpAddr::V6(address) => is_listed(&address.octets()),
    })
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        Ok(_) | Err(_) => Err(CertificateError::Malformed),
    }
}

fn ed25519_key(spki: &SubjectPublicKeyInfo<'_>) -> Result<PublicKey, CertificateError> {
    if spki.algorithm.algorithm != OID_SIG_ED25519 {
        return Err(CertificateError::KeyType);
    }
    let bytes: &[u8] = &spki.subject_public_key.data;
    bytes.try_into().map(PublicKey).map_err(|_| CertificateError::KeyType)
}

fn timestamp(time: ASN1Time) -> Timestamp {
    Timestamp(u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1000))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _ = Certificate::parse(&bytes);
            let _ = issued_by(&bytes, &bytes);
            let _ = from_pem(&String::from_utf8_lossy(&bytes));
        }
    }
}
