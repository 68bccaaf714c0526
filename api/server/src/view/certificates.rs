//! Certificates, with the reasons why clients may refuse an uploaded chain.

use std::{collections::BTreeSet, sync::LazyLock};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use scp_model::{
    Timestamp,
    app::settings::{AppSettings, DnsUpdates},
    site::Issued,
};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

use crate::v1;

/// MD5 with RSA, SHA-1 with RSA, and SHA-1 with ECDSA.
const WEAK_SIGNATURES: [&str; 3] = ["1.2.840.113549.1.1.4", "1.2.840.113549.1.1.5", "1.2.840.10045.4.1"];
/// Tolerance for a CA's clock that is ahead of the city's.
const CLOCK_SKEW_S: i64 = 300;

/// The subjects of the CAs that this server trusts, as an approximation of those that clients trust.
static ROOTS: LazyLock<BTreeSet<Vec<u8>>> = LazyLock::new(|| {
    let roots = rustls_native_certs::load_native_certs().certs;
    roots
        .iter()
        .filter_map(|it| Some(parse_x509_certificate(it).ok()?.1.subject().as_raw().to_vec()))
        .collect()
});

pub(crate) fn issued(it: &Issued) -> v1::IssuedCertificate {
    v1::IssuedCertificate { issuer: it.issuer.clone(), expires_at: it.not_after.into(), warnings: Vec::new() }
}

pub(crate) fn uploaded(it: &Issued, now: Timestamp) -> v1::IssuedCertificate {
    v1::IssuedCertificate { warnings: chain_warnings(&it.chain, now), ..issued(it) }
}

pub(super) fn wildcard(settings: &AppSettings, now: Timestamp) -> Option<v1::IssuedCertificate> {
    let is_acme = settings.acme.as_ref().is_some_and(|it| it.wildcard.is_some());
    settings.wildcard.as_ref().map(|it| if is_acme { issued(it) } else { uploaded(it, now) })
}

pub(super) fn wildcard_order(settings: &AppSettings) -> Option<v1::Certificate> {
    let order = settings.acme.as_ref()?.wildcard.as_ref()?;
    Some(v1::Certificate {
        host: format!("*.{}", settings.domain),
        acme: true,
        issued: settings.wildcard.as_ref().map(issued),
        interim: settings.wildcard.is_some() && order.pending_since.is_some(),
        failure: order.failure.as_ref().map(|(_, why)| why.clone()),
    })
}

pub(super) fn dns_server(it: &DnsUpdates) -> String {
    let DnsUpdates { host, port, .. } = it;
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the warnings found by following a certificate chain from its leaf to a trusted CA, or to a
/// self-signed root in the chain.
fn chain_warnings(chain: &str, now: Timestamp) -> Vec<String> {
    let encoded: Vec<_> = CertificateDer::pem_slice_iter(chain.as_bytes()).map_while(Result::ok).collect();
    let all: Vec<_> = encoded.iter().filter_map(|it| Some(parse_x509_certificate(it).ok()?.1)).collect();
    let mut warnings = Vec::new();
    for (depth, it) in all.iter().enumerate() {
        let (subject, issuer) = (it.subject(), it.issuer());
        if subject == issuer {
            warnings.extend((depth == 0).then(|| {
                "the certificate is self-signed, so clients refuse it unless it is installed there".to_owned()
            }));
            break;
        }
        warnings.extend(defect(it, now).map(|why| {
            format!("clients will refuse the chain: {subject} {why}. Get a replacement from the CA")
        }));
        if ROOTS.contains(issuer.as_raw()) {
            break;
        }
        if all.get(depth + 1).is_none_or(|next| next.subject() != issuer) {
            warnings.push(format!(
                "the chain lacks its issuer {issuer}, which is not a public root CA. Clients refuse the chain unless they \
                 trust that issuer directly. Get the issuer's certificate from the CA, and upload it with the others"
            ));
            break;
        }
    }
    warnings
}

fn defect(it: &X509Certificate<'_>, now: Timestamp) -> Option<String> {
    let (validity, now_s) = (it.validity(), i64::try_from(now.0 / 1000).ok()?);
    let usage = it.extended_key_usage().ok().flatten();
    if validity.not_after.timestamp() < now_s {
        Some(format!("expired at {}", validity.not_after))
    } else if validity.not_before.timestamp() > now_s + CLOCK_SKEW_S {
        Some(format!("is not valid before {}", validity.not_before))
    } else if WEAK_SIGNATURES.contains(&it.signature_algorithm.algorithm.to_id_string().as_str()) {
        Some("is signed with SHA-1 or MD5".into())
    } else if usage.is_some_and(|it| !it.value.server_auth && !it.value.any) {
        Some("is not for TLS servers (its extended key usage lacks serverAuth)".into())
    } else {
        None
    }
}
