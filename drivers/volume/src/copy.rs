//! Volume replicas on this node. Each is a file that its own process serves to exactly one head (the volume's frontend): in
//! the platform's format (`native`), or as qcow2 until it has been converted.
//!
//! ```text
//! create the file ─▶ start its process ─▶ fence all earlier heads ─▶ serve the assigned head
//! ```
//!
//! # Guarantees
//! - **A fenced head can no longer write.** Fencing removes the export and waits until none of its requests is in flight.
//!   Only then is the next head served.
//! - A head older than one that was served before is refused, also after a reboot.
//! - A replica in sync whose file is missing, truncated or outdated is not served, and not changed: see [`stamp`].
//! - The next op completes any interrupted work.

mod qcow2;

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::fs::{FlockOperation, flock};
use scp_host::file::{ignore_missing, parsed_names};
use scp_model::{
    DiskId, Epoch, NodeId, ResourceId,
    fact::{ReplicaFact, ReplicaFile},
    op::EnsureReplica,
    op::Serves,
    volume::{Defect, Mark, ReplicaFormat},
};
use scp_vm::{
    DriverError,
    disk::{close_to_others, disk_error, link_base, make_dir, qcow2_size, sync_dir},
    process,
};
use serde_json::{Value, json};

use crate::{
    daemon::control::Request,
    disks::place,
    frozen,
    native::{self, Native},
    paths::Paths,
    qmp::Monitor,
    sealed::{self, Found},
    stamp::{self, ReplicaFiles},
};

pub(crate) const DISK: &str = "disk.qcow2";
pub(crate) const BASE: &str = "base.img";
pub(crate) const NODE: &str = "copy";
/// ID prefix of the exports that heads write to.
const HEAD: &str = "x";
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// The user that a replica's process runs as. It needs no more rights than the guest's own process.
const USER: &str = "libvirt-qemu";

/// Manages the volume replicas on this node.
#[derive(Clone)]
pub struct Copies {
    pub paths: Paths,
    /// The directory of the base images, which are named by digest.
    pub bases: PathBuf,
    pub native: Native,
}

/// An exclusive file lock for controlling a replica's process. Both the gateway and the code that creates the replica take it.
pub struct Turn(#[allow(dead_code, reason = "it is held until it is dropped")] fs::File);

impl Turn {
    pub async fn take(paths: &Paths, volume: ResourceId) -> io::Result<Self> {
        let dir = paths.running(volume);
        let taken = tokio::task::spawn_blocking(move || {
            make_dir(&dir)?;
            let file = scp_host::file::create_private(&dir.join("lock"))?;
            flock(&file, FlockOperation::LockExclusive)?;
            Ok(Self(file))
        });
        taken.await.expect("taking a lock does not panic")
    }
}

/// Returns the head that may currently write to the replica, as recorded in the file `serves`.
pub fn served(paths: &Paths, volume: ResourceId) -> Option<Serves> {
    let text = fs::read_to_string(paths.running(volume).join("serves")).ok()?;
    let (epoch, node) = text.trim().split_once(' ')?;
    Some(Serves { epoch: Epoch(epoch.parse().ok()?), node: node.parse().ok()? })
}

/// Disconnects all heads, then serves the given one. The caller holds the replica's lock ([`Turn`]).
pub async fn serve(paths: &Paths, volume: ResourceId, head: Option<Serves>) -> io::Result<()> {
    let record_head = |head: Serves| {
        scp_host::file::write_private(
            paths.running(volume).join("serves"),
            format!("{} {}", head.epoch.0, head.node),
        )
    };

    if native::is_serving(paths, volume) {
        // Empty the file instead of removing it, because the driver reports an exited process only while this
        // file exists.
        scp_host::file::write_private(paths.running(volume).join("serves"), "")?;
        native::request(paths, volume, Request::Serve(head.map(|head| head.epoch))).await?;
        return head.map_or(Ok(()), record_head);
    }

    let mut monitor = Monitor::open(&paths.copy_monitor(volume)).await?;
    cut_off(paths, volume, &mut monitor).await?;

    let Some(head @ Serves { epoch, .. }) = head else { return Ok(()) };
    let export = json!({
        "type": "nbd", "id": format!("{HEAD}{}", epoch.0), "node-name": frozen::top(&mut monitor).await?,
        "name": export_of(epoch), "writable": true, "allocation-depth": true,
    });
    monitor.order("block-export-add", export).await?;
    record_head(head)
}

/// Ends the exports that heads write through. When this returns, everything they sent has been executed or
/// dropped.
pub(crate) async fn cut_off(paths: &Paths, volume: ResourceId, monitor: &mut Monitor) -> io::Result<()> {
    ignore_missing(fs::remove_file(paths.running(volume).join("serves")))?;
    if scp_mutant::on("old-head-served") {
        return Ok(());
    }
    end_exports(monitor, HEAD).await
}

/// Ends the exports with this ID prefix, and waits for their requests to complete.
pub(crate) async fn end_exports(monitor: &mut Monitor, prefix: &str) -> io::Result<()> {
    loop {
        let exports = monitor.order("query-block-exports", json!({})).await?;
        let is_meant = |export: &&Value| export["id"].as_str().is_some_and(|id| id.starts_with(prefix));
        let exports: Vec<&Value> = exports.as_array().into_iter().flatten().filter(is_meant).collect();
        if exports.is_empty() {
            return Ok(());
        }

        for export in exports.into_iter().filter(|export| export["shutting-down"] != true) {
            // The export may already be shutting down.
            let _ = monitor.order("block-export-del", json!({ "id": export["id"], "mode": "hard" })).await;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

impl Copies {
    /// The epochs of a volume's replicas on this node, including old ones.
    pub fn epochs(&self, volume: ResourceId) -> io::Result<Vec<Epoch>> {
        epochs(&self.paths, volume)
    }

    /// Reads the local replicas back from files and processes, except those on disks that are `away`.
    pub fn facts(&self, volume: ResourceId, away: &BTreeSet<DiskId>) -> io::Result<Vec<ReplicaFact>> {
        let is_running = process::find(&self.paths.running(volume).join("copy.pid")).is_some();
        let epochs = self.epochs(volume)?;
        let newest = epochs.iter().max().copied();
        let fact = |epoch: Epoch| {
            let dir = self.paths.copy(volume, epoch);
            // Skip disks that hang: a read from them would hang too.
            if place::disk_of(&self.paths, &dir).is_some_and(|disk| away.contains(&disk)) {
                return None;
            }

            let files = ReplicaFiles::new(&self.paths, volume, epoch);
            let defect = files.defect();
            let size = size_of(&dir).ok().or(defect.map(|_| 0))?;

            // Report a daemon as not running if its file has been replaced, so that the next op restarts it.
            let is_running = is_running && !matches!(files.verify(), Ok(None));
            let has_process = is_running && Some(epoch) == newest;
            let file = if has_process { self.file_fact(volume) } else { None };
            let head = if has_process { served(&self.paths, volume) } else { None };
            let serves = head.map(|head| head.epoch);
            let size_mib = size >> 20;

            Some(ReplicaFact {
                volume,
                epoch,
                serves,
                size_mib,
                is_running,
                defect,
                accepted: files.acceptance(),
                file: file.unwrap_or_default(),
            })
        };

        Ok(epochs.into_iter().filter_map(fact).collect())
    }

    /// The file status of a replica whose process is running.
    fn file_fact(&self, volume: ResourceId) -> Option<ReplicaFile> {
        let mut file = ReplicaFile::default();
        file.storage.format = Some(ReplicaFormat::Qcow2);

        if !self.paths.copy_monitor(volume).exists() {
            file = native::status(&self.paths, volume)?;
        }

        let percent = self.native.conversions.percent(volume);
        file.storage.converted_percent = percent.unwrap_or(0);
        Some(ReplicaFile { is_converting: percent.is_some(), ..file })
    }

    /// Ensures that the replica exists and is served. Like [`Self::remove`], it blocks its thread on the
    /// disk.
    pub async fn ensure(&self, order: &EnsureReplica) -> Result<(), DriverError> {
        let doing = format!("keeping a copy of volume {}", order.volume);
        let failed = |error: io::Error| disk_error(&doing, &error);
        let _turn = Turn::take(&self.paths, order.volume).await.map_err(failed)?;

        let fenced = |granted: Epoch, got: Epoch| DriverError::Fenced {
            doing: doing.clone(),
            got: got.0,
            granted: granted.0,
        };

        let newest = self.epochs(order.volume).map_err(failed)?.into_iter().max();
        if let Some(newest) = newest.filter(|newest| *newest > order.epoch) {
            return Err(fenced(newest, order.epoch));
        }

        if newest.is_some_and(|newest| newest < order.epoch) {
            self.take_away(order.volume, Epoch(order.epoch.0 - 1)).await.map_err(failed)?;
        }

        let dir = self.paths.copy(order.volume, order.epoch);
        if !self.may_serve(order).await.map_err(failed)? {
            return Ok(());
        }

        self.make(order, &dir).await.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                DriverError::retryable(&doing, scp_model::texts::image_not_on_node_yet())
            }
            _ => disk_error(&doing, &error),
        })?;

        if order.is_dormant {
            // A dormant replica can be stopped safely: no head writes to it, and the last head's acknowledged
            // writes were flushed.
            let _ = native::request(&self.paths, order.volume, Request::Clean).await;
            return self.stop(order.volume).await.map_err(failed);
        }

        // Record the head before serving it, so that a head that was served once is never followed by an
        // older one.
        let note = self.paths.volume(order.volume).join("served");
        let found = sealed::read_number(&note).map_err(failed)?;
        let is_sealed = matches!(found, Found::Sealed(_));
        let before = Epoch(found.value().unwrap_or(0));
        if let Some(head) = order.serves {
            if head.epoch < before {
                return Err(fenced(before, head.epoch));
            }

            let record = || sealed::replace(&note, &head.epoch.0.to_string());
            if head.epoch > before {
                record().map_err(failed)?;
            } else if !is_sealed {
                // Rewrite the file only to add its missing checksum. Ignore errors here and below, because on
                // a full disk that can wait.
                let _ = record();
            }
        }

        self.start(order, &dir).await.map_err(failed)?;
        let is_served = served(&self.paths, order.volume) == order.serves;

        let has_size = size_of(&dir).map_err(failed)? == order.size_mib << 20;
        if !has_size {
            self.resize(order).await.map_err(failed)?;
        }
        if !(is_served && has_size && order.serves.is_some()) {
            serve(&self.paths, order.volume, order.serves).await.map_err(failed)?;
        }

        let _ = ReplicaFiles::new(&self.paths, order.volume, order.epoch).seal_files();
        self.follow_storage_order(order).await.map_err(failed)
    }

    /// Checks the replica's file. A damaged one is kept as it is while the replica is in sync, and discarded once it is stale.
    async fn may_serve(&self, order: &EnsureReplica) -> io::Result<bool> {
        let volume = order.volume;
        let running = self.paths.running(order.volume);
        let files = ReplicaFiles::new(&self.paths, volume, order.epoch);
        files.set_acceptance(order.accepted)?;

        if native::status(&self.paths, volume).is_some_and(|status| status.check < order.storage.check) {
            stamp::drop_cached(&self.paths.copy(volume, order.epoch));
        }

        // Have a running daemon rewrite the damaged header from memory. If it cannot, it is started again.
        if files.has_damaged_header()
            && native::request(&self.paths, volume, Request::Checkpoint).await.is_err()
        {
            native::end_daemon(&self.paths, volume).await?;
        }

        files.repair_stamp(order.required)?;

        // A running daemon may not have opened its file, if an earlier `scpd` exited before sending it the encryption key.
        let is_open =
            !native::is_serving(&self.paths, volume) || native::status(&self.paths, volume).is_some();
        if process::find(&running.join("copy.pid")).is_some() && is_open && files.verify()?.is_some() {
            return Ok(true);
        }

        native::end_daemon(&self.paths, volume).await?;
        let _ = fs::remove_file(running.join("serves"));
        place::locate(&self.paths, volume, order.epoch, order.disk)?;
        frozen::remove_saved(&self.paths, volume)?;
        self.native.conversions.cancel(volume);
        files.finish_switch()?;

        if let Some((_, digest)) = &order.base {
            files.repair_base(&self.bases.join(format!("{digest}.img")))?;
            files.repair_base_length(order)?;
        }
        files.repair_file(|| self.native.cipher(order))?;

        let required = order.required.unwrap_or(Mark::EMPTY);
        let defect = files.check(required);
        let lacks_image = native::flatten::lacks_image(&self.paths.copy(volume, order.epoch), order);
        let mut defect = defect?;
        if defect.is_none() && lacks_image {
            defect = Some(Defect::Outdated);
        }
        if let Some(defect) = defect
            && files.defect() != Some(defect)
        {
            tracing::warn!(%volume, "the replica's file {defect}; it is not used until it has been resynced");
        }

        if defect.is_some() && order.required.is_none() {
            files.discard()?;
        }

        let defect = if order.required.is_some() { defect } else { None };
        files.set_defect(defect)?;
        Ok(defect.is_none())
    }

    /// Creates the replica's file atomically.
    async fn make(&self, order: &EnsureReplica, dir: &Path) -> io::Result<()> {
        let file = native::file_in(dir);
        if file.try_exists()? {
            // An earlier release left the file world-readable. Fix that only if needed, because `chmod`
            // updates the ctime, which makes the file look restored from a backup.
            let is_open = fs::metadata(&file)?.permissions().mode() & 0o077 != 0;
            return if is_open { close_to_others(&file) } else { Ok(()) };
        }

        let place = place::prepare(&self.paths, order.volume, order.epoch, order.disk)?;
        if let Some((_, digest)) = &order.base {
            link_base(&self.bases.join(format!("{digest}.img")), &dir.join(BASE))?;
            ReplicaFiles::new(&self.paths, order.volume, order.epoch).confirm_base()?;
        }

        let is_qcow2 = order.storage.format == ReplicaFormat::Qcow2 || self.adopts_file(order, &place)?;
        let (unfinished, name) = if is_qcow2 {
            let unfinished = self.create_unfinished_qcow2(order, dir, &place)?;
            if let Some((user, group)) = user() {
                chown(&unfinished, Some(user), Some(group))?;
            }
            (unfinished, DISK)
        } else {
            (self.create_unfinished_native(order, &place).await?, native::FILE)
        };

        close_to_others(&unfinished)?;
        fs::File::open(&unfinished)?.sync_all()?;
        stamp::stamp_new(&place, &unfinished)?;
        fs::rename(&unfinished, place.join(name))?;
        sync_dir(&place)?;
        place::link(&place, dir)?;
        sync_dir(dir)
    }

    /// Creates a file in the platform's format under its temporary name, and returns its path.
    async fn create_unfinished_native(&self, order: &EnsureReplica, place: &Path) -> io::Result<PathBuf> {
        let copies = self.clone();
        let order = order.clone();
        let within = place.to_owned();
        let create = move || {
            native::block_on(async {
                copies.create_store(&order, &within, order.size_mib << 20).await.map(drop)
            })
        };

        tokio::task::spawn_blocking(create).await.map_err(io::Error::other)??;
        Ok(place.join(native::UNFINISHED))
    }

    /// Starts the replica's process, which serves no head yet.
    pub(crate) async fn start(&self, order: &EnsureReplica, dir: &Path) -> io::Result<()> {
        let running = self.paths.running(order.volume);
        let pid = running.join("copy.pid");
        if process::find(&pid).is_some() {
            return Ok(());
        }

        let monitor = self.paths.copy_monitor(order.volume);
        let socket = self.paths.copy_socket(order.volume);
        let control = self.paths.copy_control(order.volume);
        let status = self.paths.copy_status(order.volume);
        for left in [monitor, socket, control, status, running.join("serves")] {
            ignore_missing(fs::remove_file(left))?;
        }

        let files = ReplicaFiles::new(&self.paths, order.volume, order.epoch);
        if !native::flatten::unlink_unused_image(&self.paths, dir)? && order.base.is_some() {
            files.confirm_base()?;
        }
        files.open()?;

        if native::is_native(&native::file_in(dir)) {
            self.start_native(order, &files).await
        } else {
            self.start_qcow2(order, dir).await
        }
    }

    /// Resizes the replica. No head may be served meanwhile.
    async fn resize(&self, order: &EnsureReplica) -> io::Result<()> {
        serve(&self.paths, order.volume, None).await?;
        // The replica cannot be resized while a snapshot is being read, so end the snapshot. Its reader has to start over.
        frozen::thaw(&self.paths, order.volume).await?;

        let size_bytes = order.size_mib << 20;
        if native::is_serving(&self.paths, order.volume) {
            native::request(&self.paths, order.volume, Request::Grow { size_bytes }).await?;
        } else {
            let mut monitor = Monitor::open(&self.paths.copy_monitor(order.volume)).await?;
            // A running format conversion also prevents a resize, so end it too.
            end_exports(&mut monitor, native::convert::EXPORT).await?;
            monitor.order("block_resize", json!({ "node-name": NODE, "size": size_bytes })).await?;
        }

        ReplicaFiles::new(&self.paths, order.volume, order.epoch).renew()
    }

    /// Removes everything of the volume at or below the epoch.
    pub async fn remove(&self, volume: ResourceId, epoch: Epoch) -> Result<(), DriverError> {
        let doing = format!("removing a copy of volume {volume}");
        let failed = |error: io::Error| disk_error(&doing, &error);
        let turn = Turn::take(&self.paths, volume).await.map_err(failed)?;
        let newest = self.epochs(volume).map_err(failed)?.into_iter().max();
        self.take_away(volume, epoch).await.map_err(failed)?;
        drop(turn);

        match newest.filter(|newest| *newest > epoch) {
            Some(newest) => Err(DriverError::Fenced { doing, got: epoch.0, granted: newest.0 }),
            None => Ok(()),
        }
    }

    async fn stop(&self, volume: ResourceId) -> io::Result<()> {
        self.native.conversions.cancel(volume);
        native::end_daemon(&self.paths, volume).await?;
        let _ = fs::remove_file(self.paths.running(volume).join("serves"));
        Ok(())
    }

    async fn take_away(&self, volume: ResourceId, up_to: Epoch) -> io::Result<()> {
        let epochs = self.epochs(volume)?;
        // The process belongs to the newest replica.
        if epochs.iter().all(|epoch| *epoch <= up_to) {
            self.stop(volume).await?;
        }

        for epoch in epochs.iter().filter(|epoch| **epoch <= up_to) {
            place::remove(&self.paths, volume, *epoch)?;
        }

        native::remove_unused(&self.paths)
    }
}

/// The epochs of a volume's replicas on this node, including old ones.
pub(crate) fn epochs(paths: &Paths, volume: ResourceId) -> io::Result<Vec<Epoch>> {
    Ok(parsed_names(&paths.volume(volume))?.into_iter().map(Epoch).collect())
}

/// Size of the volume in bytes, according to the replica in a directory.
fn size_of(dir: &Path) -> io::Result<u64> {
    let file = native::file_in(dir);
    if native::is_native(&file) { Ok(native::header_of(&file)?.size_bytes) } else { qcow2_size(&file) }
}

/// QEMU's user and group on this server, if it has one.
pub fn user() -> Option<(u32, u32)> {
    let known = fs::read_to_string("/etc/passwd").ok()?;
    let line = known.lines().find(|line| line.split(':').next() == Some(USER))?;
    let mut words = line.split(':').skip(2);
    Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

/// The name of the NBD export for the head with this epoch.
pub fn export_of(epoch: Epoch) -> String {
    epoch.0.to_string()
}

/// Whether a head may write to this node's replica.
pub fn admits(paths: &Paths, volume: ResourceId, head: (NodeId, Epoch)) -> bool {
    let (node, epoch) = head;
    served(paths, volume) == Some(Serves { node, epoch })
}

#[cfg(test)]
mod tests;
