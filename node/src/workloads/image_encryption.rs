//! Keeps this node's private images [encrypted](scp_vm::encrypted): unlocks their disks, converts plain images while they are
//! in use, and has removed files overwritten.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use scp_keys::Custody;
use scp_model::{ImageId, Level, encryption::secret::CITY_KEY, image::Visibility};
use scp_state::State;
use scp_vm::{Images, encrypted::EncryptedFiles};
use scp_volume::Paths;
use tokio::{task::spawn_blocking, time::timeout};

use crate::{
    consensus::proposer::Proposer, identity::encryption::await_project_key, startup::services::Service,
};

const INTERVAL: Duration = Duration::from_secs(5);

/// Whether an image must be encrypted. An upload that the state does not have yet counts as private. Release 0.4 cannot read an
/// encrypted image, so none is encrypted while a server can still return to it.
pub(crate) fn is_private(state: &State, image: ImageId) -> bool {
    let known = state.compute.images.get(&image);
    let is_public =
        known.is_some_and(|image| image.visibility == Visibility::Public || image.is_built_root());
    state.level >= Level::FIFTH && state.keys.is_enabled() && !is_public
}

pub(crate) struct ImageEncryption {
    proposer: Proposer,
    custody: Arc<Custody>,
    images: Arc<Images>,
    files: Arc<EncryptedFiles>,
    volumes: Option<Paths>,
    is_key_wanted: bool,
    pause: Duration,
    /// The key rotation with which this process has wrapped the disks' keys.
    rotation: u64,
}

impl ImageEncryption {
    /// Returns `None` on a server that cannot mount disks.
    pub(crate) fn new(proposer: Proposer, server: &crate::startup::server::Server) -> Option<Self> {
        Some(Self {
            proposer,
            custody: server.custody.clone(),
            files: server.images.encrypted_files()?,
            images: server.images.clone(),
            volumes: server.engines.volumes.as_ref().map(|volumes| volumes.paths().clone()),
            is_key_wanted: false,
            pause: INTERVAL,
            rotation: 0,
        })
    }

    async fn open_disks(&mut self) -> Result<()> {
        let files = self.files.clone();
        spawn_blocking(move || files.open()).await??;

        let rotation = self.proposer.published.state().keys.rotation();
        if rotation != self.rotation {
            let files = self.files.clone();
            let shredder = self.images.shredder();
            spawn_blocking(move || files.wrap_keys_again(&shredder)).await??;
            self.rotation = rotation;
        }
        Ok(())
    }

    async fn convert(&self, plain: Vec<ImageId>) -> Result<()> {
        let mut outcome = Ok(());
        for image in plain {
            outcome = outcome.and(self.images.encrypt(image).await);
        }
        let Some(paths) = self.volumes.clone() else { return Ok(outcome?) };
        if self.files.shredders().is_empty() {
            return Ok(outcome?);
        }

        let dirs = [paths.data.clone(), paths.files_of_vms()];
        let links: Vec<PathBuf> =
            spawn_blocking(move || dirs.iter().flat_map(|dir| image_links(dir)).collect()).await?;
        outcome = outcome.and(self.images.encrypt_links(links).await);
        let unpacked =
            scp_host::background::detached(Self::NAME, move || scp_volume::encrypt_unpacked(&paths));
        unpacked.await.context("cannot encrypt an unpacked image")?;
        Ok(outcome?)
    }
}

/// The links to images in the directories `ID/EPOCH` of volumes or of VMs.
fn image_links(dir: &Path) -> Vec<PathBuf> {
    let children = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = children(dir.to_owned()).flat_map(children).flat_map(children);
    files.filter(|path| path.ends_with("base.img") || path.extension() == Some("iso".as_ref())).collect()
}

impl Service for ImageEncryption {
    const NAME: &str = "image-encryption";
    /// The retry delay is long, because an attempt can write a whole image.
    const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
    const DEADLINE: Duration = Duration::from_secs(7 * 24 * 3600);

    async fn reconcile(&mut self) -> Result<()> {
        let plain = self.images.to_encrypt().await?;
        let is_key_wanted = std::mem::take(&mut self.is_key_wanted);
        if is_key_wanted || !plain.is_empty() {
            Box::pin(await_project_key(&self.proposer, &self.custody, CITY_KEY)).await;
        }

        // `status` names a locked server already.
        let is_locked = timeout(Duration::ZERO, self.files.keys().wait_for(CITY_KEY)).await.is_err();
        if is_locked {
            return Ok(());
        }

        let opened = self.open_disks().await;
        let converted = self.convert(plain).await;
        let files = self.files.clone();
        let collected = spawn_blocking(move || files.collect()).await?;
        let outcome = opened.and(converted).and(collected.context("cannot remove encrypted images"));
        self.pause = if outcome.is_ok() { INTERVAL } else { Self::RETRY_PAUSE_MAX };
        outcome
    }

    async fn wait(&mut self) {
        self.is_key_wanted = timeout(self.pause, self.images.until_key_wanted()).await.is_ok();
    }
}
