//! The two listeners: HTTPS for everyone, and a unix socket for this server's root. The API has the accept
//! loops; this module provides the current certificate, and a socket that only root may open.

use std::{fmt, path::Path, sync::Arc};

use anyhow::{Context, Result};
use arc_swap::{ArcSwap, ArcSwapOption};
use axum::Router;
use rustls::{
    ServerConfig, SignatureScheme,
    pki_types::{CertificateDer, PrivateKeyDer},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use scp_api::server::listen;
use scp_mesh::{HttpsIdentity, Identity};
use tokio::net::{TcpListener, UnixListener};
use tokio_util::sync::CancellationToken;

/// The certificates in use; looked up for each handshake and swapped when they are renewed.
///
/// Clients get the one that was made for HTTPS. Where another authority signed it than the city's own, clients that know
/// ed25519 go on getting the node's, which is what they trust: all but browsers.
#[derive(Clone)]
pub struct Certificate {
    node: Arc<ArcSwap<CertifiedKey>>,
    https: Arc<ArcSwapOption<CertifiedKey>>,
}

impl Certificate {
    /// From the node's identity alone; good for all clients but browsers.
    pub fn new(identity: &Identity) -> Result<Self> {
        let node = certified(identity.chain(), identity.key.to_tls())?;
        Ok(Self { node: Arc::new(ArcSwap::from_pointee(node)), https: Arc::default() })
    }

    pub fn replace(&self, identity: &Identity) -> Result<()> {
        self.node.store(Arc::new(certified(identity.chain(), identity.key.to_tls())?));
        Ok(())
    }

    pub fn replace_https(&self, identity: &HttpsIdentity) -> Result<()> {
        self.https.store(Some(Arc::new(certified(identity.chain(), identity.to_tls())?)));
        Ok(())
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Certificate")
    }
}

fn certified(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<CertifiedKey> {
    let key =
        rustls::crypto::ring::sign::any_supported_type(&key).context("the node key is unusable for TLS")?;
    Ok(CertifiedKey::new(chain, key))
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let node = self.node.load_full();
        let Some(https) = self.https.load_full() else { return Some(node) };
        let has_one_authority = https.cert.last() == node.cert.last();
        let knows_ed25519 = hello.signature_schemes().contains(&SignatureScheme::ED25519);
        Some(if has_one_authority || !knows_ed25519 { https } else { node })
    }
}

/// TLS for HTTPS with the certificate in use.
pub fn tls(certificate: Certificate) -> Result<Arc<ServerConfig>> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .context("ring supports the default TLS versions")?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(certificate));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Serves HTTPS on `listener` until cancelled.
pub async fn https(listener: TcpListener, tls: Arc<ServerConfig>, router: Router, stop: CancellationToken) {
    listen::serve_tls(listener, tls, router, stop.cancelled()).await;
}

/// Serves plain HTTP on a unix socket that only root may open, until cancelled.
pub async fn local(path: &Path, router: Router, stop: CancellationToken) -> Result<()> {
    let listener = bind_local(path)?;
    listen::serve_unix(listener, router, stop.cancelled()).await;
    let _ = std::fs::remove_file(path);
    Ok(())
}

fn bind_local(path: &Path) -> Result<UnixListener> {
    use std::os::unix::fs::PermissionsExt;
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
    }
    // Bound beside its place and moved there when its mode is right: it is never open to others.
    let new = path.with_extension("new");
    let _ = std::fs::remove_file(&new);
    let listener =
        UnixListener::bind(&new).with_context(|| format!("cannot listen on {}", path.display()))?;
    std::fs::set_permissions(&new, std::fs::Permissions::from_mode(0o600))
        .with_context(|| format!("cannot restrict {} to root", path.display()))?;
    // Replaces a socket left by a killed scpd; two living ones are kept apart by the data directory's lock.
    std::fs::rename(&new, path).with_context(|| format!("cannot place {}", path.display()))?;
    Ok(listener)
}
