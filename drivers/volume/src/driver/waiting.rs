//! Waiting heads, which the destination of a live migration starts before it has the right to the volume.
//!
//! ```text
//!  started: greets QEMU and holds its requests ─▶ the hand-over grants its epoch ─▶ first order: a head as any other
//! ```
//! A waiting head knows no replica, so it cannot write. Only the run directory records it: after a reboot it never existed.

use std::{fs, io, path::PathBuf};

use scp_host::process;
use scp_model::{
    Epoch, ResourceId,
    fact::{HeadFact, HeadRun},
    op::EnsureHead,
};

use super::Volumes;

impl Volumes {
    fn waiting_note(&self, volume: ResourceId) -> PathBuf {
        self.paths().running(volume).join("waiting")
    }

    /// The fact of the head that waits here for a migrating guest, if its process is running.
    pub(super) fn waiting_head(&self, volume: ResourceId) -> Option<HeadFact> {
        let epoch = Epoch(fs::read_to_string(self.waiting_note(volume)).ok()?.parse().ok()?);
        process::find(&self.head_pid(volume)).map(|_| HeadFact { volume, epoch, run: HeadRun::Waiting })
    }

    pub(super) async fn start_waiting(&self, order: &EnsureHead) -> io::Result<()> {
        if self.waiting_head(order.volume).is_some_and(|head| head.epoch == order.epoch) {
            return Ok(());
        }

        process::kill(&self.head_pid(order.volume)).await?;
        self.ensure_gate().await?;
        scp_host::file::make_dir(&self.paths().running(order.volume))?;
        scp_host::file::write_private(self.waiting_note(order.volume), order.epoch.0.to_string())?;
        self.start_head(order).await
    }

    /// Ends the waiting state of a head that is about to be configured or replaced. Returns whether the head
    /// of this epoch was waiting.
    pub(super) fn end_waiting(&self, volume: ResourceId, epoch: Epoch) -> bool {
        let was_waiting = self.waiting_head(volume).is_some_and(|head| head.epoch == epoch);
        let _ = fs::remove_file(self.waiting_note(volume));
        was_waiting
    }

    pub(super) async fn remove_waiting(&self, volume: ResourceId, up_to: Epoch) -> io::Result<()> {
        if self.waiting_head(volume).is_some_and(|head| head.epoch <= up_to) {
            process::kill(&self.head_pid(volume)).await?;
            for left in [
                self.paths().head_socket(volume),
                self.paths().guest_socket(volume),
                self.waiting_note(volume),
            ] {
                let _ = fs::remove_file(left);
            }
        }
        Ok(())
    }
}
