//! Tests of unusual archives, links at mount points, disk space limits, and failing shares.

use std::{fs, path::Path};

use scp_app::Limits;
use scp_model::app::{Runtime, order::InstanceRun};
use tar::{Builder, EntryType, Header};

use crate::{
    node::{Node, sh, until},
    php::share,
};

crate::tests!(
    an_archive_stays_in_its_directory_and_has_no_devices_or_setuid,
    no_link_redirects_a_mount,
    an_instance_cannot_write_more_than_its_disk,
    a_share_that_does_not_answer_blocks_neither_the_driver_nor_a_removal;
    nightly: an_instance_whose_share_has_died_becomes_absent
);

/// Builds a tar archive. Each entry is a type, a path, and the content or a link's target.
pub fn tar(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (kind, path, text) in entries {
        let mut header = Header::new_gnu();
        let content = if kind.is_file() { text.as_bytes() } else { b"" };

        // Write the path directly into the header, because the tar builder rejects the unusual paths that these tests need.
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());

        if !kind.is_file() {
            header.set_link_name_literal(text).unwrap();
        }

        header.set_entry_type(*kind);
        header.set_mode(0o6777);
        header.set_size(content.len() as u64);
        header.set_cksum();
        archive.append(&header, content).unwrap();
    }

    archive.into_inner().unwrap()
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).unwrap().next().is_none()
}

async fn an_archive_stays_in_its_directory_and_has_no_devices_or_setuid() {
    use EntryType::{Char, Fifo, Link, Regular, Symlink};

    let node = Node::with(Limits { unpacked_mib: 1, ..Limits::default() });
    let outside = node.new_dir();
    sh(&outside, "chmod 777 .");

    let (target, large) = (outside.to_str().unwrap(), "x".repeat(2 << 20));
    let odd = [
        (Regular, "tool", ""),
        (Char, "device", ""),
        (Fifo, "pipe", ""),
        (Link, "hard", "tool"),
        (Symlink, "soft", "tool"),
    ];

    let listed = node.output(&node.app_of_tar(Runtime::Static, &tar(&odd)), "stat -c '%n %A' *").await;
    assert_eq!(listed, "hard -rwxr-xr-x\nsoft lrwxrwxrwx\ntool -rwxr-xr-x");

    let refused = [
        (tar(&[(Regular, "../up", "")]), "contains `..`"),
        (tar(&[(Symlink, "out", target), (Regular, "out/file", "")]), "/out/file"),
        (tar(&[(Link, "own", node.config.program.to_str().unwrap())]), "No such file"),
        (tar(&[(Regular, "large", &large)]), "larger than 1 MiB"),
        (tar(&[(Regular, "cut", &large[..5000])])[..2000].to_vec(), "ends within this file"),
        (vec![7; 2000], "cannot unpack the package"),
    ];

    for (archive, cause) in refused {
        let why = node.failure(&node.app_of_tar(Runtime::Static, &archive)).await;
        assert!(why.contains(cause), "{why}");
    }
    assert!(is_empty(&outside));
    assert_eq!(sh(&node.config.run, "ls archives | wc -l"), "1");
}

async fn no_link_redirects_a_mount() {
    let node = Node::new();
    let outside = node.new_dir();
    let app = node.app_of_tar(
        Runtime::Static,
        &tar(&[(EntryType::Symlink, "link", outside.to_str().unwrap()), (EntryType::Regular, "file", "")]),
    );
    let mut replaced = app.clone();
    let dir = share(&node, &mut replaced, "link", "a");
    node.output(&replaced, "touch link/file").await;
    assert!(dir.join("a/file").exists());

    std::os::unix::fs::symlink(&outside, dir.join("planted")).unwrap();
    let cases = [
        ("link/below", "a", "symbolic link"),
        ("uploads", "planted", "symbolic link"),
        ("uploads", "planted/below", "symbolic link"),
        ("uploads", "../a", "contains `..`"),
        ("../etc", "a", "contains `..`"),
        ("/var/run/scp", "a", "the platform provides /run/scp"),
        ("/usr/share/x", "a", "the platform provides /usr"),
        ("/", "a", "the platform provides"),
        ("file", "a", "it is a file"),
    ];
    for (path, directory, cause) in cases {
        let mut task = node.task(&replaced, "true");
        (task.order.mounts[0].path, task.order.mounts[0].directory) = (path.into(), directory.into());
        let why = node.failure(&task).await;
        assert!(why.contains(cause), "{path} {directory}: {why}");
    }
    assert!(is_empty(&outside));
}

async fn an_instance_cannot_write_more_than_its_disk() {
    let node = Node::with(Limits { disk_mib: 16, ..Limits::default() });
    let app = node.app(Runtime::Static, &[("dir/a", "")]);
    let fill = "mv dir renamed; for file in renamed/a /tmp/a /run/a; do head -c 20M /dev/zero 2>&1 >$file; rm $file; done";
    assert_eq!(node.driver.archives_to_unpack(&app.order).unwrap(), [app.order.code]);
    assert_eq!(node.output(&app, fill).await.matches("No space left on device").count(), 3);
    assert_eq!(node.driver.archives_to_unpack(&app.order).unwrap(), []);
}

async fn a_share_that_does_not_answer_blocks_neither_the_driver_nor_a_removal() {
    let node = Node::new();
    let mut app = node.app(Runtime::Static, &[]);
    let dir = share(&node, &mut app, "uploads", "uploads");
    // The FUSE session is never run, so every access to the share blocks.
    let _session = fuser::Session::new(EmptyShare, &dir, &open_to_all_users()).unwrap();
    node.ensure(&app).await;

    let jobs = format!("pgrep -P {} -f MountShare || true", node.supervisor(&app).as_raw_nonzero());
    until("the job", async || (!sh(node.dir.path(), &jobs).is_empty()).then_some(())).await;

    let heartbeat = || fs::read(node.run_dir(&app).join("heartbeat")).unwrap();
    let before = heartbeat();
    until("a heartbeat", async || (heartbeat() != before).then_some(())).await;
    assert_eq!(node.state(&app), Some(InstanceRun::Starting));

    node.driver.remove(app.order.key).await.unwrap();
    assert_eq!(node.state(&app), None);

    rustix::mount::unmount(&dir, rustix::mount::UnmountFlags::FORCE | rustix::mount::UnmountFlags::DETACH)
        .unwrap();
}

async fn an_instance_whose_share_has_died_becomes_absent() {
    let node = Node::new();
    let mut app = node.app(Runtime::Static, &[]);
    let dir = share(&node, &mut app, "uploads", "");
    let _session = fuser::spawn_mount(EmptyShare, &dir, &open_to_all_users()).unwrap();
    node.start(&app).await;
    rustix::mount::unmount(&dir, rustix::mount::UnmountFlags::FORCE | rustix::mount::UnmountFlags::DETACH)
        .unwrap();

    until("the instance to be absent", async || node.state(&app).is_none().then_some(())).await;
    assert!(node.log(&app).contains("mount of the share at /app/uploads has ended"));
    node.start(&app).await;
}

fn open_to_all_users() -> fuser::Config {
    let mut config = fuser::Config::default();
    config.acl = fuser::SessionACL::All;
    config
}

struct EmptyShare;

impl fuser::Filesystem for EmptyShare {
    fn getattr(
        &self,
        _: &fuser::Request,
        ino: fuser::INodeNo,
        _: Option<fuser::FileHandle>,
        reply: fuser::ReplyAttr,
    ) {
        let time = std::time::UNIX_EPOCH;
        let attributes = fuser::FileAttr {
            ino,
            size: 0,
            blocks: 0,
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind: fuser::FileType::Directory,
            perm: 0o777,
            nlink: 2,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        reply.attr(&std::time::Duration::ZERO, &attributes);
    }
}
