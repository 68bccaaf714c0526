//! What runc is told of a sandbox.

use std::{io, path::Path};

use serde_json::{Value, json};

use crate::{IDS, Sandbox, USER, root::PIECES, seccomp};

/// Reaps what others leave behind, and does nothing else.
const FIRST: &str = "while [ -x /bin/sleep ]; do sleep 3600 & wait; done";
const PROCESSES_MAX: u64 = 2_000;
const FILES_MAX: u64 = 16_384;
/// In microseconds: what a share of a processor is counted in.
const PERIOD: u64 = 100_000;
const HIDDEN: [&str; 11] = [
    "acpi",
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
const FIXED: [&str; 4] = ["bus", "fs", "irq", "sys"];

fn mount(to: &str, kind: &str, from: &str, options: &[&str]) -> Value {
    json!({ "destination": to, "type": kind, "source": from, "options": options })
}

fn mounts(sandbox: &Sandbox) -> Vec<Value> {
    let memory = format!("size={}m", (sandbox.memory_mib / 4).max(64));
    let bind = ["bind", "ro", "nosuid", "nodev", "private"];
    let tree = &sandbox.root.tree;
    let mut mounts = vec![
        mount("/proc", "proc", "proc", &["nosuid", "noexec", "nodev"]),
        mount("/dev", "tmpfs", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=64k"]),
        mount(
            "/dev/pts",
            "devpts",
            "devpts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620"],
        ),
        // PostgreSQL's parallel queries need it.
        mount("/dev/shm", "tmpfs", "shm", &["nosuid", "noexec", "nodev", "mode=1777", &memory]),
        mount("/tmp", "tmpfs", "tmpfs", &["nosuid", "nodev", "mode=1777", &memory]),
        mount("/var/tmp", "tmpfs", "tmpfs", &["nosuid", "nodev", "mode=1777", "size=16m"]),
        mount("/run", "tmpfs", "tmpfs", &["nosuid", "nodev", "mode=1777", "size=16m"]),
        mount("/usr", "bind", &tree.join("usr").to_string_lossy(), &bind),
        // Whatever the administrator put there is not for tenants.
        mount("/usr/local", "tmpfs", "tmpfs", &["ro", "size=4k"]),
        mount("/sys/fs/cgroup", "cgroup", "cgroup", &["ro", "nosuid", "noexec", "nodev"]),
        mount(
            "/data",
            "bind",
            &sandbox.data.to_string_lossy(),
            &["bind", "rw", "nosuid", "nodev", "private"],
        ),
    ];
    for piece in PIECES {
        let from = tree.join("etc").join(piece);
        if from.exists() {
            mounts.push(mount(&format!("/etc/{piece}"), "bind", &from.to_string_lossy(), &bind));
        }
    }
    mounts
}

/// Controllers of a node whose kernel has but the new hierarchy hang below its root: below `scpd`, which has processes of its
/// own, there can be none.
fn group(name: &str) -> String {
    let has_controllers = std::fs::read_to_string("/sys/fs/cgroup/cgroup.controllers");
    match has_controllers.is_ok_and(|text| !text.trim().is_empty()) {
        true => format!("/scp-sandboxes/{name}"),
        false => format!("scp-sandboxes/{name}"),
    }
}

fn files_max() -> u64 {
    let own = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    own.unwrap_or(FILES_MAX).min(FILES_MAX)
}

pub(crate) fn resources(sandbox: &Sandbox) -> Value {
    json!({
        "devices": [{ "allow": false, "access": "rwm" }],
        "memory": { "limit": sandbox.memory_mib << 20 },
        "cpu": { "quota": sandbox.vcpus * PERIOD, "period": PERIOD },
        "pids": { "limit": PROCESSES_MAX },
    })
}

pub(crate) fn config(sandbox: &Sandbox, root: &Path) -> io::Result<Value> {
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
            "args": ["/bin/sh", "-c", FIRST],
            "env": ["PATH=/usr/bin:/usr/sbin", "HOME=/data", "LANG=C.UTF-8", "TZ=Etc/UTC"],
            "cwd": "/",
            "noNewPrivileges": true,
            "capabilities": {},
            "rlimits": files,
        },
        "mounts": mounts(sandbox),
        "linux": {
            "namespaces": namespaces.map(|kind| json!({ "type": kind })),
            "uidMappings": map,
            "gidMappings": map,
            "cgroupsPath": group(&sandbox.name),
            "resources": resources(sandbox),
            "maskedPaths": HIDDEN.map(|path| format!("/proc/{path}")),
            "readonlyPaths": FIXED.map(|path| format!("/proc/{path}")),
            "seccomp": seccomp::filter()?,
        },
    }))
}
