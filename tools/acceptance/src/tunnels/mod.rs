//! `cargo xtask test tunnels`: tests WireGuard, Open vSwitch's kernel datapath and VLANs on Debian's kernel, because the
//! machine's own may lack them.
//!
//! One emulated guest without a NIC has this machine's files as its root, and runs the test programs that were built here.
//! Their servers are network namespaces inside it.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{
    cargo::{self, cargo},
    guest::{self, initramfs},
    packages::{self, Step},
    progress,
};

/// Test programs, and their arguments in the guest.
const TESTS: [(&str, &str); 2] = [("tunnels", ""), ("inputs", "a_new_city_with_wireguard")];
/// Tests that need Debian's kernel, and therefore run here and not in the step `tests`.
pub const KERNEL_TESTS: [&str; 5] = [
    "bridged_guests_and_floating_ips_are_on_their_vlan_and_on_no_other",
    "the_underlay_shows_no_tenant_bytes_while_encryption_is_on",
    "damage_to_wireguard_never_leads_to_clear_text_and_is_repaired",
    "tunnels_between_ipv6_servers_are_encrypted_too",
    "a_new_city_with_wireguard_encrypts_its_tunnels",
];
/// Kernel modules that the guest needs to mount its root.
const MODULES: [&str; 4] = ["virtio_pci", "9pnet_virtio", "9p", "overlay"];
/// Time limit of the guest: several times what the tests take under emulation.
const LIMIT_S: &str = "3600";

pub fn check() -> Result<()> {
    packages::install(&[Step::Debian, Step::Guest, Step::Servers])?;
    guest::in_scratch_dir("tunnels", run_guest)
}

/// The test program of that name in `SCP_BINARIES`, or else a newly built one.
fn program(test: &str, programs: &Path) -> Result<PathBuf> {
    if programs.join(test).is_file() {
        return Ok(programs.join(test));
    }

    let words = ["test", "--locked", "--workspace", "--no-run", "--message-format", "json", "--test", test];
    let messages = scp_servers::output(&mut cargo(&words))?;
    let mut messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let built = messages.find(|it| it["target"]["name"] == test && it["executable"].is_string());
    let path = built.and_then(|it| it["executable"].as_str().map(PathBuf::from));
    path.with_context(|| format!("cargo built no test {test}"))
}

/// The script that the guest runs.
fn job() -> Result<String> {
    cargo::use_programs_of_tests();
    let scpd = cargo::build_binaries()?.scpd;
    let programs = scpd.parent().context("scpd is in no directory")?;

    // Sleep first, because the network driver does not use Open vSwitch in the first ten seconds after a boot.
    let mut job = format!(
        "modprobe -a openvswitch wireguard\nsleep 10\nexport SCP_BINARIES='{}'\n",
        programs.display()
    );
    for (test, arguments) in TESTS {
        let program = program(test, programs)?;
        job.push_str(&format!("'{}' --test-threads=1 --color=never {arguments}\n", program.display()));
    }

    Ok(job)
}

fn run_guest(dir: &Path) -> Result<()> {
    let (root, initrd, script) = (dir.join("root"), dir.join("initrd"), dir.join("job"));
    let kernel = initramfs::kernel("linux-image-amd64", &dir.join("kernel"))?;
    initramfs::fill(&root, &kernel, &MODULES, include_str!("init.sh"))?;
    initramfs::pack(&root, &initrd)?;
    fs::write(&script, job()?).context("the guest's job cannot be written")?;

    let modules = dir.join("kernel/lib/modules");
    let parameters = "console=ttyS0 quiet loglevel=1 mitigations=off panic=-1";
    let mut qemu = Command::new("timeout");
    qemu.args([
        LIMIT_S,
        "qemu-system-x86_64",
        "-accel",
        "tcg",
        "-cpu",
        "Westmere",
        "-smp",
        "2",
        "-m",
        "3072",
    ]);

    qemu.args(["-nodefaults", "-display", "none", "-serial", "stdio", "-no-reboot"]);
    qemu.args(["-virtfs", "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"]);
    qemu.arg("-kernel").arg(&kernel.image).arg("-initrd").arg(&initrd);
    qemu.arg("-append").arg(format!("{parameters} modules={} job={}", modules.display(), script.display()));

    let mut child =
        qemu.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("QEMU cannot be started")?;
    let console = BufReader::new(child.stdout.take().expect("stdout is a pipe"));
    let mut passed = 0;
    for line in console.split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        progress!("{}", line.trim_end());
        passed += usize::from(line.starts_with("test result: ok.") && !line.contains(" 0 passed"));
    }

    child.wait().context("QEMU cannot be waited for")?;
    ensure!(passed == TESTS.len(), "a test failed in the guest: see above");

    Ok(())
}
