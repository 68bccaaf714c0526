//! Converts uploaded certificates and keys from DER and PFX (PKCS #12) to PEM.

use data_encoding::BASE64;
use p12_keystore::{Pkcs12Archive, Pkcs12Limits, error::Error};
use rustls::pki_types::PrivateKeyDer;
use scp_backend::requests::InspectCertificate;
use scp_model::Text;
use tokio::sync::Semaphore;

use crate::{texts, v1::CertificateFiles};

/// Maximum number of files: enough for a leaf, a key and a long chain.
const FILES_MAX: usize = 8;
/// Limits a server to one conversion at a time, because an uploaded PFX file can make its key derivation
/// arbitrarily slow.
static CONVERSIONS: Semaphore = Semaphore::const_new(1);

pub(super) async fn as_pem(files: CertificateFiles) -> Result<InspectCertificate, Text> {
    if files.encoded.is_empty() {
        return Ok(InspectCertificate { chain: files.chain, key: files.key });
    }

    let permit = CONVERSIONS.acquire().await;
    let converted = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        convert(files)
    });
    converted.await.map_err(|_| scp_model::texts::file_damaged())?
}

pub(crate) fn convert(files: CertificateFiles) -> Result<InspectCertificate, Text> {
    let CertificateFiles { mut chain, mut key, encoded, password } = files;
    if encoded.len() > FILES_MAX {
        return Err(texts::at_most_files_can_be(&FILES_MAX));
    }
    for file in encoded {
        let bytes = BASE64.decode(file.as_bytes()).map_err(|_| "a file is not in Base64")?;
        let text = scp_client::input::text::decode(&bytes).ok().filter(|text| text.contains("-----BEGIN"));
        if let Some(text) = text {
            if text.contains("PRIVATE KEY") {
                key += &text;
            }
            chain = format!("{chain}\n{text}\n");
        } else if is_pfx(&bytes) {
            if !key.is_empty() {
                return Err(texts::pfx_file_has_own_key());
            }
            let archive = open_pfx(&bytes, password.as_deref())?;
            chain.extend(archive.certs.iter().map(|cert| pem("CERTIFICATE", cert.cert.as_der())));
            key.extend(archive.keys.iter().map(|key| pem("PRIVATE KEY", key.key.as_der())));
        } else if x509_parser::parse_x509_certificate(&bytes).is_ok() {
            chain += &pem("CERTIFICATE", &bytes);
        } else {
            key += &pem(key_label(&bytes)?, &bytes);
        }
    }

    match key.is_empty() {
        true => Err(texts::no_file_has_private_key()),
        false => Ok(InspectCertificate { chain, key }),
    }
}

/// Whether the bytes are a PFX file: a SEQUENCE with a long or indefinite length that starts with version 3.
fn is_pfx(bytes: &[u8]) -> bool {
    let [0x30, length @ 0x80..=0x84, rest @ ..] = bytes else { return false };
    rest.get(usize::from(length - 0x80)..).is_some_and(|bytes| bytes.starts_with(&[2, 1, 3]))
}

fn open_pfx(bytes: &[u8], password: Option<&str>) -> Result<Pkcs12Archive, Text> {
    // Disallow scrypt, whose parameters in an uploaded file could demand a gigabyte of memory.
    let limits = Pkcs12Limits::default().allow_scrypt(false);
    let opened = Pkcs12Archive::from_pkcs12_with_limits(bytes, password.unwrap_or_default(), &limits);
    opened.map_err(|error| match error {
        Error::MacError(_) if password.is_none() => texts::pfx_file_needs_password_pfx(),
        Error::MacError(_) => texts::password_pfx_file_wrong(),
        other => texts::pfx_file_cannot_be_read(&other),
    })
}

fn key_label(bytes: &[u8]) -> Result<&'static str, Text> {
    match PrivateKeyDer::try_from(bytes) {
        Ok(PrivateKeyDer::Pkcs1(_)) => Ok("RSA PRIVATE KEY"),
        Ok(PrivateKeyDer::Sec1(_)) => Ok("EC PRIVATE KEY"),
        Ok(_) => Ok("PRIVATE KEY"),
        Err(_) => Err(texts::file_not_certificate_or_key()),
    }
}

fn pem(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| BASE64.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
