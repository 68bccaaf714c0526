//! Reads /proc to find the processes in each network namespace, and those that are VMs.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use crate::clock;

/// A running QEMU, found in the host's process table and not through the platform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VmProcess {
    pub pid: u32,
    /// Inode of the process's network namespace, which identifies its server.
    pub namespace: u64,
    /// The VM's UUID, from QEMU's command line.
    pub uuid: String,
}

impl VmProcess {
    /// Whether QEMU was started to receive a live migration.
    pub fn is_incoming(&self) -> bool {
        fs::read_to_string(format!("/proc/{}/cmdline", self.pid))
            .is_ok_and(|line| line.contains("\0-incoming\0"))
    }

    /// Whether libvirt on this process's server reports the guest as running rather than paused.
    pub fn runs_guest(&self) -> bool {
        let status =
            fs::read_to_string(format!("/proc/{}/root/run/libvirt/qemu/scp-{}.xml", self.pid, self.uuid));
        status.is_ok_and(|status| status.contains("<domstatus state='running'"))
    }

    /// Whether a signal has stopped the process.
    pub fn is_stopped(&self) -> bool {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.pid)).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with(['T', 't']))
    }
}

/// Lists all pids. Callers skip zombies, which have no namespace and no command line.
fn pids() -> Result<Vec<u32>> {
    let entries = fs::read_dir("/proc").context("/proc cannot be read")?;
    Ok(entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

/// Inode of the namespace file: equal for equal namespaces.
pub(crate) fn namespace_of(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|meta| meta.ino())
}

fn namespace_of_pid(pid: u32) -> Option<u64> {
    namespace_of(Path::new(&format!("/proc/{pid}/ns/net")))
}

fn mounts_of_pid(pid: u32) -> Option<u64> {
    namespace_of(Path::new(&format!("/proc/{pid}/ns/mnt")))
}

/// The namespaces that identify one server's processes.
#[derive(Debug)]
pub(crate) struct Inside {
    /// The server's network namespace.
    network: u64,
    /// The server's mount namespace, which processes keep in nested network namespaces. `None` if the server is off.
    mounts: Option<Held>,
    /// Network namespaces of the server's sandboxes and share servers, which have their own mounts too.
    sandboxes: Vec<Held>,
    run: Option<RunMount>,
    anchor: Option<u32>,
}

/// The tmpfs on a server's `/run`. Every sandbox's root directory is on this tmpfs, which identifies the
/// server even of a sandbox that `scpd` has not recorded yet.
#[derive(Debug)]
struct RunMount {
    /// The tmpfs's device number, as `MAJOR:MINOR`. It cannot be reused while the directory is held open.
    device: String,
    _dir: File,
}

impl RunMount {
    fn of(anchor: u32) -> Option<Self> {
        let dir = File::open(format!("/proc/{anchor}/root/run")).ok()?;
        let device = dir.metadata().ok()?.dev();
        let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
        Some(Self { device, _dir: dir }).filter(|run| !run.is_mounted_for(std::process::id()))
    }

    fn is_mounted_for(&self, pid: u32) -> bool {
        let mounts = fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
        mounts.lines().any(|mount| mount.split(' ').nth(2) == Some(&self.device))
    }
}

/// The directory in which `scpd` records each sandbox's init process.
const SANDBOXES: &str = "run/scp/databases/sandboxes";

/// Script that aborts FUSE connections by forced unmounts. It runs in a server's mount namespace, which has its own `/run`.
pub(crate) const ABORT_SHARES: &str = r"grep -Eo ' /run/scp/(shares|iscsi)/[^ ]* fuse.scp-share ' /proc/self/mounts | cut -d' ' -f2 |
    xargs --no-run-if-empty umount --force --lazy --no-canonicalize --internal-only";

/// A namespace that is held open. Otherwise its inode number could be reused, and unrelated processes killed.
#[derive(Debug)]
struct Held {
    inode: u64,
    _file: File,
}

fn sandboxes(anchor: u32) -> Vec<Held> {
    let dir = Path::new("/proc").join(anchor.to_string()).join("root").join(SANDBOXES);
    let notes = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path().join("pid"));
    let first =
        notes.filter_map(|note| fs::read_to_string(note).ok()?.split(' ').next()?.parse::<u32>().ok());

    let named = fs::read_dir(format!("/proc/{anchor}/root/run/netns")).into_iter().flatten().flatten();
    let named = named.filter(|entry| {
        let prefixes = ["scp-share-", "scp-iscsi-", "scp-instance-"];
        prefixes.iter().any(|it| entry.file_name().to_string_lossy().starts_with(it))
    });
    let paths = first.map(|pid| format!("/proc/{pid}/ns/net").into()).chain(named.map(|entry| entry.path()));
    let network = paths.filter_map(|path: PathBuf| {
        let file = File::open(path).ok()?;
        Some(Held { inode: file.metadata().ok()?.ino(), _file: file })
    });

    let own = namespace_of_pid(std::process::id());
    network.filter(|network| Some(network.inode) != own).collect()
}

impl Inside {
    /// `anchor` is the pid of the process that holds the mount namespace.
    pub(crate) fn new(network: u64, anchor: Option<u32>) -> Self {
        let mounts = anchor.and_then(|pid| {
            let file = File::open(format!("/proc/{pid}/ns/mnt")).ok()?;
            Some(Held { inode: file.metadata().ok()?.ino(), _file: file })
        });

        // Never treat the host's mount namespace as a server's, even if the process `anchor` is in it.
        let own = mounts_of_pid(std::process::id());
        let mounts = mounts.filter(|mounts| Some(mounts.inode) != own);
        let anchor = anchor.filter(|_| mounts.is_some());

        Self {
            network,
            mounts,
            sandboxes: anchor.map(sandboxes).unwrap_or_default(),
            run: anchor.and_then(RunMount::of),
            anchor,
        }
    }

    fn has(&self, pid: u32) -> bool {
        let is_mounted = |mounts: &Held| mounts_of_pid(pid) == Some(mounts.inode);
        let network = namespace_of_pid(pid);
        let is_sandboxed = || self.sandboxes.iter().any(|sandbox| network == Some(sandbox.inode));
        network == Some(self.network) || self.mounts.as_ref().is_some_and(is_mounted) || is_sandboxed()
    }

    /// Lists all processes of the server.
    pub(crate) fn pids(&self) -> Result<Vec<u32>> {
        // Mount tables are slow to read, so each namespace's table is read once.
        let mut has_run = BTreeMap::new();
        let mut is_derived = |pid: u32| {
            let (run, mounts) = self.run.as_ref().zip(mounts_of_pid(pid))?;
            let is_likely = *has_run.entry(mounts).or_insert_with(|| run.is_mounted_for(pid));
            // Verify a cached match, because another mount namespace may have reused the inode number.
            Some(is_likely && run.is_mounted_for(pid))
        };
        Ok(pids()?.into_iter().filter(|pid| self.has(*pid) || is_derived(*pid) == Some(true)).collect())
    }

    /// Sends a signal to all processes of the server.
    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        for pid in self.pids()? {
            if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
                // The process may have exited already.
                let _ = kill_process(pid, signal);
            }
        }
        Ok(())
    }

    /// Aborts the FUSE connections of the server's shares and iSCSI exports, so that nothing waits for a killed process.
    fn abort_shares(&self) -> Result<()> {
        let has = |pid: u32, dir: &str| Path::new(&format!("/proc/{pid}/root/run/scp/{dir}")).exists();
        let has_shares = |pid: &u32| has(*pid, "shares") || has(*pid, "iscsi");
        let Some(anchor) = self.anchor.filter(has_shares) else { return Ok(()) };

        // Stop all processes first: in a real power cut, none could react to the errors.
        self.signal(Signal::STOP)?;
        let mut command = Command::new("nsenter");
        command.args(["--target", &anchor.to_string(), "--mount", "sh", "-c", ABORT_SHARES]);

        // The server may be ending already, and is killed in any case.
        command.output().map(drop).context("the shares of a server cannot be aborted")
    }

    /// Kills all processes of the server. Repeats until none is left, to catch those that fork meanwhile.
    pub(crate) fn kill(&self) -> Result<usize> {
        self.abort_shares()?;
        let mut killed = 0;
        let done = clock::wait_until(Duration::from_secs(20), || {
            let pids = self.pids().ok()?;
            for pid in &pids {
                let pid = i32::try_from(*pid).ok().and_then(Pid::from_raw)?;
                // A process that has already exited is not an error.
                killed += usize::from(kill_process(pid, Signal::KILL).is_ok());
            }
            pids.is_empty().then_some(())
        });

        if done.is_none() {
            bail!("processes {:?} in namespace {} do not die", self.pids()?, self.network);
        }
        Ok(killed)
    }
}

/// A process's start time in clock ticks since boot, which distinguishes it from a later one with the same pid.
pub(crate) fn began(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The start time is field 22. Count from after the name in parentheses, which may contain spaces.
    stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()
}

/// Every QEMU on this machine, in whichever namespace.
pub fn vm_processes() -> Result<Vec<VmProcess>> {
    Ok(pids()?.into_iter().filter_map(vm_process).collect())
}

fn vm_process(pid: u32) -> Option<VmProcess> {
    // Filter by the `exe` link first, which is cheaper to read than the command line. Watchers scan all
    // processes 20 times a second.
    let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    if !program.file_name()?.to_str()?.starts_with("qemu-system-") {
        return None;
    }

    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let words = line.split(|byte| *byte == 0).map(String::from_utf8_lossy);
    let uuid = words.skip_while(|word| word != "-uuid").nth(1)?.into_owned();
    Some(VmProcess { pid, namespace: namespace_of_pid(pid)?, uuid })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_found_in_its_own_namespace() {
        let own = namespace_of_pid(std::process::id()).expect("own namespace is readable");
        let inside = Inside::new(own, None);
        assert!(inside.pids().expect("/proc is readable").contains(&std::process::id()));
    }

    #[test]
    fn the_machines_own_mounts_are_no_servers() {
        assert!(Inside::new(0, Some(std::process::id())).mounts.is_none());
    }

    #[test]
    fn the_beginning_of_a_process_does_not_change() {
        let first = began(std::process::id()).expect("own stat is readable");
        assert_eq!(began(std::process::id()), Some(first));
        assert_eq!(began(u32::MAX), None);
    }
}
