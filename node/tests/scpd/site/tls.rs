//! HTTPS clients that trust one CA, and check names and dates as browsers do.

use std::{net::SocketAddr, sync::Arc};

use rustls::{
    ClientConfig, RootCertStore, SignatureScheme,
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
    time_provider::TimeProvider,
};
use scp_mesh::Clock;
use tokio::net::TcpStream;

/// The kind of client, which decides the accepted signature algorithms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// Accepts all algorithms, as `scpctl` and curl do.
    Any,
    /// Accepts all algorithms except ed25519.
    Browser,
}

impl Program {
    fn provider(self) -> CryptoProvider {
        let mut provider = scp_host::crypto_provider();
        if self == Self::Browser {
            let WebPkiSupportedAlgorithms { all, mapping } = provider.signature_verification_algorithms;
            let known = mapping.iter().filter(|(scheme, _)| *scheme != SignatureScheme::ED25519).copied();
            let mapping: &'static [_] = known.collect::<Vec<_>>().leak();
            provider.signature_verification_algorithms = WebPkiSupportedAlgorithms { all, mapping };
        }
        provider
    }
}

struct Time(Arc<dyn Clock>);

impl std::fmt::Debug for Time {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Time")
    }
}

impl TimeProvider for Time {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(std::time::Duration::from_millis(self.0.now().0)))
    }
}

/// Checks that a client which trusts only this CA can connect to the server.
pub async fn trusts(
    program: Program,
    server: SocketAddr,
    authority: &str,
    clock: Arc<dyn Clock>,
) -> Result<(), String> {
    let mut roots = RootCertStore::empty();
    let authority = CertificateDer::from_pem_slice(authority.as_bytes()).expect("PEM");
    roots.add(authority).expect("an authority");

    let config = ClientConfig::builder_with_details(Arc::new(program.provider()), Arc::new(Time(clock)));
    let config = config.with_safe_default_protocol_versions().expect("ring knows them");
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let stream = TcpStream::connect(server).await.map_err(|error| error.to_string())?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    connector.connect(server.ip().into(), stream).await.map(drop).map_err(|error| error.to_string())
}
