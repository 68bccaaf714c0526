//! A point-in-time view of a replica for snapshots and exports. The view lasts while it is read, and the guest keeps running.
//!
//! ```text
//!   head ──▶ filter ──▶ replica       before a block changes, the filter saves its old contents
//!              │ ▲
//!              ▼ └───── frozen ◀── reader
//!            saved
//! ```
//! Adding or removing the filter disconnects the head for a few milliseconds; the head reconnects, and the guest waits. If
//! there is no space for the saved blocks, the reader gets an error and the guest does not.
//!
//! This applies to qcow2. A replica in the platform's format does the same within its process, and its head stays connected.

use std::{fs, io, path::PathBuf, process::Command, time::Duration};

use scp_host::{file::ignore_missing, program::blocking};
use scp_model::ResourceId;
use serde_json::{Value, json};

use crate::{
    copy::{self, NODE, Turn, cut_off, end_exports, served},
    daemon::control::Request,
    disks::place,
    native,
    paths::Paths,
    qmp::Monitor,
};

/// Name of the export that is read.
pub const EXPORT: &str = "frozen";
/// Name of the export that also provides digests. A qcow2 replica does not have it, nor does a process of
/// release 0.3.
pub(crate) const EXPORT_WITH_DIGESTS: &str = "frozen/digests";
const FILTER: &str = "filter";
const SAVED: &str = "saved";
/// How long a reader waits for a head to resolve the blocks that a crash has left unverified. It is less than
/// the timeout of a control request.
const SETTLED_WITHIN: Duration = Duration::from_secs(15);

async fn has_node(monitor: &mut Monitor, node: &str) -> io::Result<bool> {
    let nodes = monitor.order("query-named-block-nodes", json!({ "flat": true })).await?;
    Ok(nodes.as_array().into_iter().flatten().any(|known| known["node-name"] == node))
}

/// The block node that heads write to.
pub(crate) async fn top(monitor: &mut Monitor) -> io::Result<&'static str> {
    Ok(if has_node(monitor, FILTER).await? { FILTER } else { NODE })
}

fn saved_file(paths: &Paths, volume: ResourceId) -> io::Result<PathBuf> {
    let newest = copy::epochs(paths, volume)?.into_iter().max();
    let newest =
        newest.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "there is no copy of it here"))?;
    let dir = paths.copy(volume, newest);
    let name = if native::is_native(&native::file_in(&dir)) { "saved.raw" } else { "saved.qcow2" };
    Ok(place::dir_of_file(&dir).join(name))
}

/// Exports the replica's current contents under [`EXPORT`], until [`thaw`].
pub async fn freeze(paths: &Paths, volume: ResourceId) -> io::Result<()> {
    // Wait for unverified blocks to be resolved. Ignore errors, because the freeze checks the condition again.
    let _ = native::request(paths, volume, Request::AwaitSettled(SETTLED_WITHIN)).await;
    let _turn = Turn::take(paths, volume).await?;

    if native::is_serving(paths, volume) {
        thaw(paths, volume).await?;
        return native::request(paths, volume, Request::Freeze { scratch: saved_file(paths, volume)? }).await;
    }

    let mut monitor = Monitor::open(&paths.copy_monitor(volume)).await?;
    // Clean up what a killed process left behind.
    let before = served(paths, volume);
    take_away(paths, volume, &mut monitor).await?;

    let begun = export_snapshot(paths, volume, &mut monitor).await;
    if begun.is_err() {
        take_away(paths, volume, &mut monitor).await?;
    }
    drop(monitor);
    copy::serve(paths, volume, before).await?;
    begun
}

async fn export_snapshot(paths: &Paths, volume: ResourceId, monitor: &mut Monitor) -> io::Result<()> {
    let nodes = monitor.order("query-named-block-nodes", json!({ "flat": true })).await?;
    let copy = nodes.as_array().into_iter().flatten().find(|node| node["node-name"] == NODE);
    let size = copy.and_then(|copy| copy["image"]["virtual-size"].as_u64());
    let size = size.ok_or_else(|| io::Error::other("the copy does not tell its size"))?;
    let file = saved_file(paths, volume)?;
    blocking::run(
        Command::new("qemu-img").args(["create", "-q", "-f", "qcow2"]).arg(&file).arg(size.to_string()),
    )?;
    cut_off(paths, volume, monitor).await?;

    let nodes: [Value; 3] = [
        json!({ "driver": "qcow2", "node-name": SAVED, "file": { "driver": "file", "filename": file } }),
        json!({
            "driver": "copy-before-write", "node-name": FILTER, "file": NODE, "target": SAVED,
            "on-cbw-error": "break-snapshot",
        }),
        json!({ "driver": "snapshot-access", "node-name": EXPORT, "file": FILTER }),
    ];

    for node in nodes {
        monitor.order("blockdev-add", node).await?;
    }

    let export =
        json!({ "type": "nbd", "id": EXPORT, "node-name": EXPORT, "name": EXPORT, "writable": false });
    monitor.order("block-export-add", export).await.map(drop)
}

/// Ends the volume's snapshot, if there is one.
pub async fn end(paths: &Paths, volume: ResourceId) -> io::Result<()> {
    let _turn = Turn::take(paths, volume).await?;
    let before = served(paths, volume);
    thaw(paths, volume).await?;
    if native::is_serving(paths, volume) { Ok(()) } else { copy::serve(paths, volume, before).await }
}

/// Ends the replica's point-in-time view. The caller holds the replica's lock ([`Turn`]). A qcow2 replica
/// serves no head afterwards.
pub(crate) async fn thaw(paths: &Paths, volume: ResourceId) -> io::Result<()> {
    if native::is_serving(paths, volume) {
        native::request(paths, volume, Request::Thaw).await?;
        return remove_saved(paths, volume);
    }
    let mut monitor = Monitor::open(&paths.copy_monitor(volume)).await?;
    take_away(paths, volume, &mut monitor).await
}

async fn take_away(paths: &Paths, volume: ResourceId, monitor: &mut Monitor) -> io::Result<()> {
    if !has_node(monitor, SAVED).await? {
        return remove_saved(paths, volume);
    }

    end_exports(monitor, EXPORT).await?;
    cut_off(paths, volume, monitor).await?;

    for node in [EXPORT, FILTER, SAVED] {
        if has_node(monitor, node).await? {
            monitor.order("blockdev-del", json!({ "node-name": node })).await?;
        }
    }

    remove_saved(paths, volume)
}

/// Whether a snapshot is being read.
pub(crate) fn is_frozen(paths: &Paths, volume: ResourceId) -> bool {
    saved_file(paths, volume).is_ok_and(|file| file.exists())
}

/// Removes the file of saved blocks. No storage daemon may have it open.
pub(crate) fn remove_saved(paths: &Paths, volume: ResourceId) -> io::Result<()> {
    ignore_missing(saved_file(paths, volume).and_then(fs::remove_file))
}

#[cfg(test)]
mod tests {
    use scp_model::{
        Epoch, NodeId,
        op::{EnsureReplica, Serves},
    };

    use super::*;
    use scp_host::process;

    use crate::copy::Copies;

    /// Accesses the replica with `qemu-io`, an independent NBD client.
    fn io(socket: &std::path::Path, export: &str, is_reader: bool, command: &str) -> String {
        let mut qemu_io = Command::new("qemu-io");
        let uri = format!("nbd+unix:///{export}?socket={}", socket.display());
        qemu_io.args(is_reader.then_some("-r")).args(["-f", "raw", "-c", command, &uri]);

        let done = qemu_io.output().expect("qemu-io is installed with QEMU");
        let said = [done.stdout, done.stderr].concat();
        let said = String::from_utf8_lossy(&said).into_owned();
        assert!(done.status.success() && !said.contains("failed"), "{command}: {said}");
        said
    }

    #[tokio::test]
    async fn what_is_written_later_is_in_the_copy_and_not_in_its_snapshot() {
        let dir = tempfile::tempdir().expect("a directory");
        let paths = Paths { data: dir.path().join("data"), run: dir.path().join("run") };
        fs::create_dir_all(&paths.run).expect("a directory");

        let copies =
            Copies { paths: paths.clone(), bases: dir.path().join("bases"), native: Default::default() };
        let volume = ResourceId::from_u128(7);
        let head = Serves { epoch: Epoch(5), node: NodeId(1) };

        let order = EnsureReplica {
            accepted: None,
            volume,
            epoch: Epoch(3),
            disk: None,
            size_mib: 8,
            base: None,
            file: None,
            serves: Some(head),
            required: None,
            is_dormant: false,
            key: None,
            storage: Default::default(),
        };
        copies.ensure(&order).await.expect("a copy");

        let socket = paths.copy_socket(volume);
        io(&socket, "5", false, "write -P 1 0 8M");
        freeze(&paths, volume).await.expect("a snapshot");
        io(&socket, "5", false, "write -P 2 1M 2M");
        io(&socket, EXPORT, true, "read -P 1 0 8M");

        let stream = tokio::net::UnixStream::connect(&socket).await.expect("a copy");
        let frozen = crate::FrozenVolume::open(stream, Default::default()).await.expect("the snapshot");
        let map = frozen.segments(&Default::default()).await.expect("its segments");
        let again = frozen.segments(&map).await.expect("its segments");
        assert_eq!(map.iter().zip(again.iter()).filter(|(old, new)| old.digest != new.digest).count(), 2);

        let (size, read) = frozen.into_contents();
        let read: Vec<bytes::Bytes> = futures::TryStreamExt::try_collect(read).await.expect("all of it");
        assert!(read.concat().iter().all(|byte| *byte == 1) && read.concat().len() as u64 == size);

        end(&paths, volume).await.expect("its end");
        assert_eq!(served(&paths, volume), Some(head));
        io(&socket, "5", true, "read -P 2 1M 2M");

        // The replica can still grow afterwards.
        copies.ensure(&EnsureReplica { size_mib: 16, ..order }).await.expect("a larger copy");
        io(&socket, "5", false, "write -P 3 8M 8M");

        // A daemon that dies during a snapshot leaves no saved blocks behind.
        freeze(&paths, volume).await.expect("a snapshot");

        let (pid, saved) =
            (paths.running(volume).join("copy.pid"), saved_file(&paths, volume).expect("a path"));
        process::kill(&pid).await.expect("its end");
        assert!(saved.exists());

        copies.ensure(&EnsureReplica { size_mib: 16, ..order }).await.expect("a new daemon");
        assert!(!saved.exists());
        process::kill(&pid).await.expect("its end");
    }
}
