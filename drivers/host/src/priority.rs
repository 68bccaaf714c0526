//! CPU, I/O and memory priorities.
//!
//! | class | processes | control group and its weight |
//! |---|---|---|
//! | platform | `scpd`, and by inheritance the data paths | `scpd.service` or `scp-platform`: 1000 |
//! | tenant | sandboxes; libvirt starts VMs, so they inherit nothing | `scp-sandboxes`: 100 |
//! | background | tools that process bulk data | `scp-background`: 50 |
//!
//! A weight compares only siblings, so all three groups are directly below the root. A nice value compares only the
//! processes of one group. Every setting is best effort, because a container may forbid it and a kernel may lack it.

use std::{
    ffi::OsStr,
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use rustix::process::{Pid, getpriority_process, setpriority_process};

const HIERARCHIES: &str = "/sys/fs/cgroup";
const PLATFORM_GROUP: &str = "scp-platform";
const BACKGROUND_GROUP: &str = "scp-background";
/// The kernel's default weight is 100. `scpd.service` has the same values for the platform.
const PLATFORM_WEIGHT: u64 = 1000;
const PLATFORM_MEMORY_MIN_BYTES: u64 = 512 << 20;
const BACKGROUND_WEIGHT: u64 = 50;

#[derive(Clone, Copy)]
struct Class {
    nice: i32,
    /// Priority within the best-effort I/O class, from 0 (highest) to 7. The idle class could starve for ever.
    io_level: i32,
    oom_score_adj: i32,
}

const PLATFORM: Class = Class { nice: -10, io_level: 0, oom_score_adj: -900 };
/// Priority class of tenants. The positive OOM score makes the kernel kill sandboxes before the platform,
/// even where `scpd` may not lower its own score.
const TENANT: Class = Class { nice: 0, io_level: 4, oom_score_adj: 100 };
const BACKGROUND: Class = Class { nice: 10, io_level: 7, oom_score_adj: 500 };

/// Gives this process the platform's priority, and returns the settings that the system refused. Must be called before
/// any other thread starts: the nice value and the I/O priority belong to a thread.
pub fn raise() -> Vec<&'static str> {
    let mut refused = PLATFORM.apply();
    // Act only if this process is in the root cgroup. Any other group was chosen by a service manager or an
    // administrator, and may carry limits.
    if let Some(own) = ControlGroup::find("self", "cpu").filter(|own| own.name.is_empty()) {
        let platform = own.create_top_level(PLATFORM_GROUP, PLATFORM_WEIGHT);
        platform.set(&["memory.min"], PLATFORM_MEMORY_MIN_BYTES);
        if !platform.enter() {
            refused.push("control group");
        }
    }
    refused
}

/// Gives this process the background priority. Must be called before any other thread starts.
pub fn lower() {
    BACKGROUND.apply();
    if let Some(group) = background_group() {
        group.enter();
    }
}

/// A command that runs `program` with the background priority. The child's pid is that of `program`.
pub fn background(program: impl AsRef<OsStr>) -> Command {
    BACKGROUND.command(background_group(), program.as_ref())
}

/// Like [`background`], with the priority of tenants: for runc, and for bulk work that a user waits for.
pub fn tenant(program: impl AsRef<OsStr>) -> Command {
    // Start in the root cgroup, because with cgroup v1 runc creates a sandbox's group below its own.
    let root = platform_group().map(|own| ControlGroup { name: String::new(), ..own });
    TENANT.command(root, program.as_ref())
}

fn platform_group() -> Option<ControlGroup> {
    ControlGroup::find("self", "cpu").filter(|own| [PLATFORM_GROUP, "scpd.service"].contains(&&*own.name))
}

fn background_group() -> Option<ControlGroup> {
    Some(platform_group()?.create_top_level(BACKGROUND_GROUP, BACKGROUND_WEIGHT))
}

impl Class {
    fn apply(self) -> Vec<&'static str> {
        let outcomes = [
            ("nice value", setpriority_process(None, self.nice).map_err(io::Error::from)),
            ("I/O priority", set_io_level(self.io_level)),
            ("OOM score", fs::write("/proc/self/oom_score_adj", self.oom_score_adj.to_string())),
        ];
        outcomes.into_iter().filter(|(_, outcome)| outcome.is_err()).map(|(setting, _)| setting).collect()
    }

    /// Builds a command in which a shell applies the settings, because a `pre_exec` hook would fork all of
    /// `scpd` for each command.
    fn command(self, group: Option<ControlGroup>, program: &OsStr) -> Command {
        let Self { nice, io_level, oom_score_adj } = self;
        let increment = (nice - getpriority_process(None).unwrap_or(0)).max(0);
        let enter = group.map(|group| format!("echo 0 >{}/cgroup.procs;", group.dir().display()));
        let script = format!(
            "{{ {} echo {oom_score_adj} >/proc/self/oom_score_adj; }} 2>/dev/null; \
             exec nice -n {increment} ionice -t -c 2 -n {io_level} \"$@\"",
            enter.unwrap_or_default()
        );

        let mut command = Command::new("/bin/sh");
        command.args(["-c", &script, "sh"]).arg(program);
        command
    }
}

#[allow(unsafe_code, reason = "neither libc nor rustix wraps ioprio_set")]
fn set_io_level(level: i32) -> io::Result<()> {
    const WHO_PROCESS: i32 = 1;
    const BEST_EFFORT: i32 = 2 << 13;
    // SAFETY: the call takes three integers and accesses no memory.
    let outcome = unsafe { libc::syscall(libc::SYS_ioprio_set, WHO_PROCESS, 0, BEST_EFFORT | level) };
    if outcome < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// A control group of version 1 or 2.
#[derive(Debug)]
pub struct ControlGroup {
    root: PathBuf,
    /// The path below the root of its hierarchy.
    name: String,
}

impl ControlGroup {
    /// The group of a process for a controller, which is named as in version 1.
    pub fn of(pid: Pid, controller: &str) -> Option<Self> {
        Self::find(&pid.as_raw_nonzero().to_string(), controller)
    }

    fn find(process: &str, controller: &str) -> Option<Self> {
        Self::parse(&fs::read_to_string(format!("/proc/{process}/cgroup")).ok()?, controller)
            .filter(|group| group.root.join("cgroup.procs").exists())
    }

    /// Parses the lines `ID:CONTROLLERS:/NAME` of `/proc/PID/cgroup`. The line of version 2 names no controller.
    fn parse(memberships: &str, controller: &str) -> Option<Self> {
        let in_hierarchy = |wanted: &str| {
            let mut lines = memberships.lines().filter_map(|line| {
                let (_id, rest) = line.split_once(':')?;
                rest.split_once(":/")
            });
            let (_, name) = lines
                .find(|(controllers, _)| controllers.split(',').any(|controller| controller == wanted))?;
            Some(Self { root: Path::new(HIERARCHIES).join(wanted), name: name.into() })
        };
        in_hierarchy(controller).or_else(|| in_hierarchy(""))
    }

    fn dir(&self) -> PathBuf {
        self.root.join(&self.name)
    }

    /// Writes `value` to those of the files that this kernel has. Returns whether any accepted it.
    pub fn set(&self, files: &[&str], value: u64) -> bool {
        let mut is_accepted = false;
        for file in files {
            is_accepted |= fs::write(self.dir().join(file), value.to_string()).is_ok();
        }
        is_accepted
    }

    /// Sets the weight for every I/O controller. All of them accept 10 to 1000.
    pub fn set_io_weight(&self, weight: u64) {
        self.set(&["io.weight", "io.bfq.weight", "blkio.bfq.weight"], weight.clamp(10, 1000));
    }

    fn enter(&self) -> bool {
        self.set(&["cgroup.procs"], 0)
    }

    fn create_top_level(&self, name: &str, weight: u64) -> Self {
        let group = Self { root: self.root.clone(), name: name.into() };
        if fs::create_dir(group.dir()).is_ok() {
            for controller in ["+cpu", "+io", "+memory"] {
                // Ignore the error, because cgroup v1 has no such file.
                let _ = fs::write(self.root.join("cgroup.subtree_control"), controller);
            }
        }

        group.set(&["cpu.weight"], weight);
        group.set(&["cpu.shares"], weight * 1024 / 100);
        group.set_io_weight(weight);
        group
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_found_in_either_version() {
        let dir = |text| ControlGroup::parse(text, "cpu").unwrap().dir();
        assert_eq!(dir("0::/scpd.service\n"), Path::new("/sys/fs/cgroup/scpd.service"));
        assert_eq!(dir("3:cpuset:/a\n2:cpu,cpuacct:/b\n0::/c\n"), Path::new("/sys/fs/cgroup/cpu/b"));
    }
}
