//! TLS towards clients, with a certificate by SNI, and towards backends.

use std::{collections::HashMap, fmt, io, net::IpAddr, sync::Arc};

use rustls::{
    ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::ring,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use scp_model::site::routing::HostCertificate;
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::table::Table;
use crate::{certificate, digest};

#[derive(Default)]
pub(super) struct Certificates {
    /// Certificates, keyed by host name or wildcard.
    by_host: HashMap<String, Arc<CertifiedKey>>,
    /// Certificate for clients that connect by IP address, and therefore send no SNI.
    for_addresses: Option<Arc<CertifiedKey>>,
    /// Certificates, keyed by the digest of their PEM, so that each is parsed once.
    parsed: HashMap<String, Arc<CertifiedKey>>,
}

impl Certificates {
    pub fn build(wanted: &[HostCertificate], old: &Self, problems: &mut Vec<String>) -> Self {
        let mut new = Self::default();
        for HostCertificate { hosts, chain, key } in wanted {
            let id = digest(chain.as_bytes()) + &digest(key.as_bytes());
            let loaded = match old.parsed.get(&id) {
                Some(known) => Ok(known.clone()),
                None => certificate::load(chain, key).map(Arc::new),
            };
            let certified = match loaded {
                Ok(certified) => certified,
                Err(error) => {
                    problems.push(format!("the certificate for {} is not served: {error}", hosts.join(", ")));
                    continue;
                }
            };

            for host in hosts {
                new.by_host.entry(host.to_ascii_lowercase()).or_insert_with(|| certified.clone());
                if host.parse::<IpAddr>().is_ok() {
                    new.for_addresses.get_or_insert_with(|| certified.clone());
                }
            }

            new.parsed.insert(id, certified);
        }
        new
    }

    fn find(&self, host: Option<&str>) -> Option<&Arc<CertifiedKey>> {
        let Some(host) = host.map(|host| host.trim_end_matches('.')) else {
            return self.for_addresses.as_ref();
        };
        if let Some(exact) = self.by_host.get(host) {
            return Some(exact);
        }

        let (_, domain) = host.split_once('.')?;
        self.by_host.get(&format!("*.{domain}"))
    }
}

struct Resolver {
    table: watch::Receiver<Arc<Table>>,
    /// Self-signed certificate for all other names. It reveals no tenant, and lets a client read the error
    /// page.
    fallback: Arc<CertifiedKey>,
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.table.borrow().certificates.find(hello.server_name()).unwrap_or(&self.fallback).clone())
    }
}

pub(super) fn acceptor(table: watch::Receiver<Arc<Table>>) -> io::Result<TlsAcceptor> {
    let own = rcgen::generate_simple_self_signed(["unknown-host.invalid".to_owned()]);
    let own = own.map_err(io::Error::other)?;
    let fallback = Arc::new(certificate::load(&own.cert.pem(), &own.signing_key.serialize_pem())?);

    let mut config = ServerConfig::builder_with_provider(Arc::new(scp_host::crypto_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Resolver { table, fallback }));
    config.alpn_protocols = ["h2", "http/1.1", "http/1.0"].map(Vec::from).into();
    config.ticketer = ring::Ticketer::new().map_err(io::Error::other)?;
    Ok(Arc::new(config).into())
}

pub(crate) fn connector() -> io::Result<TlsConnector> {
    let config = ClientConfig::builder_with_provider(Arc::new(scp_host::crypto_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Unverified))
        .with_no_client_auth();
    Ok(Arc::new(config).into())
}

/// Verifier that accepts any backend certificate. A backend is identified by its namespace and address, and
/// uses TLS only so that the application sees HTTPS.
#[derive(Debug)]
struct Unverified;

impl ServerCertVerifier for Unverified {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        scp_host::crypto_provider().signature_verification_algorithms.supported_schemes()
    }
}
