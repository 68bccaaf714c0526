//! Real files and storage daemons, damaged while the daemon is down.

use scp_host::process;
use scp_model::{
    NodeId,
    op::{EnsureReplica, Serves},
};

use super::*;
use crate::copy::Copies;

const VOLUME: ResourceId = ResourceId::from_u128(7);
const EPOCH: Epoch = Epoch(3);

fn mark(flush: u64) -> Mark {
    Mark { epoch: Epoch(5), flush }
}

struct Server {
    dir: tempfile::TempDir,
    copies: Copies,
    files: ReplicaFiles,
}

impl Server {
    /// Creates a replica that has stored marks (numbered flushes) 1 and 2, and a backup taken between the
    /// two. The daemon is stopped.
    async fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let paths = Paths { data: dir.path().join("data"), run: dir.path().join("run") };
        let files = ReplicaFiles::new(&paths, VOLUME, EPOCH);
        let server = Self {
            copies: Copies { paths, bases: dir.path().join("bases"), native: Default::default() },
            files,
            dir,
        };

        server.shell("mkdir run");
        assert_eq!(
            server.start(Some(Mark::EMPTY)).await,
            Ok(Proof { mark: Mark::EMPTY, trust: Trust::Restarted })
        );

        server.qemu_io("write -P 1 0 1M");
        server.files.store(mark(1)).expect("a mark");
        server.shell("cp -a data backup");
        server.qemu_io("write -P 2 0 4M");
        server.files.store(mark(2)).expect("a mark");
        server.stop().await;
        server
    }

    async fn start(&self, required: Option<Mark>) -> Result<Proof, Defect> {
        self.start_with(required, None).await
    }

    async fn start_with(&self, required: Option<Mark>, accepted: Option<u64>) -> Result<Proof, Defect> {
        let serves = Some(Serves { epoch: Epoch(5), node: NodeId(1) });
        let order = EnsureReplica {
            volume: VOLUME,
            epoch: EPOCH,
            disk: None,
            size_mib: 8,
            base: None,
            file: None,
            serves,
            required,
            accepted,
            is_dormant: false,
            key: None,
            storage: Default::default(),
        };
        self.copies.ensure(&order).await.expect("no I/O error");

        let fact = self.copies.facts(VOLUME, &[].into()).expect("facts")[0];
        assert_eq!(fact.is_running, fact.defect.is_none());
        fact.defect.map_or_else(|| Ok(self.files.proof().expect("a proof")), Err)
    }

    async fn stop(&self) {
        process::kill(&self.files.running.join("copy.pid")).await.expect("the daemon ends");
    }

    /// Runs a shell script, in which `$D` is the replica's directory.
    fn shell(&self, script: &str) {
        let mut shell = Command::new("sh");
        let done =
            shell.args(["-ec", script]).env("D", &self.files.dir).current_dir(self.dir.path()).output();
        let done = done.expect("sh is installed");
        assert!(done.status.success(), "{script}: {done:?}");
    }

    fn qemu_io(&self, command: &str) {
        let socket = self.copies.paths.copy_socket(VOLUME);
        self.shell(&format!("qemu-io -f raw -c '{command}' 'nbd+unix:///5?socket={}'", socket.display()));
    }
}

#[tokio::test]
async fn a_damaged_replica_is_not_served_in_sync_and_starts_empty_once_stale() {
    for (damage, required, defect) in [
        ("rm $D/disk.qcow2", Mark::EMPTY, Defect::Missing),
        ("rm -r data", mark(1), Defect::Missing),
        ("rm -r data", Mark::UNMARKED, Defect::Missing),
        ("truncate -s 0 $D/disk.qcow2", Mark::EMPTY, Defect::Truncated),
        ("truncate -s -64K $D/disk.qcow2", Mark::EMPTY, Defect::Truncated),
        ("rm $D/stamp; truncate -s 2M $D/disk.qcow2", Mark::UNMARKED, Defect::Truncated),
    ] {
        let server = Server::new().await;
        server.shell(damage);
        assert_eq!(server.start(Some(required)).await, Err(defect), "{damage}");
        assert_eq!(server.start(None).await.map(|proof| proof.mark), Ok(Mark::EMPTY), "{damage}");
        server.qemu_io("read -P 0 0 8M");
        server.stop().await;
    }
}

#[tokio::test]
async fn a_restored_replica_is_recognized_until_an_administrator_accepts_it() {
    let server = Server::new().await;
    assert_eq!(server.start(Some(mark(2))).await, Ok(Proof { mark: mark(2), trust: Trust::Restarted }));

    // Restore while the daemon runs, as when only scpd is stopped for the restore.
    server.shell("rm -r data; cp -a backup data");
    assert_eq!(server.start(Some(mark(1))).await, Ok(Proof { mark: mark(1), trust: Trust::Modified }));

    server.stop().await;
    assert_eq!(server.start(Some(mark(2))).await, Err(Defect::Outdated));
    assert_eq!(
        server.start_with(Some(mark(2)), Some(9)).await,
        Ok(Proof { mark: mark(1), trust: Trust::Accepted })
    );

    server.files.store(mark(3)).expect("a mark");
    assert_eq!(server.files.proof().expect("a proof"), Proof { mark: mark(3), trust: Trust::Running });

    server.stop().await;
    // The acceptance does not cover later damage.
    server.shell("rm -r data; cp -a backup data");
    assert_eq!(server.start_with(Some(mark(3)), Some(9)).await, Err(Defect::Outdated));
}

#[tokio::test]
async fn a_replica_of_release_0_2_is_served_without_a_stamp() {
    let server = Server::new().await;
    server.shell("rm $D/stamp");
    let proof = server.start(Some(Mark::UNMARKED)).await;
    assert_eq!(proof, Ok(Proof { mark: Mark::UNMARKED, trust: Trust::Restarted }));
    server.qemu_io("read -P 2 0 4M");
    server.stop().await;
}

#[tokio::test]
async fn a_file_that_was_changed_in_place_under_its_daemon_is_not_served_again() {
    for damage in
        ["truncate -s 1M $D/disk.qcow2; truncate -s 9M $D/disk.qcow2", "cp same-length $D/disk.qcow2"]
    {
        let server = Server::new().await;
        server.start(Some(mark(2))).await.expect("it is intact");
        server.shell("cp $D/disk.qcow2 same-length; qemu-img info -U $D/disk.qcow2");
        server.qemu_io("write -P 3 0 1M");
        server.files.store(mark(3)).expect("readers are no damage");
        server.shell(damage);
        assert!(server.files.store(mark(4)).is_err(), "{damage}");

        // The defect is still reported after the daemon has stopped, as it would be after a power cut.
        server.stop().await;
        assert_eq!(server.start(Some(mark(3))).await, Err(Defect::Overwritten), "{damage}");
        assert_eq!(server.start_with(Some(mark(3)), Some(9)).await.map(|it| it.trust), Ok(Trust::Accepted));

        server.files.store(mark(5)).expect("a mark");
        server.stop().await;
        assert_eq!(server.start(Some(mark(5))).await.map(|it| it.mark), Ok(mark(5)));
        server.stop().await;
    }
}

#[tokio::test]
async fn a_file_that_was_restored_without_its_stamp_is_not_served() {
    for damage in
        ["cp $D/disk.qcow2 new; mv new $D/disk.qcow2", "sleep 0.1; touch -d '1 hour ago' $D/disk.qcow2"]
    {
        let server = Server::new().await;
        server.shell(damage);
        assert_eq!(server.start(Some(mark(2))).await, Err(Defect::Overwritten), "{damage}");
    }
}
