//! Stores private images as [encrypted files](crate::encrypted), and converts those that are not.
//!
//! A conversion assembles the image again, which also replaces its chunks. The hard links that volumes and VMs have to the plain
//! file are replaced afterwards. That file is overwritten when its last reader has closed it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use scp_host::{file::found, keys::Locked, lock};
use scp_model::{Digest, ImageId, encryption::secret::CITY_KEY};
use tokio::sync::Notify;

use super::{
    Images,
    store::{Kind, Storage, Store},
};
use crate::{
    DriverError,
    encrypted::{self, EncryptedFile, EncryptedFiles},
};

/// How long to wait for the city's key. It is created for the first private image, and a restarted node must first obtain it.
const KEY_WITHIN: Duration = Duration::from_secs(10);

type IsPrivate = Box<dyn Fn(ImageId) -> bool + Send + Sync>;

/// A file's inode, and the seconds and nanoseconds of its last change.
type Version = (u64, i64, i64);

#[derive(Default)]
pub(super) struct Encryption {
    is_private: Mutex<Option<IsPrivate>>,
    key_wanted: Notify,
    /// The digests of the plain files that [`Images::encrypt_links`] has read, so that it reads each once.
    digests: Arc<Mutex<BTreeMap<Version, Digest>>>,
}

impl Images {
    /// Lets the store encrypt images, on disks that are mounted in `run`.
    pub fn with_encryption(self, run: &Path, keys: scp_host::keys::Keyring) -> io::Result<Self> {
        let top = self.dir().parent().unwrap_or(self.dir());
        let files = EncryptedFiles::new(top, &self.dir().join("encrypted"), run, keys)?;
        self.store.encrypted.get_or_init(|| files);
        Ok(self)
    }

    pub fn encrypted_files(&self) -> Option<Arc<EncryptedFiles>> {
        self.store.encrypted.get().cloned()
    }

    /// Sets the rule for which images must be encrypted. Without one, none is.
    pub fn encrypt_if(&self, is_private: impl Fn(ImageId) -> bool + Send + Sync + 'static) {
        *lock(&self.encryption.is_private) = Some(Box::new(is_private));
    }

    /// Returns when an image is waiting for the city's key.
    pub async fn until_key_wanted(&self) {
        self.encryption.key_wanted.notified().await;
    }

    fn storage_of(&self, image: ImageId) -> Storage {
        let is_private =
            lock(&self.encryption.is_private).as_ref().is_some_and(|is_private| is_private(image));
        if is_private && self.store.encrypted.get().is_some() { Storage::Encrypted } else { Storage::Plain }
    }

    /// Decides how to store an image, and waits briefly until that is possible.
    pub(super) async fn prepare_storage(&self, doing: &str, image: ImageId) -> Result<Storage, DriverError> {
        let storage = self.storage_of(image);
        if storage == Storage::Encrypted {
            self.unlock(doing).await?;
        }
        Ok(storage)
    }

    async fn unlock(&self, doing: &str) -> Result<(), DriverError> {
        let Some(files) = self.encrypted_files() else { return Ok(()) };
        let arrival = || files.keys().wait_for(CITY_KEY);
        let has_key = tokio::time::timeout(Duration::ZERO, arrival()).await.is_ok();
        if !has_key {
            self.encryption.key_wanted.notify_one();
            let arrived = tokio::time::timeout(KEY_WITHIN, arrival()).await;
            arrived.map_err(|_| DriverError::retryable(doing, Locked))?;
        }

        // A disk that cannot be opened fails only its own images. The node's service reports why.
        let _ = tokio::task::spawn_blocking(move || files.open()).await;
        Ok(())
    }

    /// Waits briefly if an image is encrypted and this server has not unlocked it since its reboot.
    pub async fn until_readable(&self, digest: Digest) -> Result<(), DriverError> {
        const DOING: &str = "opening an encrypted image";

        let base = self.store.base_path(digest);
        if encrypted::is_locked(&base) {
            self.unlock(DOING).await?;
        }

        if encrypted::is_locked(&base) {
            return Err(DriverError::retryable(DOING, "its disk is not mounted. See why: scpctl status"));
        }
        Ok(())
    }

    /// The private images that are stored in plain text.
    pub async fn to_encrypt(&self) -> Result<Vec<ImageId>, DriverError> {
        let mut plain = self
            .on_disk("looking at the images", |store| {
                let held = store.records(Kind::Held)?.into_iter();
                let plain = held.filter(|(_, content)| {
                    store.has_base(content) && !encrypted::is_settled(&store.base_path(content.digest))
                });
                Ok(plain.map(|(image, _)| image).collect::<Vec<_>>())
            })
            .await?;

        plain.retain(|image| self.storage_of(*image) == Storage::Encrypted);
        Ok(plain)
    }

    /// Converts one of [`Self::to_encrypt`] while it is in use.
    pub async fn encrypt(&self, image: ImageId) -> Result<(), DriverError> {
        let doing = format!("encrypting image {image}");
        self.unlock(&doing).await?;
        self.on_disk(&doing, move |store| {
            let Some(content) = store.record(Kind::Held, image)? else { return Ok(()) };
            let mut chunks = store.chunks_of(&content)?;
            // Drop the last digest, which is the manifest's.
            chunks.pop();

            let assembled =
                store.assemble(&content, &chunks, Storage::Encrypted, scp_host::background::spend_blocking);
            let placed = assembled.and_then(|base| store.place_base(base, content.digest));
            if placed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData) {
                store.demote(image)?;
            }
            // The image may have been removed meanwhile.
            store.collect(&chunks).and(placed)
        })
        .await
    }

    /// Replaces each of these plain files with a link to the encrypted image of the same content, if there is one.
    pub async fn encrypt_links(&self, links: Vec<PathBuf>) -> Result<(), DriverError> {
        let digests = self.encryption.digests.clone();
        self.on_disk("encrypting the images of volumes and VMs", move |store| {
            encrypt_links(store, &links, &mut lock(&digests))
        })
        .await
    }
}

fn version_of(path: &Path) -> io::Result<Option<Version>> {
    let file = found(fs::symlink_metadata(path))?.filter(fs::Metadata::is_file);
    Ok(file.map(|file| (file.ino(), file.mtime(), file.mtime_nsec())))
}

fn encrypt_links(
    store: &Store,
    links: &[PathBuf],
    digests: &mut BTreeMap<Version, Digest>,
) -> io::Result<()> {
    let mut plain_bases = BTreeSet::new();
    let mut encrypted_sizes = BTreeSet::new();
    for content in store.records(Kind::Held)?.values() {
        match version_of(&store.base_path(content.digest))? {
            Some(version) => plain_bases.insert(version),
            None => encrypted_sizes.insert(content.size_bytes),
        };
    }

    for link in links {
        let Some(version) = version_of(link)? else { continue };
        if plain_bases.contains(&version) {
            continue;
        }
        // Only a file with the size of an encrypted image is worth reading.
        if !fs::metadata(link).is_ok_and(|file| encrypted_sizes.contains(&file.len())) {
            continue;
        }

        let digest = match digests.get(&version) {
            Some(digest) => *digest,
            None => Store::digest_file(link, super::scrub::pace)?,
        };
        digests.insert(version, digest);

        let base = store.base_path(digest);
        if let Some(image) = EncryptedFile::at(&base)
            && base.exists()
            && version_of(link)? == Some(version)
        {
            store.shredder.track(link)?;
            image.link(link)?;
        }
    }
    Ok(())
}
