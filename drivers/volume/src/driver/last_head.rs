//! The durable record of a volume's newest head on this node, by which no head is started twice.

use std::io;

use scp_host::{file::make_durable_dir, lock, process};
use scp_model::{Epoch, ResourceId, op::EnsureHead};

use super::Volumes;
use crate::{
    head::orders,
    paths::Paths,
    sealed::{self, Found},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LastHead {
    pub(super) epoch: Epoch,
    /// `None` if the driver has not stopped the head.
    pub(super) ended: Option<Ended>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ended {
    InOrder,
    ByForce,
}

impl LastHead {
    fn find(paths: &Paths, volume: ResourceId) -> io::Result<Found<Self>> {
        sealed::read(&paths.volume(volume).join("head"), |text| {
            let mut words = text.split_whitespace();
            let epoch = Epoch(words.next()?.parse().ok()?);
            let ended = words.next().map(|how| if how == "closed" { Ended::InOrder } else { Ended::ByForce });
            Some(Self { epoch, ended })
        })
    }

    pub(super) fn read(paths: &Paths, volume: ResourceId) -> Option<Self> {
        Self::find(paths, volume).ok()?.value()
    }
}

/// Guard that exists from before a head is recorded until its process has started.
pub(super) struct Starting<'a> {
    volumes: &'a Volumes,
    volume: ResourceId,
}

impl Drop for Starting<'_> {
    fn drop(&mut self) {
        lock(&self.volumes.starting).remove(&self.volume);
    }
}

impl Volumes {
    pub(super) fn begin_start(&self, volume: ResourceId) -> Starting<'_> {
        lock(&self.starting).insert(volume);
        Starting { volumes: self, volume }
    }

    pub(super) fn is_starting(&self, volume: ResourceId) -> bool {
        lock(&self.starting).contains(&volume)
    }

    pub(super) async fn note_head(&self, volume: ResourceId, head: LastHead) -> io::Result<()> {
        let how = match head.ended {
            None => "",
            Some(Ended::InOrder) => " closed",
            Some(Ended::ByForce) => " killed",
        };

        let paths = self.paths().clone();
        let write = move || {
            make_durable_dir(&paths.data)?;
            make_durable_dir(&paths.volume(volume))?;
            sealed::replace(&paths.volume(volume).join("head"), &format!("{}{how}", head.epoch.0))
        };
        tokio::task::spawn_blocking(write).await?
    }

    /// Replaces a damaged record of the last head. Unless a head is running, the requested head may have run
    /// before, so it is recorded as lost.
    pub(super) async fn repair_last_head(&self, order: &EnsureHead) -> io::Result<()> {
        let volume = order.volume;
        let is_new = || order.is_waiting() || self.waiting_head(volume).is_some();
        if !matches!(LastHead::find(self.paths(), volume)?, Found::Damaged) || is_new() {
            return Ok(());
        }

        let epoch = match process::find(&self.head_pid(volume)) {
            Some(_) => orders::ask(&self.paths().head_socket(volume)).await?.epoch,
            None => order.epoch,
        };

        tracing::warn!(%volume, "the record of a volume's head is damaged, and is rebuilt");
        self.note_head(volume, LastHead { epoch, ended: None }).await
    }
}
