//! The unwrapped project keys of a node, which exist only in `scpd`'s memory, and the keys that are derived from them.
//!
//! The key of a volume or database is a function of its project's key, its [rotation](scp_model::encryption::keys)'s secret and its id, so it is
//! stored nowhere and cannot be lost by itself. **The derivation is a stored format**: a change makes all encrypted data unreadable.

use std::{collections::BTreeMap, fmt, sync::Arc};

use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac,
    rand::{SecureRandom, SystemRandom},
};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use scp_model::{
    Digest, ProjectId,
    encryption::keys::{CityKeys, KeyName, Wrapped},
    vm::hardware::FirmwareStore,
};
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::texts;

/// The bytes of an unwrapped project key.
pub type ProjectKeyBytes = Zeroizing<[u8; 32]>;

/// Error: this node does not have the project's key. It does not mean that the data is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Locked;

impl fmt::Display for Locked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let remedy = scp_model::texts::see_why().colon(&"scpctl encryption show");
        write!(f, "{}", texts::key_not_on_server_yet().then(&remedy))
    }
}

impl std::error::Error for Locked {}

/// A key for AES-256-XTS: the data key, then the tweak key. For a database's disk it is the master key of fscrypt.
#[derive(Clone, PartialEq, Eq)]
pub struct VolumeKey(Zeroizing<[u8; 64]>);

impl VolumeKey {
    pub fn from_bytes(bytes: [u8; 64]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    pub fn generate() -> Self {
        let mut bytes = Zeroizing::new([0; 64]);
        SystemRandom::new().fill(&mut *bytes).expect("the kernel has randomness after it has booted");
        Self(bytes)
    }

    pub fn bytes(&self) -> &[u8; 64] {
        &self.0
    }

    /// Identifies the key without revealing it.
    pub fn check(&self) -> [u8; 16] {
        *prf(self.bytes(), &[b"check"]).first_chunk().expect("SHA-512 has 64 bytes")
    }
}

impl fmt::Debug for VolumeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("VolumeKey")
    }
}

/// HMAC-SHA-512.
fn prf(key: &[u8], parts: &[&[u8]]) -> Zeroizing<[u8; 64]> {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, key), &parts.concat());
    Zeroizing::new(tag.as_ref().try_into().expect("SHA-512 has 64 bytes"))
}

/// Shortens a derived key to 256 bits.
fn first_half(key: &[u8; 64]) -> Digest {
    Digest(*key.first_chunk().expect("SHA-512 has 64 bytes"))
}

/// A secret that a database needs in addition to its disk key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatabaseSecret {
    Password,
    Backups,
}

type AppliedKeys = Box<dyn Fn() -> Arc<CityKeys> + Send + Sync>;

#[derive(Default)]
struct Contents {
    projects: BTreeMap<ProjectId, ProjectKeyBytes>,
    /// The secret of each key rotation, by the rotation's number.
    secrets: BTreeMap<u64, ProjectKeyBytes>,
    /// The wrapped keys from which `projects` and `secrets` were unwrapped.
    source: Arc<CityKeys>,
    applied: Option<AppliedKeys>,
}

impl Contents {
    /// Returns the wrapped keys with the newest key rotation: those of the applied state, or `source`. The
    /// applied state is the older one only while the Raft log is replayed.
    fn keys(&self) -> Arc<CityKeys> {
        let applied = self.applied.as_ref().map(|read| read());
        applied
            .filter(|applied| applied.rotation() > self.source.rotation())
            .unwrap_or_else(|| self.source.clone())
    }

    fn is_complete_for(&self, project: ProjectId) -> bool {
        self.projects.contains_key(&project)
            && self.keys().rotations.keys().all(|rotation| self.secrets.contains_key(rotation))
    }
}

/// The project keys of this node. Clones share them. A new one is empty.
#[derive(Clone, Default)]
pub struct Keyring {
    contents: Arc<watch::Sender<Contents>>,
    /// In tests, the key used for every project.
    test_key: Option<[u8; 32]>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keyring")
    }
}

impl Keyring {
    /// A keyring with one publicly known key for every project.
    pub fn for_tests() -> Self {
        Self { test_key: Some([7; 32]), ..Self::default() }
    }

    /// Replaces all keys with those of a city without rotations.
    pub fn replace(&self, projects: BTreeMap<ProjectId, ProjectKeyBytes>) {
        self.fill(Arc::default(), projects, BTreeMap::new());
    }

    /// Replaces all keys with the project keys and rotations' secrets that were unwrapped from `source`.
    pub fn fill(
        &self,
        source: Arc<CityKeys>,
        projects: BTreeMap<ProjectId, ProjectKeyBytes>,
        secrets: BTreeMap<u64, ProjectKeyBytes>,
    ) {
        self.contents.send_modify(|contents| {
            contents.source = source;
            contents.projects = projects;
            contents.secrets = secrets;
        });
    }

    /// Makes each key derivation look up the key rotation in the node's applied state. The keyring is filled
    /// a little after a rotation is applied. Without this lookup, an object created meanwhile would get a key
    /// of the old rotation, and later derivations would return a different key.
    pub fn follow(&self, applied: impl Fn() -> Arc<CityKeys> + Send + Sync + 'static) {
        let applied: AppliedKeys = Box::new(applied);
        self.contents.send_modify(|contents| contents.applied = Some(applied));
    }

    fn keys(&self) -> Arc<CityKeys> {
        self.contents.borrow().keys()
    }

    /// Waits until all keys of the project are available.
    pub async fn wait_for(&self, project: ProjectId) {
        let mut contents = self.contents.subscribe();
        let _ =
            contents.wait_for(|contents| self.test_key.is_some() || contents.is_complete_for(project)).await;
    }

    /// The key of a volume's replicas.
    pub fn volume_key(&self, name: KeyName) -> Result<VolumeKey, Locked> {
        self.derive(name, "volume", &[]).map(VolumeKey)
    }

    /// The key of the disks of a database's members.
    pub fn database_key(&self, name: KeyName) -> Result<VolumeKey, Locked> {
        self.derive(name, "database", &[]).map(VolumeKey)
    }

    /// Derives a secret of a database. `salt` is the database's `secret` in the state.
    pub fn database_secret(
        &self,
        name: KeyName,
        which: DatabaseSecret,
        salt: Digest,
    ) -> Result<Digest, Locked> {
        let label = match which {
            DatabaseSecret::Password => "database password",
            DatabaseSecret::Backups => "database backups",
        };
        let key = self.derive(name, label, &salt.0)?;
        Ok(first_half(&key))
    }

    /// The key of a volume's or a database's backups in a partner city, which release 0.3 made before any rotation.
    pub fn vault_key(&self, name: KeyName) -> Result<Digest, Locked> {
        let key = self.derive_in(0, name, "vault", &[])?;
        Ok(first_half(&key))
    }

    /// The key of an application's queued mail.
    pub fn mail_key(&self, name: KeyName) -> Result<Digest, Locked> {
        let key = self.derive(name, "mail", &[])?;
        Ok(first_half(&key))
    }

    /// The password (64 hex digits) of a project's restic repository on the backup targets of a rotation, or of
    /// the city's repository if `project` is `None`.
    pub fn repository_password(&self, project: Option<ProjectId>, rotation: u64) -> Result<String, Locked> {
        let name = scp_model::encryption::secret::key_of(project);
        let key = self.derive_in(rotation, name, "backup repository", &[])?;
        Ok(first_half(&key).to_string())
    }

    /// The CHAP password of an iSCSI export: 16 characters, the most that Windows takes, with 80 bits. `salt` is the export's
    /// time of creation.
    pub fn chap_password(&self, name: KeyName, salt: u64) -> Result<String, Locked> {
        const DIGITS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
        let bytes = self.derive(name, "iscsi password", &salt.to_be_bytes())?;
        Ok(bytes[..16].iter().map(|byte| char::from(DIGITS[usize::from(byte % 32)])).collect())
    }

    /// The passphrase with which a VM's TPM encrypts its state. `name.resource` is the VM's id.
    pub fn tpm_passphrase(&self, name: KeyName) -> Result<Zeroizing<[u8; 64]>, Locked> {
        let mut passphrase = self.derive(name, "tpm", &[])?;
        // Make the passphrase printable, with 6 bits in each byte.
        passphrase.iter_mut().for_each(|byte| *byte = b'0' + *byte % 64);
        Ok(passphrase)
    }

    /// The passphrase of a TPM's state: the passphrase that was restored with the state, or else
    /// [`Self::tpm_passphrase`].
    pub fn passphrase_of_store(
        &self,
        name: KeyName,
        store: &FirmwareStore,
    ) -> Result<Zeroizing<Vec<u8>>, Locked> {
        Ok(Zeroizing::new(match &store.passphrase {
            Some(wrapped) => self.open(name, wrapped)?.ok_or(Locked)?,
            None => self.tpm_passphrase(name)?.to_vec(),
        }))
    }

    /// Encrypts a secret of a resource for the state, with the newest key: a random nonce, then ChaCha20-Poly1305.
    pub fn wrap(&self, name: KeyName, secret: &[u8]) -> Result<Wrapped, Locked> {
        let cipher = self.wrapping_key(self.keys().rotation(), name)?;
        let mut nonce = [0; NONCE_LEN];
        let mut bytes = secret.to_vec();
        SystemRandom::new().fill(&mut nonce).expect("the kernel has randomness after it has booted");

        let tag =
            cipher.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes);
        let tag = tag.expect("a secret is within the cipher's limit");
        Ok(Wrapped([&nonce[..], &bytes[..], tag.as_ref()].concat()))
    }

    /// Returns `None` if the data was wrapped with another key, or for another resource.
    pub fn open(&self, name: KeyName, wrapped: &Wrapped) -> Result<Option<Vec<u8>>, Locked> {
        let open = |cipher: LessSafeKey| {
            let (nonce, rest) = wrapped.0.split_first_chunk::<NONCE_LEN>()?;
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let mut bytes = Zeroizing::new(rest.to_vec());
            cipher.open_in_place(nonce, Aad::empty(), bytes.as_mut_slice()).ok().map(|secret| secret.to_vec())
        };

        let mut failure = Ok(None);
        for rotation in self.keys().all_rotations() {
            match self.wrapping_key(rotation, name).map(open) {
                Ok(Some(secret)) => return Ok(Some(secret)),
                Ok(None) => {}
                Err(Locked) => failure = Err(Locked),
            }
        }
        failure
    }

    fn wrapping_key(&self, rotation: u64, name: KeyName) -> Result<LessSafeKey, Locked> {
        let key =
            UnboundKey::new(&CHACHA20_POLY1305, &self.derive_in(rotation, name, "wrapping", &[])?[..32]);
        Ok(LessSafeKey::new(key.expect("the key has 32 bytes")))
    }

    /// Derives an object's key, which later key rotations do not change. The state's
    /// `objects_with_derived_keys` must list the object.
    fn derive(&self, name: KeyName, label: &str, salt: &[u8]) -> Result<Zeroizing<[u8; 64]>, Locked> {
        self.derive_in(self.keys().rotation_of(name.resource), name, label, salt)
    }

    fn derive_in(
        &self,
        rotation: u64,
        name: KeyName,
        label: &str,
        salt: &[u8],
    ) -> Result<Zeroizing<[u8; 64]>, Locked> {
        let contents = self.contents.borrow();
        let project_key = contents.projects.get(&name.project).map(|key| &**key);
        let project_key = project_key.or(self.test_key.as_ref()).ok_or(Locked)?;

        let mut key = Zeroizing::new(project_key.to_vec());
        if rotation > 0 {
            let secret = contents.secrets.get(&rotation).ok_or(Locked)?;
            key = Zeroizing::new([&key[..], &secret[..]].concat());
        }

        Ok(prf(&key, &[label.as_bytes(), &[0], name.resource.0.as_bytes(), salt]))
    }
}

/// Keeps this process's memory out of core dumps. Programs that it starts are not affected.
pub fn forbid_core_dumps() {
    set_dumpable_behavior(DumpableBehavior::NotDumpable)
        .expect("the kernel accepts this value from any process");
}

#[cfg(test)]
mod tests {
    use scp_model::ResourceId;

    use super::*;

    const NAME: KeyName = KeyName { project: ProjectId::from_u128(1), resource: ResourceId::from_u128(2) };

    /// The expected values are from Python's `hmac`.
    #[test]
    fn derived_keys_never_change() {
        let keyring = Keyring::for_tests();
        let start = |bytes: &[u8]| u64::from_be_bytes(*bytes.first_chunk().unwrap());
        let secret = |which| start(&keyring.database_secret(NAME, which, Digest([3; 32])).unwrap().0);

        assert_eq!(start(keyring.volume_key(NAME).unwrap().bytes()), 0x6a70_a2c2_1cab_c34f);
        assert_eq!(start(&keyring.volume_key(NAME).unwrap().check()), 0xa6b4_0a25_56f3_6f43);
        assert_eq!(start(keyring.database_key(NAME).unwrap().bytes()), 0x8055_1bb6_d493_9d02);
        assert_eq!(secret(DatabaseSecret::Password), 0x240a_f5a1_1e19_7fb0);
        assert_eq!(secret(DatabaseSecret::Backups), 0xb538_a944_756a_ca77);
        assert_eq!(
            keyring.repository_password(None, 0).unwrap(),
            "e33f7955984d93178c2bca9bd4b807d95b57e6abdbcfe045305ece1ea55132a8"
        );
    }

    /// The stored value is from Python's `cryptography`.
    #[test]
    fn a_wrapped_secret_opens_for_ever_and_only_for_its_resource() {
        let keyring = Keyring::for_tests();
        let stored = Wrapped(
            [
                &b"twelve bytes"[..],
                b"\x66\xcc\x79\xd5\xdf\xd3\x5d\xfb\xb2\xdf\xf3\x0a\xeb\xf4\xec\xc7\x39\x79\x14",
            ]
            .concat(),
        );

        for wrapped in [stored, keyring.wrap(NAME, b"key").unwrap()] {
            assert_eq!(keyring.open(NAME, &wrapped), Ok(Some(b"key".to_vec())));
            let other = KeyName { resource: ResourceId::from_u128(3), ..NAME };
            assert_eq!(keyring.open(other, &wrapped), Ok(None));
            assert_eq!(Keyring::default().open(NAME, &wrapped), Err(Locked));
        }
    }

    /// The expected bytes are from Python's `hmac`.
    #[test]
    fn only_the_secret_of_a_rotation_gives_later_keys() {
        let (thief, node) = (Keyring::for_tests(), Keyring::for_tests());
        let (new, early) =
            (KeyName { resource: ResourceId::from_u128(3), ..NAME }, node.wrap(NAME, b"a").unwrap());
        let (rotations, pinned) = ([(2, scp_model::Timestamp(1))].into(), [(NAME.resource, 0)].into());
        let keys = Arc::new(CityKeys { rotations, pinned, ..CityKeys::default() });
        let applied = keys.clone();
        node.follow(move || applied.clone());
        assert_eq!((node.volume_key(new), node.wrap(NAME, b"b")), (Err(Locked), Err(Locked)));
        assert_eq!(node.open(NAME, &early), Ok(Some(b"a".to_vec())));

        node.fill(keys, BTreeMap::new(), [(2, Zeroizing::new([8; 32]))].into());
        assert_eq!(node.volume_key(NAME), thief.volume_key(NAME));
        assert_eq!(node.volume_key(new).unwrap().bytes()[..6], [229, 140, 197, 145, 24, 118]);
        assert_ne!(node.repository_password(None, 2).unwrap(), thief.repository_password(None, 0).unwrap());
        let late = node.wrap(NAME, b"b").unwrap();
        assert_eq!((node.open(NAME, &late), thief.open(NAME, &late)), (Ok(Some(b"b".to_vec())), Ok(None)));
    }

    #[test]
    fn a_key_of_another_project_unlocks_nothing() {
        let keyring = Keyring::default();
        keyring.replace([(ProjectId::from_u128(9), Zeroizing::new([1; 32]))].into());
        assert_eq!(keyring.volume_key(NAME), Err(Locked));
    }
}
