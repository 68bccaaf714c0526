//! A sandbox's runc configuration.

use std::{io, path::Path};

use rustix::{
    fs::{StatVfsMountFlags, statvfs},
    process::Pid,
};
use scp_host::priority::ControlGroup;
use serde_json::{Value, json};

use crate::{Bind, Custom, IDS, Sandbox, USER, root::PIECES, seccomp};

/// The script that runs as a sandbox's PID 1, and only reaps orphans.
const FIRST_PROCESS_SCRIPT: &str = "while [ -x /bin/sleep ]; do sleep 3600 & wait; done";
const PROCESSES_MAX: u64 = 2_000;
/// Elasticsearch refuses to start with fewer than 65,535 open files. Their memory counts against the sandbox's limit.
const FILES_MAX: u64 = 65_536;
/// The period, in microseconds, over which a CPU share is measured.
const CPU_PERIOD_US: u64 = 100_000;
/// The paths that Docker hides, and those that describe the server's kernel.
const HIDDEN_IN_PROC: [&str; 16] = [
    "acpi",
    "asound",
    "interrupts",
    "latency_stats",
    "sched_debug",
    "timer_stats",
    "kcore",
    "keys",
    "timer_list",
    "kallsyms",
    "kmsg",
    "sysrq-trigger",
    "config.gz",
    "modules",
    "cmdline",
    "scsi",
];
const READ_ONLY_IN_PROC: [&str; 4] = ["bus", "fs", "irq", "sys"];

fn mount(to: &str, kind: &str, from: &str, options: &[&str]) -> Value {
    json!({ "destination": to, "type": kind, "source": from, "options": options })
}

/// Settings common to all kinds of sandbox.
struct Common<'a> {
    name: &'a str,
    first_id: u32,
    memory_mib: u64,
    vcpus: u64,
}

const READ_ONLY: [&str; 5] = ["bind", "ro", "nosuid", "nodev", "private"];
const WRITABLE: [&str; 5] = ["bind", "rw", "nosuid", "nodev", "private"];

fn tmpfs_size(memory_mib: u64) -> String {
    format!("size={}m", (memory_mib / 4).max(64))
}

fn kernel_mounts(shm_size: &str) -> Vec<Value> {
    vec![
        mount("/proc", "proc", "proc", &["nosuid", "noexec", "nodev"]),
        mount("/dev", "tmpfs", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=64m"]),
        // Terminals belong to the group `tty`, which is 5 in every distribution.
        mount(
            "/dev/pts",
            "devpts",
            "devpts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        // PostgreSQL's parallel queries need `/dev/shm`.
        mount("/dev/shm", "tmpfs", "shm", &["nosuid", "noexec", "nodev", "mode=1777", shm_size]),
    ]
}

fn cgroup_mount() -> Value {
    mount("/sys/fs/cgroup", "cgroup", "cgroup", &["ro", "nosuid", "noexec", "nodev"])
}

fn has_message_queues() -> bool {
    std::fs::read_to_string("/proc/filesystems").is_ok_and(|known| known.contains("\tmqueue\n"))
}

fn read_only_mounts(from: &Path, to: &str) -> Vec<Value> {
    let mut mounts = vec![mount(to, "bind", &from.to_string_lossy(), &READ_ONLY)];
    if to == "/usr" {
        // Hide `/usr/local`: what the administrator put there is not for tenants.
        mounts.push(mount("/usr/local", "tmpfs", "tmpfs", &["ro", "size=4k"]));
    }
    mounts
}

fn mounts(sandbox: &Sandbox) -> Vec<Value> {
    let tree = &sandbox.root.tree;

    // Keep `noexec` if it is set, because Debian mounts /run with it and a user namespace cannot drop it.
    let is_noexec =
        statvfs(&sandbox.data).is_ok_and(|stats| stats.f_flag.contains(StatVfsMountFlags::NOEXEC));
    let mut data_options = WRITABLE.to_vec();
    if is_noexec {
        data_options.push("noexec");
    }

    let mut mounts = kernel_mounts(&tmpfs_size(sandbox.memory_mib));
    mounts.extend([
        cgroup_mount(),
        mount("/tmp", "tmpfs", "tmpfs", &["nosuid", "nodev", "mode=1777", &tmpfs_size(sandbox.memory_mib)]),
        mount("/var/tmp", "tmpfs", "tmpfs", &["nosuid", "nodev", "mode=1777", "size=16m"]),
        mount("/run", "tmpfs", "tmpfs", &["nosuid", "nodev", "mode=1777", "size=16m"]),
        mount("/data", "bind", &sandbox.data.to_string_lossy(), &data_options),
    ]);
    mounts.extend(read_only_mounts(&tree.join("usr"), "/usr"));

    for piece in PIECES {
        let from = tree.join("etc").join(piece);
        if from.exists() {
            mounts.extend(read_only_mounts(&from, &format!("/etc/{piece}")));
        }
    }

    mounts
}

/// Returns a sandbox's cgroup path. With only cgroup v2 it is directly below the root, because the group of
/// `scpd` has its own processes and so cannot have children with controllers.
fn cgroup_path(name: &str) -> String {
    let controllers = std::fs::read_to_string("/sys/fs/cgroup/cgroup.controllers");
    let is_only_v2 = controllers.is_ok_and(|text| !text.trim().is_empty());
    if is_only_v2 { format!("/scp-sandboxes/{name}") } else { format!("scp-sandboxes/{name}") }
}

/// The limit of open files. It stays within this process's hard limit, which runc may be unable to raise.
fn files_max() -> u64 {
    let own = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    own.unwrap_or(FILES_MAX).min(FILES_MAX)
}

pub(crate) fn resources(memory_mib: u64, vcpus: u64) -> Value {
    json!({
        "devices": [{ "allow": false, "access": "rwm" }],
        "memory": { "limit": memory_mib << 20 },
        "cpu": { "quota": vcpus * CPU_PERIOD_US, "period": CPU_PERIOD_US },
        "pids": { "limit": PROCESSES_MAX },
    })
}

/// Forbids swap, and sets an I/O weight in proportion to the vCPUs. These limits are not in [`resources`],
/// because runc refuses to start a sandbox on a kernel that lacks one of them.
pub(crate) fn limit_swap_and_io(first: Pid, resources: &Value) {
    if let Some(group) = ControlGroup::of(first, "memory")
        && let Some(bytes) = resources["memory"]["limit"].as_u64()
    {
        group.set(&["memory.swap.max"], 0);
        // cgroup v1 limits the sum of memory and swap.
        group.set(&["memory.memsw.limit_in_bytes"], bytes);
    }

    if let Some(group) = ControlGroup::of(first, "blkio")
        && let Some(quota) = resources["cpu"]["quota"].as_u64()
    {
        group.set_io_weight(100 * quota / CPU_PERIOD_US);
    }
}

pub(crate) fn config(sandbox: &Sandbox, root: &Path, binds: &[Bind], writable: &[Bind]) -> io::Result<Value> {
    let Sandbox { ref name, first_id, memory_mib, vcpus, .. } = *sandbox;
    let mut mounts = mounts(sandbox);
    mounts.extend(binds.iter().flat_map(|bound| read_only_mounts(&bound.from, &bound.to)));
    for bound in writable {
        mounts.push(mount(&bound.to, "bind", &bound.from.to_string_lossy(), &WRITABLE));
    }

    common(&Common { name, first_id, memory_mib, vcpus }, root, &mounts)
}

pub(crate) fn custom(sandbox: &Custom) -> io::Result<Value> {
    let Custom { ref name, first_id, memory_mib, vcpus, .. } = *sandbox;
    let shm_size = sandbox.shm_mib.map_or_else(|| tmpfs_size(memory_mib), |mib| format!("size={mib}m"));
    let mut mounts = kernel_mounts(&shm_size);
    if has_message_queues() {
        mounts.push(mount("/dev/mqueue", "mqueue", "mqueue", &["nosuid", "noexec", "nodev"]));
    }
    mounts.extend(sandbox.binds.iter().flat_map(|bound| read_only_mounts(&bound.from, &bound.to)));
    // This comes last, because a bind of `/sys` would hide it.
    mounts.push(cgroup_mount());

    let mut config = common(&Common { name, first_id, memory_mib, vcpus }, &sandbox.root, &mounts)?;
    config["root"]["readonly"] = false.into();
    config["hostname"] = json!(sandbox.hostname);
    config["process"]["args"] = json!(sandbox.first_process);

    // Omit the network namespace, because runc itself is started in it: see `Sandboxes::runc_in`.
    if let Some(namespaces) = config["linux"]["namespaces"].as_array_mut() {
        namespaces.retain(|namespace| namespace["type"] != "network");
    }

    Ok(config)
}

fn common(sandbox: &Common, root: &Path, mounts: &[Value]) -> io::Result<Value> {
    let map = json!([{ "containerID": 0, "hostID": sandbox.first_id, "size": IDS }]);
    let namespaces = ["pid", "ipc", "uts", "mount", "cgroup", "user", "network"];
    let files = json!([{ "type": "RLIMIT_NOFILE", "hard": files_max(), "soft": files_max() }]);
    Ok(json!({
        "ociVersion": "1.0.2",
        "hostname": "sandbox",
        "root": { "path": root, "readonly": true },
        "process": {
            "terminal": false,
            "user": { "uid": USER, "gid": USER },
            "args": ["/bin/sh", "-c", FIRST_PROCESS_SCRIPT],
            "env": ["PATH=/usr/bin:/usr/sbin", "HOME=/data", "LANG=C.UTF-8", "TZ=Etc/UTC"],
            "cwd": "/",
            "noNewPrivileges": true,
            "capabilities": {},
            "rlimits": files,
        },
        "mounts": mounts,
        "linux": {
            "namespaces": namespaces.map(|kind| json!({ "type": kind })),
            "uidMappings": map,
            "gidMappings": map,
            "cgroupsPath": cgroup_path(sandbox.name),
            "resources": resources(sandbox.memory_mib, sandbox.vcpus),
            "maskedPaths": HIDDEN_IN_PROC.map(|path| format!("/proc/{path}")),
            "readonlyPaths": READ_ONLY_IN_PROC.map(|path| format!("/proc/{path}")),
            "seccomp": seccomp::filter()?,
        },
    }))
}
