//! Creates and starts qcow2 replicas, which `qemu-storage-daemon` serves. New ones are created only from the file
//! of a VM whose disk was no volume.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use scp_host::{file::ignore_missing, program::blocking, supervisor::Supervised, tripwire};
use scp_model::{image::ImageFormat, op::EnsureReplica};
use scp_vm::disk::{DiskCache, cache_of, overlay_of, sync_dir};
use serde_json::{Value, json};

use super::{BASE, Copies, DISK, LOOK_EVERY, NODE};
use crate::disks::place;

/// Time allowed until the process accepts commands.
const UP_WITHIN: Duration = Duration::from_secs(20);
const TAKEN: &str = "taken.qcow2";

impl Copies {
    /// Whether the replica starts from a disk file that a VM has already written to.
    pub(super) fn adopts_file(&self, order: &EnsureReplica, place: &Path) -> io::Result<bool> {
        let Some(file) = order.file else { return Ok(false) };
        Ok(overlay_of(&self.paths.files_of_vms(), file.vm, file.epoch).try_exists()?
            || place.join(TAKEN).try_exists()?)
    }

    /// Creates the replica's initial file on its base image. It is empty, or has what a VM wrote to its disk
    /// before that became a volume.
    pub(super) fn create_unfinished_qcow2(
        &self,
        order: &EnsureReplica,
        dir: &Path,
        place: &Path,
    ) -> io::Result<PathBuf> {
        let taken = place.join(TAKEN);
        if let Some(file) = order.file {
            // Take over the VM's overlay file. It is missing if an earlier attempt has already moved it, or
            // if the VM never started.
            let overlay = overlay_of(&self.paths.files_of_vms(), file.vm, file.epoch);
            ignore_missing(fs::rename(overlay, &taken))?;
            sync_dir(place)?;
        }

        let is_taken = taken.exists();
        let unfinished = if is_taken { taken } else { place.join("half.qcow2") };
        let mut command = Command::new("qemu-img");
        command.args([if is_taken { "rebase" } else { "create" }, "-q", "-f", "qcow2"]);

        if let Some((format, _)) = &order.base {
            // Do not open the base image (`-u`), because its path differs when the replica's file is on another disk.
            command.args(["-u", "-F", format_word(*format), "-b"]).arg(dir.join(BASE));
        }
        command.arg(&unfinished);

        if !is_taken {
            command.arg(format!("{}M", order.size_mib));
        }

        blocking::run(&mut command).map(|_| unfinished)
    }

    pub(super) async fn start_qcow2(&self, order: &EnsureReplica, dir: &Path) -> io::Result<()> {
        let monitor = self.paths.copy_monitor(order.volume);
        let socket = self.paths.copy_socket(order.volume);
        let daemon = Supervised::at(self.paths.copy_pid(order.volume));

        let unguarded = |error: &io::Error| tracing::warn!(%error, "writes of other programs to a replica will not be noticed");
        let tripwire = tripwire::set(&dir.join(DISK)).inspect_err(unguarded).ok();

        let own_cache = cache_of(&place::dir_of_file(dir))?;
        let base_cache = cache_of(dir)?;
        let mut command = Command::new("qemu-storage-daemon");
        command
            .arg("--chardev")
            .arg(format!("socket,id=monitor,path={},server=on,wait=off", monitor.display()))
            .args(["--monitor", "chardev=monitor", "--blockdev"])
            .arg(blockdev(order, dir, own_cache, base_cache).to_string())
            .arg("--nbd-server")
            .arg(format!("addr.type=unix,addr.path={}", socket.display()));
        daemon.start_holding(&command, tripwire)?;

        // Wait for the NBD socket too, because it starts listening later than the QMP monitor.
        tokio::time::timeout(UP_WITHIN, daemon.until_listening(LOOK_EVERY, &socket))
            .await
            .map_err(|_| io::Error::other("qemu-storage-daemon does not come up"))?
            .map_err(|error| io::Error::other(format!("qemu-storage-daemon: {error}")))?;

        // Only root needs access, because heads run as root.
        fs::set_permissions(&socket, fs::Permissions::from_mode(0o600))
    }
}

/// The full block graph of a replica, so that nothing that a file says about itself is trusted.
fn blockdev(order: &EnsureReplica, dir: &Path, own_cache: DiskCache, base_cache: DiskCache) -> Value {
    let file = |name: &str, cache: DiskCache, is_read_only: bool| {
        let (cache, aio) = match cache {
            DiskCache::Direct => (json!({ "direct": true }), "native"),
            DiskCache::Writeback => (json!({ "direct": false }), "threads"),
        };
        json!({
            "driver": "file", "filename": dir.join(name), "cache": cache, "aio": aio,
            "discard": "unmap", "read-only": is_read_only,
        })
    };

    let backing = order.base.map(
        |(format, _)| json!({ "driver": format_word(format), "read-only": true, "file": file(BASE, base_cache, true) }),
    );
    json!({ "driver": "qcow2", "node-name": NODE, "discard": "unmap", "file": file(DISK, own_cache, false), "backing": backing })
}

fn format_word(format: ImageFormat) -> &'static str {
    match format {
        ImageFormat::Raw | ImageFormat::Iso => "raw",
        ImageFormat::Qcow2 => "qcow2",
    }
}
