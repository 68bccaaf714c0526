//! The slow disk fault: a control group (cgroup) limits a process's writes per second.
//!
//! cgroup v1 has the controller `blkio`, and v2 has `io`. A controller is available in only one version at a time, and a fresh
//! Debian has only v2.
//!
//! The limit affects only `scpd`, and only its synced writes. Reads come from the page cache.

use std::{fs, os::unix::fs::MetadataExt, path::Path};

use anyhow::{Context, Result, bail};

/// The cgroup controller that limits disk I/O on this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Controller {
    Blkio,
    Io,
}

impl Controller {
    fn find() -> Result<Self> {
        if Self::Blkio.root().join("cgroup.procs").exists() {
            return Ok(Self::Blkio);
        }

        let offered = fs::read_to_string(Self::Io.root().join("cgroup.controllers")).unwrap_or_default();
        if !offered.split_whitespace().any(|name| name == "io") {
            bail!(
                "slow_disk needs control groups that limit disks: neither {} (version 1) nor the controller io \
                 in {} (version 2) is there",
                Self::Blkio.root().display(),
                Self::Io.root().display()
            );
        }

        Ok(Self::Io)
    }

    fn root(self) -> &'static Path {
        Path::new(match self {
            Self::Blkio => "/sys/fs/cgroup/blkio",
            Self::Io => "/sys/fs/cgroup",
        })
    }

    /// The name of the cgroup's limit file, and the line to write to it.
    fn limit(self, disk: &str, writes_per_second: u32) -> (&'static str, String) {
        match self {
            Self::Blkio => ("blkio.throttle.write_iops_device", format!("{disk} {writes_per_second}")),
            Self::Io => ("io.max", format!("{disk} wiops={writes_per_second}")),
        }
    }
}

/// Limits the process's writes per second to the disk of `dir`, in a cgroup named `group`.
pub fn slow_down(group: &str, pid: u32, dir: &Path, writes_per_second: u32) -> Result<()> {
    let controller = Controller::find()?;
    let root = controller.root();
    if controller == Controller::Io {
        // In cgroup v2, a cgroup can use the `io` controller only if its parent enables it.
        fs::write(root.join("cgroup.subtree_control"), "+io")
            .context("the controller io cannot be enabled")?;
    }

    let own = root.join(group);
    fs::create_dir_all(&own).with_context(|| format!("{} cannot be made", own.display()))?;

    let (file, limit) = controller.limit(&disk_of(dir)?, writes_per_second);
    let said = fs::write(own.join(file), &limit);
    said.with_context(|| format!("the kernel does not take the limit {limit:?}"))?;
    fs::write(own.join("cgroup.procs"), pid.to_string()).context("scpd cannot be moved into the group")
}

/// Removes the limit from all processes of the cgroup.
pub fn speed_up(group: &str) -> Result<()> {
    let root = Controller::find()?.root();
    let own = root.join(group);
    let members = fs::read_to_string(own.join("cgroup.procs")).context("the group is not there")?;
    for pid in members.lines() {
        // Ignore the error: the process may have exited.
        let _ = fs::write(root.join("cgroup.procs"), pid);
    }

    fs::remove_dir(&own).with_context(|| format!("{} cannot be removed", own.display()))
}

/// The disk that a directory lies on, as MAJOR:MINOR. Partitions have no limits of their own.
fn disk_of(dir: &Path) -> Result<String> {
    let device = fs::metadata(dir).with_context(|| format!("{} is not there", dir.display()))?.dev();
    let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    // In sysfs, a partition's directory is inside that of its disk.
    let known = Path::new("/sys/dev/block").join(&device);
    if !known.join("partition").exists() {
        return Ok(device);
    }

    let disk = fs::read_to_string(known.join("../dev"));
    Ok(disk.with_context(|| format!("the disk of partition {device} is not told"))?.trim().into())
}

#[cfg(test)]
mod tests {
    use std::{
        path::PathBuf,
        process::{Command, Stdio},
        time::Duration,
    };

    use super::*;

    /// Number of writes by the processes of a cgroup.
    fn writes(group: &str) -> u64 {
        let controller = Controller::find().expect("there is one");
        let (file, before) = match controller {
            Controller::Blkio => ("blkio.throttle.io_serviced", "Total "),
            Controller::Io => ("io.stat", "wios="),
        };
        let counts = fs::read_to_string(controller.root().join(group).join(file)).expect("the kernel counts");
        let count = counts.split_once(before).and_then(|(_, rest)| rest.split_whitespace().next());
        count.and_then(|count| count.parse().ok()).unwrap_or_else(|| panic!("no count: {counts:?}"))
    }

    #[test]
    fn a_process_that_is_slowed_waits_for_its_writes() {
        let dir = PathBuf::from("/var/tmp").join(format!("scp-chaos-disk-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("writable");

        // The script waits for input, so that the limit applies before it writes.
        let script = "read go; dd if=/dev/zero of=\"$0\" bs=4k count=10 oflag=dsync 2>&1";
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(dir.join("file"));

        let mut child = shell.stdin(Stdio::piped()).spawn().expect("sh starts");
        let group = format!("scp-chaos-test-{}", std::process::id());
        slow_down(&group, child.id(), &dir, 20).expect("it is slowed");

        let begin = scp_servers::now();
        drop(child.stdin.take());
        assert!(child.wait().expect("it ends").success());

        let (took, written) = (begin.elapsed(), writes(&group));
        speed_up(&group).expect("it is over");
        fs::remove_dir_all(&dir).expect("it is ours");
        assert!(written >= 10, "{written}");
        // The writes take half a second, less the initial burst that the kernel allows.
        assert!(took >= Duration::from_millis(250), "{took:?}");
        assert!(!Controller::find().expect("there is one").root().join(&group).exists());
    }
}
