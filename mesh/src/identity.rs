//! A node's identity on disk: its key, and the certificates from the city's CA.
//!
//! ```text
//! DIR/node.key          PKCS#8 of the ed25519 key; generated once, never leaves the server
//! DIR/node.pem          the node's certificate; renewed at half of its lifetime. After a replacement of the CA
//!                       it is followed by the cross-certificates and the CA
//! DIR/authority.pem     the certificate of the city's CA
//! DIR/city.key          on voters: decrypts the sealed key of the city's first CA
//! DIR/city.key.HEX      the same for a later CA, by its fingerprint
//! DIR/members           the members' keys and the CAs, for the processes of the data paths
//! DIR/https.pem         key and certificate for HTTPS, with the CA that browsers must trust
//! DIR/browsers.pem      only that CA, for users to copy
//! ```
//!
//! # Guarantees
//! - Each file is replaced atomically (temporary file, fsync, rename, fsync of the directory), mode 0600:
//!   after a crash either the old or the new file exists, intact.
//! - A node without a certificate belongs to no city yet; its key stays the same whichever city it joins.

use std::{
    fs, io,
    io::Write,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use ring::{
    rand::SystemRandom,
    signature::{Ed25519KeyPair, KeyPair as _},
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use scp_model::{Digest, NodeId, PublicKey};

use crate::{
    authority::CityKey,
    certificate::{self, Certificate, CertificateError},
    https::HttpsIdentity,
    members::Members,
};

/// Why an identity could not be read, created or stored.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{path}: {source}", path = path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{path} is damaged: {why}", path = path.display())]
    Damaged { path: PathBuf, why: String },
    #[error("the certificate belongs to another key")]
    WrongKey,
    #[error("the certificate is of no use: {0}")]
    Certificate(#[from] CertificateError),
    #[error("the system gives no randomness")]
    NoRandomness,
}

/// A node's ed25519 key pair. Clones are the same key.
#[derive(Clone)]
pub struct NodeKey {
    inner: Arc<KeyInner>,
}

struct KeyInner {
    pair: Ed25519KeyPair,
    pkcs8: Vec<u8>,
    public: PublicKey,
    id: NodeId,
}

impl std::fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NodeKey({})", self.inner.id)
    }
}

impl NodeKey {
    pub fn generate() -> Result<Self, IdentityError> {
        let document =
            Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).map_err(|_| IdentityError::NoRandomness)?;
        Ok(Self::from_pkcs8(document.as_ref()).expect("ring reads the key that ring made"))
    }

    /// Returns `None` if the bytes are not an ed25519 key in PKCS#8.
    pub fn from_pkcs8(pkcs8: &[u8]) -> Option<Self> {
        let pair = Ed25519KeyPair::from_pkcs8(pkcs8).ok()?;
        let public = PublicKey(pair.public_key().as_ref().try_into().ok()?);
        let id = certificate::node_id(&public);
        Some(Self { inner: Arc::new(KeyInner { pair, pkcs8: pkcs8.to_vec(), public, id }) })
    }

    pub fn id(&self) -> NodeId {
        self.inner.id
    }

    pub fn public_key(&self) -> PublicKey {
        self.inner.public
    }

    /// Signs `message` with ed25519.
    pub fn sign(&self, message: &[u8]) -> [u8; 64] {
        let signature = self.inner.pair.sign(message);
        signature.as_ref().try_into().expect("an ed25519 signature has 64 bytes")
    }

    /// The private key, for TLS.
    pub fn to_tls(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.inner.pkcs8.clone()).into()
    }

    pub(crate) fn pkcs8(&self) -> &[u8] {
        &self.inner.pkcs8
    }
}

/// A key with the certificate that makes it a member of a city.
#[derive(Debug, Clone)]
pub struct Identity {
    pub key: NodeKey,
    certificate_pem: String,
    authority_pem: String,
    chain: Vec<CertificateDer<'static>>,
    facts: Certificate,
}

impl Identity {
    /// Checks that the certificate matches the key and the CA. It may have expired: an expired identity can
    /// still be renewed.
    pub fn new(key: NodeKey, certificate_pem: &str, authority_pem: &str) -> Result<Self, IdentityError> {
        let mut chain = certificate::all_from_pem(certificate_pem)?;
        let authority = certificate::from_pem(authority_pem)?;
        let facts = certificate::issued_by(&chain[0], &authority)?;
        chain.push(authority);
        if facts.public_key != key.public_key() {
            return Err(IdentityError::WrongKey);
        }

        Ok(Self {
            key,
            certificate_pem: certificate_pem.to_owned(),
            authority_pem: authority_pem.to_owned(),
            chain,
            facts,
        })
    }

    /// Builds an identity from a certificate of `authority_pem`, or from a complete chain that ends with its
    /// own CA.
    fn from_text(key: NodeKey, text: &str, authority_pem: &str) -> Result<Self, IdentityError> {
        match text.rfind("-----BEGIN CERTIFICATE").filter(|at| !text[..*at].trim().is_empty()) {
            Some(at) => Self::new(key, &text[..at], &text[at..]),
            None => Self::new(key, text, authority_pem),
        }
    }

    /// Returns this identity with a new certificate. `text` is a certificate from the same CA, or a complete
    /// chain that ends with a successor of that CA.
    pub fn renewed(&self, text: &str) -> Result<Self, IdentityError> {
        let renewed = Self::from_text(self.key.clone(), text, &self.authority_pem)?;
        certificate::chained_to(&renewed.chain, self.authority_der())?;
        Ok(renewed)
    }

    pub fn id(&self) -> NodeId {
        self.key.id()
    }

    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    pub fn authority_pem(&self) -> &str {
        &self.authority_pem
    }

    /// The node's certificate and the authority's, for TLS (mesh and HTTPS alike).
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        self.chain.clone()
    }

    pub fn authority_der(&self) -> &CertificateDer<'static> {
        &self.chain[self.chain.len() - 1]
    }

    pub fn certificate(&self) -> &Certificate {
        &self.facts
    }
}

/// The directory in which a node stores its identity.
#[derive(Debug, Clone)]
pub struct IdentityDirectory {
    path: PathBuf,
}

const NODE_KEY: &str = "node.key";
const NODE_CERTIFICATE: &str = "node.pem";
const AUTHORITY_CERTIFICATE: &str = "authority.pem";
const CITY_KEY: &str = "city.key";
const HTTPS: &str = "https.pem";
const BROWSERS: &str = "browsers.pem";
const MEMBERS: &str = "members";
const ENCRYPTION_REQUIRED: &str = "encryption-required";

fn city_key_file(authority: Option<Digest>) -> String {
    match authority {
        Some(fingerprint) => format!("{CITY_KEY}.{fingerprint}"),
        None => CITY_KEY.to_owned(),
    }
}

impl IdentityDirectory {
    /// Creates the directory (mode 0700) when it is missing.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, IdentityError> {
        let path = path.into();
        match fs::DirBuilder::new().recursive(true).mode(0o700).create(&path) {
            Ok(()) => Ok(Self { path }),
            Err(source) => Err(IdentityError::File { path, source }),
        }
    }

    /// Loads the node's key, creating and storing it on the first call.
    pub fn load_or_create_key(&self) -> Result<NodeKey, IdentityError> {
        match self.read(NODE_KEY)? {
            Some(bytes) => NodeKey::from_pkcs8(&bytes).ok_or_else(|| IdentityError::Damaged {
                path: self.path.join(NODE_KEY),
                why: "not an ed25519 key in PKCS#8".into(),
            }),
            None => {
                let key = NodeKey::generate()?;
                self.replace(NODE_KEY, key.pkcs8())?;
                Ok(key)
            }
        }
    }

    /// The identity in the city; `None` before init or join.
    pub fn load(&self) -> Result<Option<Identity>, IdentityError> {
        let key = self.load_or_create_key()?;
        let certificate = self.read_text(NODE_CERTIFICATE)?;
        let authority = self.read_text(AUTHORITY_CERTIFICATE)?;

        let (Some(certificate), Some(authority)) = (certificate, authority) else { return Ok(None) };
        Identity::from_text(key, &certificate, &authority).map(Some)
    }

    /// Stores the certificate and the CA. The CA comes first, so that a crash between the two leaves a node
    /// that has not joined.
    pub fn store(&self, identity: &Identity) -> Result<(), IdentityError> {
        let has_cross_certificates = identity.chain.len() > 2;
        if has_cross_certificates {
            // The CA may be changing. Write the whole chain into the node's certificate file first, so that
            // it is usable even after a crash before the CA's file is replaced.
            let whole = [&*identity.certificate_pem, &identity.authority_pem].concat();
            self.replace(NODE_CERTIFICATE, whole.as_bytes())?;
            return self.replace(AUTHORITY_CERTIFICATE, identity.authority_pem.as_bytes());
        }

        self.replace(AUTHORITY_CERTIFICATE, identity.authority_pem.as_bytes())?;
        self.replace(NODE_CERTIFICATE, identity.certificate_pem.as_bytes())
    }

    /// Leaves the city: removes the certificates and the city key, and keeps the node's key.
    pub fn forget_city(&self) -> Result<(), IdentityError> {
        let names = fs::read_dir(&self.path).into_iter().flatten().flatten().map(|entry| entry.file_name());
        let keys = names.filter(|name| name.to_string_lossy().starts_with(CITY_KEY));
        let files = [NODE_CERTIFICATE, AUTHORITY_CERTIFICATE, HTTPS, BROWSERS, MEMBERS, ENCRYPTION_REQUIRED];
        for name in files.map(Into::into).into_iter().chain(keys) {
            Self::remove_if_present(self.path.join(name))?;
        }

        self.sync_directory()
    }

    fn remove_if_present(path: PathBuf) -> Result<(), IdentityError> {
        match fs::remove_file(&path) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(source) => Err(IdentityError::File { path, source }),
        }
    }

    pub fn store_city_key(&self, key: &CityKey) -> Result<(), IdentityError> {
        self.store_city_key_of(None, key)
    }

    /// Stores a city key. `authority` is the fingerprint of the CA whose key it opens; `None` for the city's
    /// first CA.
    pub fn store_city_key_of(&self, authority: Option<Digest>, key: &CityKey) -> Result<(), IdentityError> {
        self.replace(&city_key_file(authority), key.bytes())
    }

    /// Records that the city which this node is about to create must get a recovery code before it stores data.
    pub fn require_encryption(&self) -> Result<(), IdentityError> {
        self.replace(ENCRYPTION_REQUIRED, &[])
    }

    /// Undoes [`Self::require_encryption`], for a node that joins another city instead.
    pub fn waive_encryption(&self) -> Result<(), IdentityError> {
        Self::remove_if_present(self.path.join(ENCRYPTION_REQUIRED))?;
        self.sync_directory()
    }

    pub fn is_encryption_required(&self) -> bool {
        self.path.join(ENCRYPTION_REQUIRED).exists()
    }

    pub fn store_members(&self, members: &Members) -> Result<(), IdentityError> {
        self.replace(MEMBERS, members.to_text().as_bytes())
    }

    /// Returns `None` if `scpd` has not written the members yet.
    pub fn load_members(&self) -> Result<Option<Members>, IdentityError> {
        Ok(self.read_text(MEMBERS)?.and_then(|text| Members::from_text(&text)))
    }

    /// The city's key, on a node that was given it.
    pub fn load_city_key(&self) -> Result<Option<CityKey>, IdentityError> {
        self.load_city_key_of(None)
    }

    pub fn load_city_key_of(&self, authority: Option<Digest>) -> Result<Option<CityKey>, IdentityError> {
        let name = city_key_file(authority);
        let Some(bytes) = self.read(&name)? else { return Ok(None) };
        match <[u8; 32]>::try_from(bytes.as_slice()) {
            Ok(bytes) => Ok(Some(CityKey::from_bytes(bytes))),
            Err(_) => Err(IdentityError::Damaged {
                path: self.path.join(name),
                why: format!("{} bytes instead of 32", bytes.len()),
            }),
        }
    }

    pub fn store_https(&self, identity: &HttpsIdentity, authority_pem: &str) -> Result<(), IdentityError> {
        self.replace(BROWSERS, authority_pem.as_bytes())?;
        self.replace(HTTPS, identity.pem().as_bytes())
    }

    /// The identity that this node last presented to HTTPS clients; `None` before a voter has certified one.
    pub fn load_https(&self) -> Result<Option<HttpsIdentity>, IdentityError> {
        let Some(text) = self.read_text(HTTPS)? else { return Ok(None) };
        HttpsIdentity::from_pem(&text).map(Some).map_err(IdentityError::from)
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, IdentityError> {
        let path = self.path.join(name);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(IdentityError::File { path, source }),
        }
    }

    fn read_text(&self, name: &str) -> Result<Option<String>, IdentityError> {
        let Some(bytes) = self.read(name)? else { return Ok(None) };
        match String::from_utf8(bytes) {
            Ok(text) => Ok(Some(text)),
            Err(_) => Err(IdentityError::Damaged { path: self.path.join(name), why: "not text".into() }),
        }
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> Result<(), IdentityError> {
        let path = self.path.join(name);
        let temporary = self.path.join(format!("{name}.new"));

        let error_at = |path: &Path| {
            let path = path.to_path_buf();
            move |source| IdentityError::File { path, source }
        };
        write_synced(&temporary, bytes).map_err(error_at(&temporary))?;
        fs::rename(&temporary, &path).map_err(error_at(&path))?;
        self.sync_directory()
    }

    fn sync_directory(&self) -> Result<(), IdentityError> {
        let synced = fs::File::open(&self.path).and_then(|directory| directory.sync_all());
        synced.map_err(|source| IdentityError::File { path: self.path.clone(), source })
    }
}

fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // Remove a file left by a crash instead of reusing it, because it may have other permissions.
    match fs::remove_file(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }

    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}
