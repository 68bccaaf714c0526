//! Mounts the file system of a share that this node serves, for one instance.
//!
//! The file system is mounted only in the namespace of the share's server, so the mount is cloned from there. The clone is
//! idmapped: files keep the same owners on disk, although an application has other user ids on each node.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::PathBuf,
    process::{Command, Stdio},
};

use rustix::{
    fs::CWD,
    mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree},
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use scp_host::context::Context;
use scp_sandbox::{IDS, USER};
use serde::{Deserialize, Serialize};

use crate::layout::LocalShare;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AttachShare {
    pub(crate) share: LocalShare,
    /// The pid of the share's server.
    pub(crate) server: i32,
    pub(crate) at: PathBuf,
    pub(crate) first_id: u32,
}

impl AttachShare {
    pub(super) fn run(&self) -> io::Result<()> {
        let enter = |file: &File| move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Mount));
        let own_namespace = File::open("/proc/self/ns/mnt")?;
        let server_namespace = File::open(format!("/proc/{}/ns/mnt", self.server))?;
        let at = File::open(&self.at)?;
        let users = user_namespace(&id_map(self.share.owner, self.first_id))?;
        enter(&server_namespace)?;

        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let mount = open_tree(CWD, &self.share.path, flags)?;
        enter(&own_namespace)?;
        map_ids(&mount, &users).context("cannot map its user ids, which needs Linux 5.12")?;

        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
        Ok(move_mount(&mount, "", &at, "", flags)?)
    }
}

/// Maps the ids on disk to the node's ids. The share's `owner` and the sandbox's user are swapped, so that
/// the share's clients own that user's files. The last id maps to the node's root, which could otherwise not
/// create mount points.
fn id_map(owner: u32, first_id: u32) -> String {
    let ranges = [
        (0, first_id, USER),
        (USER, first_id + owner, 1),
        (USER + 1, first_id + USER + 1, owner - USER - 1),
        (owner, first_id + USER, 1),
        (IDS - 1, 0, 1),
    ];
    ranges.map(|(on_disk, on_node, count)| format!("{on_disk} {on_node} {count}\n")).concat()
}

/// Creates a user namespace with this id map for users and groups. That takes a child process, `unshare`.
///
/// The job's own time limit covers `unshare`. A separate limit would need a thread, and a multithreaded
/// process cannot enter the namespace.
pub(super) fn user_namespace(map: &str) -> io::Result<File> {
    let mut command = Command::new("unshare");
    command.args(["--user", "sh", "-c", "echo; read -r _"]).stdin(Stdio::piped()).stdout(Stdio::piped());

    let mut child = command.spawn().context("cannot run unshare")?;
    let mut output = child.stdout.take().expect("its output is a pipe");
    let path = |name: &str| format!("/proc/{}/{name}", child.id());
    // The child prints a line once it is in the new namespace, and exits when `wait` closes its input.
    let namespace = (output.read_exact(&mut [0]))
        .and_then(|()| ["uid_map", "gid_map"].iter().try_for_each(|name| fs::write(path(name), map)))
        .and_then(|()| File::open(path("ns/user")));
    child.wait()?;
    namespace.context("cannot create a user namespace")
}

/// Makes the mount idmapped. Also allows executing programs, which the server's own mount forbids.
#[expect(unsafe_code, reason = "rustix has no mount_setattr")]
fn map_ids(mount: &OwnedFd, users: &File) -> io::Result<()> {
    let attributes = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_IDMAP,
        attr_clr: libc::MOUNT_ATTR_NOEXEC,
        propagation: libc::MS_PRIVATE,
        userns_fd: users.as_raw_fd() as u64,
    };

    let mount = mount.as_raw_fd();
    let size = size_of_val(&attributes);

    // SAFETY: both descriptors are open, and the kernel only reads the path and `size` bytes of `attributes`.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount,
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            &raw const attributes,
            size,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
