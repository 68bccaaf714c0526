//! The certificate of an instance that speaks TLS to the router, which does not verify it.

use std::{io, net::Ipv4Addr, sync::Arc};

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    pki_types::{PrivatePkcs8KeyDer, ServerName},
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client::TlsStream};

#[derive(Clone)]
pub(crate) struct Identity {
    /// The certificate and its key.
    pub(crate) pem: String,
    pub(super) acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl Identity {
    pub(super) fn new() -> io::Result<Self> {
        Self::generate().map_err(io::Error::other)
    }

    fn generate() -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let made = rcgen::generate_simple_self_signed([Ipv4Addr::LOCALHOST.to_string()])?;
        let certificate = made.cert.der().clone();
        let provider = Arc::new(scp_host::crypto_provider());
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let server =
            ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
        let server = server.with_no_client_auth().with_single_cert(vec![certificate.clone()], key.into())?;

        let mut roots = RootCertStore::empty();
        roots.add(certificate)?;

        let client = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let client = client.with_root_certificates(roots).with_no_client_auth();
        let pem = made.cert.pem() + &made.signing_key.serialize_pem();
        Ok(Self { pem, acceptor: Arc::new(server).into(), connector: Arc::new(client).into() })
    }

    /// Opens a TLS connection to an application process that presents this certificate.
    pub(super) async fn connect(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        self.connector.connect(ServerName::from(Ipv4Addr::LOCALHOST), stream).await
    }
}
