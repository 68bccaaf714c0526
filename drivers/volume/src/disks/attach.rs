//! Adds disks that have to be connected or created first: LUNs of a SAN, and logical volumes.

use std::{collections::BTreeSet, io};

use scp_host::context::Context;
use scp_model::{
    DiskId,
    node::disk::{DeviceUse, DiskSeen, DiskSource},
    volume::iscsi::Lun,
};
use tokio::time::timeout;

use super::{
    Disks, LOOK_WITHIN, Note, added,
    lun::{self, Login},
    lvm,
};

impl Disks {
    /// Connects or creates a disk, and continues as [`Self::add`] does.
    pub async fn attach(
        &self,
        source: &DiskSource,
        disk: DiskId,
        known: &BTreeSet<DiskId>,
    ) -> io::Result<(DiskId, DiskSeen)> {
        let _change = self.change.lock().await;
        match source {
            DiskSource::LogicalVolume { group, size_mib } => {
                let device = self.device(&lvm::ensure(group, *size_mib).await?).await?;
                self.adopt(&device, disk, known, None).await
            }
            DiskSource::Lun { lun, chap, may_overwrite } => {
                let prepared = lun::prepare(lun, chap.as_ref()).await?;
                let is_own = prepared.is_new
                    || self.logins().iter().any(|login| login.is_own && login.is_same_session(lun));
                let added = async {
                    let device = self.connect(lun).await?;
                    if let Some(DeviceUse::Other { what, .. }) = &device.in_use {
                        return Err(io::Error::other(format!(
                            "{lun} {what}. It is not overwritten: give each server an empty LUN of its own"
                        )));
                    }

                    if device.in_use.is_none() && !may_overwrite {
                        require_blank(lun, device.path.clone()).await?;
                    }

                    self.adopt(&device, disk, known, Some(Login { lun: lun.clone(), is_own })).await
                };

                let added = added.await;
                if added.is_err() {
                    prepared.undo(lun).await;
                }
                added
            }
        }
    }

    async fn connect(&self, lun: &Lun) -> io::Result<scp_model::node::disk::Device> {
        let path = lun::connect(lun.clone()).await?;

        // Mount any previously added disk on this LUN that was missing, for example because its password had
        // changed.
        let is_on_lun = |disk: &DiskId| self.read_note(*disk).login.is_some_and(|login| login.lun == *lun);
        for disk in added(&self.dir).into_iter().filter(is_on_lun).filter(|disk| !self.is_mounted(*disk)) {
            if let Err(error) = self.mount(disk).await {
                tracing::warn!(%disk, %lun, %error, "the LUN does not have the disk that it had before");
            }
        }

        self.device(&path.to_string_lossy()).await
    }

    /// The iSCSI logins of all added disks.
    pub(super) fn logins(&self) -> Vec<Login> {
        added(&self.dir).into_iter().filter_map(|disk| self.read_note(disk).login).collect()
    }

    /// Logs in again, as after a reboot. The login continues in the background: a SAN that is down delays no other disk.
    pub(super) async fn reconnect(&self, disk: DiskId) -> io::Result<()> {
        let Note { login: Some(Login { lun, .. }), .. } = self.read_note(disk) else { return Ok(()) };
        let mut logins = self.logging_in.lock().await;
        let login = logins.entry(disk).or_insert_with(|| tokio::spawn(lun::connect(lun.clone())));
        let fault = io::Error::other(format!(
            "it is missing: the SAN at {} does not offer it, or refuses the login",
            lun.portal
        ));
        let Ok(outcome) = timeout(LOOK_WITHIN, login).await else { return Err(fault) };

        logins.remove(&disk);
        outcome?.map(drop).map_err(|error| {
            tracing::warn!(%disk, %error, "a LUN is missing");
            fault
        })
    }
}

async fn require_blank(lun: &Lun, path: String) -> io::Result<()> {
    let is_blank = tokio::task::spawn_blocking(move || lun::is_blank(path.as_ref())).await;
    if is_blank?.context(format!("{lun} cannot be read"))? {
        return Ok(());
    }

    Err(io::Error::other(format!(
        "{lun} contains data of no known format, which another machine may use. If nobody needs that data, try again \
         and allow it to be overwritten (--overwrite)"
    )))
}
