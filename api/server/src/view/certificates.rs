//! Certificates, with the reasons why clients may refuse an uploaded chain.

use std::{collections::BTreeSet, sync::LazyLock};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use scp_model::{
    Timestamp,
    app::settings::{AppSettings, DnsUpdates},
    site::Issued,
};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

use crate::{texts, v1};

/// MD5 with RSA, SHA-1 with RSA, and SHA-1 with ECDSA.
const WEAK_SIGNATURES: [&str; 3] = ["1.2.840.113549.1.1.4", "1.2.840.113549.1.1.5", "1.2.840.10045.4.1"];
/// Tolerance for a CA's clock that is ahead of the city's.
const CLOCK_SKEW_S: i64 = 300;

/// The subjects of the CAs that this server trusts, as an approximation of those that clients trust.
static ROOTS: LazyLock<BTreeSet<Vec<u8>>> = LazyLock::new(|| {
    let roots = rustls_native_certs::load_native_certs().certs;
    let parsed = roots.iter().filter_map(|der| parse(der));
    parsed.map(|root| root.subject().as_raw().to_vec()).collect()
});

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (_rest, certificate) = parse_x509_certificate(der).ok()?;
    Some(certificate)
}

pub(crate) fn issued(issued: &Issued) -> v1::IssuedCertificate {
    v1::IssuedCertificate {
        issuer: issued.issuer.clone(),
        expires_at: issued.not_after.into(),
        warnings: Vec::new(),
    }
}

pub(crate) fn uploaded(certificate: &Issued, now: Timestamp) -> v1::IssuedCertificate {
    v1::IssuedCertificate { warnings: chain_warnings(&certificate.chain, now), ..issued(certificate) }
}

pub(super) fn wildcard(settings: &AppSettings, now: Timestamp) -> Option<v1::IssuedCertificate> {
    let is_acme = settings.acme.as_ref().is_some_and(|acme| acme.wildcard.is_some());
    settings
        .wildcard
        .as_ref()
        .map(|wildcard| if is_acme { issued(wildcard) } else { uploaded(wildcard, now) })
}

pub(super) fn wildcard_order(settings: &AppSettings) -> Option<v1::Certificate> {
    let order = settings.acme.as_ref()?.wildcard.as_ref()?;
    Some(v1::Certificate {
        host: format!("*.{}", settings.domain),
        acme: true,
        issued: settings.wildcard.as_ref().map(issued),
        interim: settings.wildcard.is_some() && order.pending_since.is_some(),
        failure: order.failure.as_ref().map(|(_, why)| why.clone()),
        serves: Vec::new(),
    })
}

pub(super) fn trusted_cas(settings: &AppSettings) -> Vec<v1::TrustedCa> {
    let mut all = Vec::new();
    for (name, pem) in &settings.trusted_cas {
        for der in CertificateDer::pem_slice_iter(pem.as_bytes()).flatten() {
            let Some(certificate) = parse(&der) else { continue };
            let expires_s = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or_default();
            all.push(v1::TrustedCa {
                name: name.to_string(),
                subject: certificate.subject().to_string().replace(char::is_control, "?"),
                expires_at: Timestamp(expires_s * 1000).into(),
            });
        }
    }
    all
}

pub(super) fn dns_server(updates: &DnsUpdates) -> String {
    let DnsUpdates { host, port, .. } = updates;
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the warnings found by following a certificate chain from its leaf to a trusted CA, or to a
/// self-signed root in the chain.
fn chain_warnings(chain: &str, now: Timestamp) -> Vec<String> {
    let encoded: Vec<_> = CertificateDer::pem_slice_iter(chain.as_bytes()).map_while(Result::ok).collect();
    let certificates: Vec<_> = encoded.iter().filter_map(|der| parse(der)).collect();
    let mut warnings = Vec::new();
    for (depth, certificate) in certificates.iter().enumerate() {
        let subject = certificate.subject();
        let issuer = certificate.issuer();
        if subject == issuer {
            if depth == 0 {
                warnings.push(String::from(texts::certificate_self_signed_so_clients()));
            }
            break;
        }

        if let Some(why) = defect(certificate, now) {
            warnings.push(format!(
                "clients will refuse the chain: {subject} {why}. Get a replacement from the CA"
            ));
        }
        if ROOTS.contains(issuer.as_raw()) {
            break;
        }

        if certificates.get(depth + 1).is_none_or(|next| next.subject() != issuer) {
            warnings.push(texts::chain_lacks_issuer_which_not(&issuer).into());
            break;
        }
    }

    warnings
}

fn defect(certificate: &X509Certificate<'_>, now: Timestamp) -> Option<String> {
    let validity = certificate.validity();
    let now_s = i64::try_from(now.0 / 1000).ok()?;
    let usage = certificate.extended_key_usage().ok().flatten();
    if validity.not_after.timestamp() < now_s {
        Some(format!("expired at {}", validity.not_after))
    } else if validity.not_before.timestamp() > now_s + CLOCK_SKEW_S {
        Some(format!("is not valid before {}", validity.not_before))
    } else if WEAK_SIGNATURES.contains(&certificate.signature_algorithm.algorithm.to_id_string().as_str()) {
        Some("is signed with SHA-1 or MD5".into())
    } else if usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any) {
        Some("is not for TLS servers (its extended key usage lacks serverAuth)".into())
    } else {
        None
    }
}
