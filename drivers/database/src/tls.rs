//! The proxy's TLS certificates, one for each database. `scpd` has the city's CA sign them. No engine sees their keys.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use scp_host::lock;
use scp_model::ResourceId;
use sha2::{Digest as _, Sha256};
use tokio_rustls::TlsAcceptor;

fn dir(run: &Path) -> PathBuf {
    run.join("certificates")
}

pub(crate) fn file(run: &Path, id: ResourceId) -> PathBuf {
    dir(run).join(format!("{id}.pem"))
}

/// Stores the key, the certificate and the CA's certificate, in PEM.
pub(crate) fn store(run: &Path, id: ResourceId, pem: &str) -> io::Result<()> {
    scp_host::file::make_dir(run)?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir(run))?;
    scp_host::file::replace(&file(run, id), pem.as_bytes())
}

#[derive(Clone)]
pub(crate) struct Certificate {
    pub(crate) acceptor: TlsAcceptor,
    /// The digest that PostgreSQL clients use for channel binding.
    pub(crate) digest: [u8; 32],
}

impl Certificate {
    /// Loads a certificate. It may be renewed, so the file is read for each client, and parsed if changed.
    pub(crate) fn load(run: &Path, id: ResourceId) -> Option<Self> {
        static PARSED: Mutex<BTreeMap<ResourceId, (Vec<u8>, Certificate)>> = Mutex::new(BTreeMap::new());

        let pem = fs::read(file(run, id)).ok()?;
        let mut parsed = lock(&PARSED);
        if let Some((_, certificate)) = parsed.get(&id).filter(|(known, _)| *known == pem) {
            return Some(certificate.clone());
        }

        let certificate = Self::parse(&pem)?;
        parsed.retain(|id, _| file(run, *id).exists());
        parsed.insert(id, (pem, certificate.clone()));
        Some(certificate)
    }

    fn parse(pem: &[u8]) -> Option<Self> {
        let own = CertificateDer::from_pem_slice(pem).ok()?;
        let key = PrivateKeyDer::from_pem_slice(pem).ok()?;
        let digest = Sha256::digest(&own).into();
        let config = ServerConfig::builder_with_provider(Arc::new(scp_host::crypto_provider()))
            .with_safe_default_protocol_versions();
        let mut config = config.ok()?.with_no_client_auth().with_single_cert(vec![own], key).ok()?;
        config.send_tls13_tickets = 0;
        Some(Self { acceptor: Arc::new(config).into(), digest })
    }
}
