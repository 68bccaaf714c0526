//! TLS configuration and peer authorization. The handshake proves only that the peer has the private key of its certificate.
//! [`judge`] decides what that key may do, right after the handshake, the same way on both ends and before anything else is
//! read or sent.
//!
//! The check is outside the handshake, where a refusal would be only an alert number. Here a refusal is a message, and the same
//! code checks dialers and acceptors, members and unauthenticated peers.
//!
//! Session resumption and early data are disabled: both would skip that check.

use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use ring::signature::{ED25519, UnparsedPublicKey};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use scp_model::{NodeId, Timestamp};

use crate::{
    certificate::{self, Certificate, CertificateError},
    members::{Known, Members},
};

/// The protocol between members.
pub(crate) const ALPN_MESH: &[u8] = b"scp-mesh/1";
/// The protocol with nodes of other cities.
pub(crate) const ALPN_CITY: &[u8] = b"scp-city/1";
/// The protocol with unauthenticated peers.
pub(crate) const ALPN_JOIN: &[u8] = b"scp-join/1";

const NAME_SUFFIX: &str = ".node.scp.internal";
/// The TLS server name (SNI) that a joining server requests. Any node of the city may answer to it.
pub(crate) const ANY_NODE: &str = "any.node.scp.internal";

/// The TLS name under which a node is dialed; it carries the expected id to the verifier.
pub(crate) fn server_name(node: NodeId) -> String {
    format!("{node}{NAME_SUFFIX}")
}

/// What a member may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Full,
    /// The member may only renew its certificate. The certificate is outside its validity period, but the
    /// state still lists its key.
    RenewOnly,
}

/// Why a peer that has completed the TLS handshake is not accepted as a member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Outsider {
    #[error("the certificate is of no use here: {0}")]
    Certificate(#[from] CertificateError),
    #[error("node {0} is not a member of the city (any more, or not yet)")]
    NotAMember(NodeId),
    #[error("the certificate of node {0} has expired, and it is not known here as a member")]
    Expired(NodeId),
}

/// Authorizes a peer after the TLS handshake: checks its certificate against the city's CA, the member list and the clock.
pub(crate) fn judge(
    chain: &[CertificateDer<'_>],
    authority: &[u8],
    members: Option<&Members>,
    now: Timestamp,
) -> Result<(Certificate, Standing), Outsider> {
    let authority = members.map_or(authority, |members| members.newest(authority));
    // A member that was off during a replacement of the CA still has a certificate from the former one.
    let of_member = || members?.of_member(chain.first()?);
    let facts = certificate::chained_to(chain, authority).or_else(|error| of_member().ok_or(error))?;
    let standing = judge_membership(&facts, members, now)?;
    Ok((facts, standing))
}

/// Checks the membership of a peer whose certificate the city's CA issued.
pub(crate) fn judge_membership(
    facts: &Certificate,
    members: Option<&Members>,
    now: Timestamp,
) -> Result<Standing, Outsider> {
    let known = members.map_or(Known::Perhaps, |members| members.look_up(facts));
    match (known, facts.is_valid_at(now)) {
        (Known::Member | Known::Perhaps, true) => Ok(Standing::Full),
        (Known::Member, false) => Ok(Standing::RenewOnly),
        (Known::Perhaps, false) => Err(Outsider::Expired(facts.node())),
        (Known::Removed, _) => Err(Outsider::NotAMember(facts.node())),
    }
}

/// A TLS verifier that checks only that the peer holds the ed25519 key of its certificate and, if the server
/// name contains a node id, that the key is that node's.
#[derive(Debug)]
struct ProvenKey;

fn verify_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = Certificate::parse(certificate).map_err(bad_certificate)?.public_key;
    // Verify with ring and the key that we parsed ourselves, so that a second parser cannot read a different
    // key from the same bytes.
    match UnparsedPublicKey::new(&ED25519, key.0).verify(message, signed.signature()) {
        Ok(()) if signed.scheme == SignatureScheme::ED25519 => Ok(HandshakeSignatureValid::assertion()),
        Ok(()) | Err(_) => Err(Error::InvalidCertificate(rustls::CertificateError::BadSignature)),
    }
}

fn bad_certificate(error: CertificateError) -> Error {
    Error::General(format!("the peer's certificate is of no use: {error}"))
}

fn no_tls12() -> Error {
    Error::General("QUIC has TLS 1.3 only".into())
}

impl ServerCertVerifier for ProvenKey {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _rest: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let found = Certificate::parse(leaf).map_err(bad_certificate)?.node();
        let name = name.to_str();
        if name == ANY_NODE {
            return Ok(ServerCertVerified::assertion());
        }

        let expected = name.strip_suffix(NAME_SUFFIX).and_then(|id| id.parse::<NodeId>().ok());
        if expected == Some(found) {
            return Ok(ServerCertVerified::assertion());
        }

        Err(Error::General(format!("another node answers at this address: {found}")))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

impl ClientCertVerifier for ProvenKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _rest: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Certificate::parse(leaf).map(|_| ClientCertVerified::assertion()).map_err(bad_certificate)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

/// The cryptography of every TLS connection that a server makes or accepts.
#[expect(deprecated, reason = "ring has no post-quantum key exchange; deny.toml says why it is our provider")]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(crypto_provider())
}

/// Builds the accepting side's configuration, for both members and unauthenticated peers.
pub(crate) fn server(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<QuicServerConfig, Error> {
    let config = acceptor(chain, key, &[ALPN_MESH, ALPN_JOIN, ALPN_CITY])?;
    QuicServerConfig::try_from(config).map_err(|error| Error::General(error.to_string()))
}

/// Builds the accepting side's TLS configuration, independent of the transport.
pub(crate) fn acceptor(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    protocols: &[&[u8]],
) -> Result<rustls::ServerConfig, Error> {
    let mut config = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(ProvenKey))
        .with_single_cert(chain, key)?;
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(config)
}

/// The TLS configuration of the dialing side.
pub(crate) fn client(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    alpn: &[u8],
) -> Result<QuicClientConfig, Error> {
    let config = dialer(chain, key, alpn)?;
    QuicClientConfig::try_from(config).map_err(|error| Error::General(error.to_string()))
}

/// Builds the dialling side's TLS configuration, independent of the transport.
pub(crate) fn dialer(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    alpn: &[u8],
) -> Result<rustls::ClientConfig, Error> {
    let mut config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ProvenKey))
        .with_client_auth_cert(chain, key)?;
    config.alpn_protocols = vec![alpn.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    Ok(config)
}
