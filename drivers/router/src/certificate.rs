//! Reads certificates and keys in the common PEM variants.

use std::{io, net::IpAddr};

use rustls::{
    crypto::ring::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use scp_model::{Text, Timestamp};
use x509_parser::{
    certificate::X509Certificate, extensions::GeneralName, parse_x509_certificate, time::ASN1Time,
};

use crate::texts;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateInfo {
    /// Host names, wildcards such as `*.example.org`, and IP addresses, in lower case.
    pub hosts: Vec<String>,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub issuer: String,
    /// Only the certificates, in PEM, leaf first. Store this instead of the uploaded file, which may also
    /// hold the key.
    pub chain: String,
}

/// Verifies that the router can serve this certificate with this key. Its validity period and its issuer are not judged.
///
/// The chain may be in any order, both texts may be the same combined file, and the key may be PKCS #8, PKCS #1 or SEC 1.
pub fn inspect(chain: &str, key: &str) -> io::Result<CertificateInfo> {
    describe(&load(chain, key)?.cert)
}

/// Describes a chain that starts with its leaf.
pub(crate) fn describe(chain: &[CertificateDer<'static>]) -> io::Result<CertificateInfo> {
    let leaf = parse(chain.first().ok_or_else(|| invalid("there is no certificate"))?)?;
    let names = leaf.subject_alternative_name().ok().flatten();
    let hosts: Vec<String> =
        names.iter().flat_map(|name| &name.value.general_names).filter_map(host).collect();
    if hosts.is_empty() {
        return Err(invalid(texts::certificate_names_no_host_browsers()));
    }

    let timestamp = |time: ASN1Time| Timestamp(u64::try_from(time.timestamp()).unwrap_or(0) * 1000);
    Ok(CertificateInfo {
        hosts,
        not_before: timestamp(leaf.validity().not_before),
        not_after: timestamp(leaf.validity().not_after),
        issuer: leaf.issuer().to_string(),
        chain: chain.iter().map(to_pem).collect(),
    })
}

/// Loads a certificate and its key. The resulting chain starts with the key's certificate.
pub fn load(chain: &str, key: &str) -> io::Result<CertifiedKey> {
    let certificates = read_certificates(chain)?;
    let key = any_supported_type(&read_key(key)?)
        .map_err(|_| invalid(texts::private_key_damaged_or_unsupported()))?;
    let parsed = certificates.iter().map(parse).collect::<io::Result<Vec<_>>>()?;

    let public = key.public_key();
    let leaf = parsed
        .iter()
        .position(|certificate| public.as_deref() == Some(certificate.public_key().raw))
        .ok_or_else(|| invalid(texts::private_key_does_not_belong()))?;
    let mut rest: Vec<usize> =
        (0..parsed.len()).filter(|index| certificates[*index] != certificates[leaf]).collect();

    // Follow the issuers from the leaf. Certificates outside that path go last.
    let mut order = vec![leaf];
    let mut last = leaf;
    while let Some(at) = rest.iter().position(|index| parsed[*index].subject() == parsed[last].issuer()) {
        last = rest.remove(at);
        order.push(last);
    }
    order.extend(rest);

    let sorted = order.into_iter().map(|index| certificates[index].clone()).collect();
    Ok(CertifiedKey::new(sorted, key))
}

/// Reads the certificates, and fails unless there is at least one.
pub(crate) fn read_certificates(pem: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let certificates = CertificateDer::pem_slice_iter(tidy(pem).as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| invalid(texts::certificate_file_damaged_or_incomplete()))?;
    if certificates.is_empty() {
        return Err(invalid(texts::certificate_file_has_no_begin()));
    }

    Ok(certificates)
}

fn read_key(pem: &str) -> io::Result<PrivateKeyDer<'static>> {
    if pem.contains("BEGIN ENCRYPTED PRIVATE KEY") || pem.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(invalid(texts::private_key_protected_by_passphrase()));
    }
    PrivateKeyDer::from_pem_slice(tidy(pem).as_bytes())
        .map_err(|_| invalid(texts::key_file_has_no_complete()))
}

/// Removes byte order marks and indentation, and separates files that were joined without a line break.
fn tidy(pem: &str) -> String {
    let pem = pem.replace('\u{feff}', "").replace("----------BEGIN", "-----\n-----BEGIN");
    pem.split(['\r', '\n'])
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .flat_map(|line| [line, "\n"])
        .collect()
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> io::Result<X509Certificate<'a>> {
    let (_, certificate) =
        parse_x509_certificate(der).map_err(|error| invalid(texts::certificate_in_file_damaged(&error)))?;
    Ok(certificate)
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress(bytes) => {
            let address = match <[u8; 4]>::try_from(bytes) {
                Ok(v4) => IpAddr::from(v4),
                Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
            };
            Some(address.to_string())
        }
        _ => None,
    }
}

pub(crate) fn to_pem(der: &CertificateDer<'_>) -> String {
    // 48 bytes give the 64 characters of a PEM line.
    let lines: String = der.chunks(48).map(|line| data_encoding::BASE64.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

fn invalid(text: impl Into<Text>) -> io::Error {
    let text: Text = text.into();
    io::Error::new(io::ErrorKind::InvalidData, text)
}
