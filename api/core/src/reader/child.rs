//! Entry point of the child process that reads tenants' files.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::{fd::AsFd, unix::fs::chown},
    path::Path,
};

use rustix::{
    process::{Gid, Resource, Rlimit, Uid, chdir, chroot, geteuid, setrlimit},
    thread::{UnshareFlags, set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid},
};

use super::{ChildInput, Failure, Files, MEMORY_MIB_MAX, READ_WITHIN};

/// The argument that starts `scpd` as the package reader.
pub const COMMAND: &str = "package-read";
/// User ID of the reader. It is below the ranges of sandboxes, and belongs to no account.
const USER: u32 = 0x1fff_0000;

/// Executes one job. Call it before any thread is started.
pub fn main() -> io::Result<()> {
    let file = |descriptor: &dyn AsFd| descriptor.as_fd().try_clone_to_owned().map(File::from);
    let mut socket = file(&io::stdout())?;
    let mut order = Vec::new();
    socket.read_to_end(&mut order)?;

    let mut order: ChildInput = serde_json::from_slice(&order)?;
    let files = Files { input: Some(file(&io::stdin())?), output: Some(file(&io::stderr())?) };
    let outcome = match confine(&mut order) {
        Ok(()) => order.execute(files),
        Err(error) => Failure::Io(format!("the reader cannot enter its sandbox: {error}")).into(),
    };
    socket.write_all(&outcome.into_json()?)
}

fn confine(order: &mut ChildInput) -> io::Result<()> {
    let limit =
        |resource, most: u64| setrlimit(resource, Rlimit { current: Some(most), maximum: Some(most) });
    limit(Resource::Data, MEMORY_MIB_MAX << 20)?;
    limit(Resource::Core, 0)?;
    // The CPU limit ends the child even if `scpd` is killed meanwhile.
    limit(Resource::Cpu, READ_WITHIN.as_secs())?;

    // Isolate the process only when running as root. A developer's unprivileged `scpd` has no privileges to drop.
    if geteuid().is_root() {
        isolate(&std::mem::replace(&mut order.directory, "/".into()))?;
    }
    limit(Resource::Nproc, 0)?;
    Ok(set_no_new_privs(true)?)
}

fn isolate(root: &Path) -> io::Result<()> {
    #[allow(unsafe_code, reason = "the safe call is deprecated because of a flag that is not used here")]
    // SAFETY: no descriptor table is unshared.
    unsafe {
        rustix::thread::unshare_unsafe(UnshareFlags::NEWNET | UnshareFlags::NEWIPC)?;
    }
    chown(root, Some(USER), Some(USER))?;
    chroot(root)?;
    chdir("/")?;

    let user = Uid::from_raw(USER);
    let group = Gid::from_raw(USER);
    set_thread_groups(&[])?;
    set_thread_res_gid(group, group, group)?;
    Ok(set_thread_res_uid(user, user, user)?)
}
