//! Probes which virtualisation accelerator works on a server.
//!
//! The presence of `/dev/kvm` proves nothing: on some servers it opens and creates a virtual machine, but
//! never runs an ordinary kernel. So the probe runs a tiny guest once ([`GUEST`], see `guest.s`), with
//! the same CPU model that VMs get:
//! ```text
//! no QEMU ─────────────────────────────────────▶ no VMs, and why
//! guest succeeds under kvm, in time ───────────▶ Kvm
//! else, guest succeeds under tcg ──────────────▶ Tcg
//! else ────────────────────────────────────────▶ no VMs, and why
//! ```
//! A success is cached in `probe.json` for this kernel and QEMU. A failure of kvm is not: it is probed again at each start.
//! A guest that runs out of time gets a second, longer try, unless kvm has failed here before: on a server with VMs, `scpd`
//! waits for the probe, and both tries take almost all the time that an upgrade allows for a start.
//! Configuration overrides the probe.
//!
//! This guest detects failures that a real-mode boot sector would miss. On the server where ordinary kernels
//! hang, printing from real mode works under kvm (in 3.8 s; 0.16 s under tcg), `-cpu host` makes QEMU
//! abort immediately (a model-specific register cannot be set), and with a plain CPU the long-mode guest
//! does not finish in 20 s (0.7 s under tcg).

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use scp_host::{
    context::Context,
    program::{self, Limit},
};
use scp_model::{Resources, node::Compute};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::{
    HypervisorConfig,
    images::{SEARCH_PATH, installed},
};

/// The boot sector assembled from `guest.s`.
const GUEST: &[u8] = include_bytes!("guest.bin");
/// SeaBIOS does not boot from a disk that is smaller than a cylinder.
const GUEST_DISK_BYTES: usize = 1 << 20;
/// QEMU's exit code when the probe guest succeeds: `(0x10 << 1) | 1`.
const SUCCESS_CODE: i32 = 0x21;
/// Deadline of the KVM probe. A working KVM takes about a tenth of a second, which leaves a margin for a
/// server under full load.
const KVM_DEADLINE: Duration = Duration::from_secs(10);
/// Deadline of the TCG probe, which takes 0.7 s on an idle server and many times that on a busy one.
const TCG_DEADLINE: Duration = Duration::from_secs(120);

/// The QEMU program that runs all VMs.
const QEMU: &str = "qemu-system-x86_64";

/// How guests are run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Accelerator {
    Kvm,
    Tcg,
}

/// A cached probe result, and the server that it applies to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Remembered {
    kernel: String,
    qemu: String,
    kvm_device: bool,
    accelerator: Accelerator,
    /// Human-readable reason why KVM is not used.
    why: Option<String>,
}

/// Determines which accelerator works here by running a tiny guest once, or why no VM can run.
pub async fn compute(config: &HypervisorConfig) -> io::Result<Compute> {
    if !installed(QEMU) || !installed("qemu-img") {
        return Err(io::Error::other(format!(
            "{QEMU} or qemu-img is not installed: `apt-get install qemu-system-x86 qemu-utils libvirt-daemon-system`"
        )));
    }

    let accelerator = match config.accelerator {
        Some(ordered) => ordered,
        None => probe(&config.dir).await?,
    };

    Ok(match accelerator {
        Accelerator::Kvm => Compute::Kvm,
        Accelerator::Tcg => Compute::Tcg,
    })
}

async fn probe(dir: &Path) -> io::Result<Accelerator> {
    let memory = dir.join("probe.json");
    let kernel = kernel();
    let qemu = qemu_version().await?;
    let kvm_device = Path::new("/dev/kvm").exists();
    let previous = recall(&memory);
    let failed_before = previous
        .as_ref()
        .is_some_and(|previous| previous.kvm_device && previous.accelerator == Accelerator::Tcg);

    let known = previous.filter(|previous| {
        (&previous.kernel, &previous.qemu, previous.kvm_device) == (&kernel, &qemu, kvm_device)
    });
    if known.as_ref().is_some_and(|previous| previous.accelerator == Accelerator::Kvm) {
        return Ok(Accelerator::Kvm);
    }

    let disk = guest_disk(dir).context(dir.display())?;
    let kvm = if !kvm_device {
        Err(io::Error::other("there is no /dev/kvm; is virtualisation switched on in the firmware?"))
    } else if failed_before {
        run_guest(&disk, Accelerator::Kvm, KVM_DEADLINE).await
    } else {
        try_kvm(&disk).await
    };

    let judged = match kvm {
        Ok(()) => Ok((Accelerator::Kvm, None)),
        // TCG has already worked with this kernel and QEMU.
        Err(why) if known.is_some() => Ok((Accelerator::Tcg, Some(why))),
        Err(why) => {
            run_guest(&disk, Accelerator::Tcg, TCG_DEADLINE).await.map(|()| (Accelerator::Tcg, Some(why)))
        }
    };

    let _ = fs::remove_file(&disk);
    let (accelerator, why) = judged.context("QEMU runs no guest")?;
    if let Some(why) = &why {
        tracing::warn!(%why, "kvm does not work on this server: VMs are emulated, which is slow");
    }

    let why = why.map(|error| error.to_string());
    let found = Remembered { kernel, qemu, kvm_device, accelerator, why };
    if let Err(error) = remember(&memory, &found) {
        tracing::warn!(%error, "the probe's answer is not remembered and will be asked for again");
    }

    Ok(accelerator)
}

/// Probes KVM with a retry, because a server that is booting, or is itself a guest, can miss the first
/// deadline.
async fn try_kvm(disk: &Path) -> io::Result<()> {
    let started_at = tokio::time::Instant::now();
    match run_guest(disk, Accelerator::Kvm, KVM_DEADLINE).await {
        Err(_) if started_at.elapsed() >= KVM_DEADLINE => {
            run_guest(disk, Accelerator::Kvm, KVM_DEADLINE * 4).await
        }
        outcome => outcome,
    }
}

/// Runs the probe guest to completion within the deadline.
async fn run_guest(disk: &Path, accelerator: Accelerator, deadline: Duration) -> io::Result<()> {
    let (kind, cpu) = match accelerator {
        Accelerator::Kvm => ("kvm", "host"),
        Accelerator::Tcg => ("tcg", "max"),
    };

    let drive = format!("file={},format=raw,if=virtio,readonly=on", disk.display());
    let mut command = Command::new(QEMU);
    command
        .args(["-accel", kind, "-cpu", cpu, "-M", "q35", "-m", "64"])
        .args(["-nodefaults", "-no-user-config", "-no-reboot", "-display", "none", "-serial", "stdio"])
        .args(["-drive", &drive, "-device", "isa-debug-exit,iobase=0xf4,iosize=4"])
        .env_clear()
        .env("PATH", SEARCH_PATH)
        .kill_on_drop(true);

    let output = match program::output(&mut command, Limit::Deadline(deadline)).await {
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            let why = format!("under {kind} a tiny guest did not end in {} s", deadline.as_secs());
            return Err(io::Error::new(error.kind(), why));
        }
        output => output.context(QEMU)?,
    };
    judge(kind, output.status.code(), &output.stdout, &output.stderr)
}

fn judge(kind: &str, code: Option<i32>, stdout: &[u8], complaint: &[u8]) -> io::Result<()> {
    if code == Some(SUCCESS_CODE) && stdout == b"O" {
        return Ok(());
    }
    let complaint = String::from_utf8_lossy(complaint);
    let first = complaint.lines().find(|line| !line.contains("warning:")).unwrap_or("no complaint");
    Err(io::Error::other(format!(
        "under {kind} a tiny guest failed (QEMU ended with {code:?}: {})",
        first.trim()
    )))
}

fn guest_disk(dir: &Path) -> io::Result<PathBuf> {
    let mut disk = GUEST.to_vec();
    disk.resize(GUEST_DISK_BYTES, 0);
    fs::create_dir_all(dir)?;
    let path = dir.join("probe-guest.img");
    fs::write(&path, disk)?;
    Ok(path)
}

fn recall(path: &Path) -> Option<Remembered> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

fn remember(path: &Path, found: &Remembered) -> io::Result<()> {
    scp_host::file::replace(path, &serde_json::to_vec_pretty(found)?)
}

fn kernel() -> String {
    rustix::system::uname().release().to_string_lossy().into_owned()
}

async fn qemu_version() -> io::Result<String> {
    let output = program::run(Command::new(QEMU).arg("--version").env("PATH", SEARCH_PATH)).await?;
    let version = output.lines().next().map(str::to_owned);
    version.ok_or_else(|| io::Error::other(format!("{QEMU} does not tell its version")))
}

/// This server's physical resources, with the disk that holds `dir`.
pub fn resources(dir: &Path) -> io::Result<Resources> {
    let vcpus = std::thread::available_parallelism()?.get() as u64;
    let meminfo = fs::read_to_string("/proc/meminfo")?;
    let memory_kib = memory_total_kib(&meminfo)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "/proc/meminfo has no MemTotal"))?;
    Ok(Resources { vcpus, memory_mib: memory_kib >> 10, disk_mib: disk_mib(dir)? })
}

/// The free space of the file system that holds `dir`, plus the space used by `dir` itself. What others use is not ours to
/// allocate.
pub fn disk_mib(dir: &Path) -> io::Result<u64> {
    let free_before = free_mib(dir)?;
    let ours = used_bytes(dir, &mut BTreeSet::new())? >> 20;
    // A file that is written or deleted during the count must not count as both used and free.
    Ok(free_before.min(free_mib(dir)?) + ours)
}

/// The space that `dir` uses on its parent's file system. That is none if another disk is mounted there.
pub fn used_mib(dir: &Path) -> io::Result<u64> {
    if fs::metadata(dir)?.dev() != fs::metadata(dir.parent().unwrap_or(dir))?.dev() {
        return Ok(0);
    }
    Ok(used_bytes(dir, &mut BTreeSet::new())? >> 20)
}

/// The free space of the file system that holds `dir`.
pub fn free_mib(dir: &Path) -> io::Result<u64> {
    let volume = rustix::fs::statvfs(dir)?;
    Ok(volume.f_bavail.saturating_mul(volume.f_frsize) >> 20)
}

fn memory_total_kib(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse().ok()
}

/// Bytes below `dir` on its own disk; a file with several links counts once.
fn used_bytes(dir: &Path, counted: &mut BTreeSet<(u64, u64)>) -> io::Result<u64> {
    let mut bytes = 0u64;
    let disk = fs::metadata(dir)?.dev();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // Skip entries that vanish during the count.
        let Ok(metadata) = fs::symlink_metadata(entry.path()) else { continue };
        if metadata.dev() != disk {
            // Another disk is mounted there.
        } else if metadata.is_dir() {
            bytes = bytes.saturating_add(used_bytes(&entry.path(), counted).unwrap_or(0));
        } else if counted.insert((metadata.dev(), metadata.ino())) {
            bytes = bytes.saturating_add(metadata.blocks().saturating_mul(512));
        }
    }

    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use scp_model::Timestamp;

    use super::*;

    fn config(dir: &Path, accelerator: Option<Accelerator>) -> HypervisorConfig {
        HypervisorConfig {
            uri: "test:///default".into(),
            dir: dir.into(),
            run_dir: dir.into(),
            bases: dir.into(),
            volumes: dir.into(),
            accelerator,
            clock: Arc::new(|| Timestamp(0)),
            connections: Arc::new(crate::connections::Unconnected),
            keys: Default::default(),
        }
    }

    #[test]
    fn the_guest_is_what_its_source_says() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/src/probe/guest.s");

        let run = |program: &str, arguments: &[&str], output: &Path, input: &Path| {
            let mut command = std::process::Command::new(program);
            let ran = command.args(arguments).arg("-o").arg(output).arg(input).status().expect("binutils");
            assert!(ran.success(), "{program}");
        };
        run("as", &["--64"], &path("guest.o"), Path::new(source));

        let flat = ["-m", "elf_x86_64", "-Ttext", "0x7c00", "--oformat", "binary"];
        run("ld", &flat, &path("guest.bin"), &path("guest.o"));
        assert_eq!(fs::read(path("guest.bin")).expect("was just linked"), GUEST);
    }

    #[tokio::test]
    async fn the_probe_runs_its_guest_and_remembers_the_answer() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = compute(&config(dir.path(), None)).await.expect("QEMU is installed");
        assert!(first.runs_vms());

        let memory = dir.path().join("probe.json");
        let known = recall(&memory).expect("it is remembered");
        assert_eq!(known.why.is_none(), first == Compute::Kvm, "{known:?}");

        // A failure of kvm is probed again, without the longer try.
        let why = Some("an earlier failure".to_owned());
        remember(&memory, &Remembered { accelerator: Accelerator::Tcg, why, ..known.clone() })
            .expect("writes");

        let probed = tokio::time::timeout(KVM_DEADLINE * 4, compute(&config(dir.path(), None))).await;
        assert_eq!(probed.expect("it ends in time").expect("a guest runs"), first);
        assert_eq!(recall(&memory).map(|it| it.why == Some("an earlier failure".into())), Some(false));

        // A success is not probed again.
        let other = Accelerator::Kvm;
        remember(&memory, &Remembered { accelerator: other, ..known.clone() }).expect("writes");
        assert_eq!(compute(&config(dir.path(), None)).await.expect("a guest runs"), Compute::Kvm);

        // The cached result does not apply to another kernel, and the probe leaves no files behind.
        let outdated = Remembered { kernel: "another".into(), accelerator: other, ..known };
        remember(&memory, &outdated).expect("writes");
        assert_eq!(compute(&config(dir.path(), None)).await.expect("a guest runs"), first);
        assert!(!dir.path().join("probe-guest.img").exists());
    }

    #[tokio::test]
    async fn configuration_overrides_the_probe() {
        let dir = tempfile::tempdir().expect("a directory");
        for (ordered, compute_is) in [(Accelerator::Kvm, Compute::Kvm), (Accelerator::Tcg, Compute::Tcg)] {
            assert_eq!(compute(&config(dir.path(), Some(ordered))).await.expect("a guest runs"), compute_is);
        }
    }

    #[test]
    fn only_a_content_guest_proves_an_accelerator() {
        judge("kvm", Some(SUCCESS_CODE), b"O", b"").expect("it is content");
        for (code, said) in [(Some(0), &b"O"[..]), (Some(SUCCESS_CODE), b""), (Some(35), b""), (None, b"O")] {
            let why = judge("kvm", code, said, b"x: warning: y\nx: error: z\n").expect_err("not content");
            assert!(why.to_string().contains("error: z"), "{why}");
        }
    }

    #[test]
    fn a_server_has_what_it_says() {
        let dir = tempfile::tempdir().expect("a directory");
        let before = resources(dir.path()).expect("this is a server");
        assert!(before.vcpus > 0 && before.memory_mib > 0 && before.disk_mib > 0);

        fs::write(dir.path().join("ours"), vec![1; 8 << 20]).expect("writes");
        fs::hard_link(dir.path().join("ours"), dir.path().join("link")).expect("links");

        let ours = used_bytes(dir.path(), &mut BTreeSet::new()).expect("reads");
        assert!((8 << 20..9 << 20).contains(&ours), "{ours}");
        assert_eq!(memory_total_kib("MemTotal:       24576 kB\nMemFree: 1 kB\n"), Some(24576));
        assert_eq!(memory_total_kib("MemTotal: lots\n"), None);
    }
}
