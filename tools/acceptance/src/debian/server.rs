//! Emulated Debian servers, controlled through their consoles.
//!
//! Each server has one NIC, and a unix socket connects the two: they reach nothing else. `/mnt` holds the files supplied for
//! the test, and `/dev/vdc` is an empty disk.

use std::{fs::File, path::Path, process::Command, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use scp_servers::{Operator, retry, wait_until};

use super::disk::Machine;
use crate::{console::Console, progress};

/// Factor applied to the console's time limits, which are meant for the small test guest.
const PATIENCE: u32 = 60;
/// Timeout for waits. It is long enough for any step except the boot of Linux under double emulation.
pub const WITHIN_S: u64 = 1_200;
/// Poll interval. It is long, because each poll takes CPU time from the awaited work.
const LOOK_EVERY: Duration = Duration::from_secs(10);
const SPARE_BYTES: u64 = 32 << 30;
/// Kernel command line. Mitigations are off, because they halve the emulated CPU's speed. Kernel messages are off,
/// because they would mix with command output. systemd's 90 s timeout for the console is too short on a busy machine.
const KERNEL_WORDS: &str = "root=/dev/vda rw console=ttyS0 quiet loglevel=1 mitigations=off net.ifnames=0 \
                            systemd.default_timeout_start_sec=900 systemd.default_device_timeout_sec=900";

/// A server at which root is logged in.
pub struct Server {
    pub name: String,
    pub address: String,
    pub console: Console,
    /// Whether a step failed, and the test was continued manually.
    pub has_failed: bool,
}

/// Boots `n1` and `n2`. Their disk writes are discarded when they exit.
pub fn boot_two(machine: &Machine, processors: [&str; 2], brought: &Path, dir: &Path) -> Result<[Server; 2]> {
    let (spare, cable) = (dir.join("spare"), dir.join("cable"));
    File::create(&spare)
        .and_then(|file| file.set_len(SPARE_BYTES))
        .context("the spare disk cannot be made")?;

    let boot = |number: u8, listens: &str| -> Result<Server> {
        let (name, address) = (format!("n{number}"), format!("192.0.2.{number}"));
        let mut qemu = Command::new("qemu-system-x86_64");
        qemu.args(["-accel", "tcg", "-cpu", processors[usize::from(number) - 1], "-m", "3072"]);
        qemu.args(["-display", "none", "-serial", "stdio"]);
        qemu.arg("-kernel").arg(&machine.kernel).arg("-initrd").arg(&machine.initrd);

        let network = format!("ip={address}::192.0.2.254:255.255.255.0::eth0:off");
        qemu.arg("-append").arg(format!("{KERNEL_WORDS} {network} systemd.hostname={name}"));

        let socket = format!("server={listens},addr.type=unix,addr.path={}", cable.display());
        qemu.arg("-netdev").arg(format!("stream,id=cable,{socket}"));
        qemu.arg("-device").arg(format!("virtio-net-pci,netdev=cable,mac=52:54:00:00:00:{number:02x}"));

        for disk in [&machine.disk, brought, &spare] {
            qemu.arg("-drive").arg(format!("file={},if=virtio,format=raw,snapshot=on", disk.display()));
        }

        Ok(Server { name, address, console: Console::open(&mut qemu)?, has_failed: false })
    };

    let first = boot(1, "on")?;
    wait_until(LOOK_EVERY, || cable.exists().then_some(())).context("QEMU does not start")?;

    let mut servers = [first, boot(2, "off")?];
    for server in &mut servers {
        server.console.be_patient(PATIENCE);
        server.console.log_in_after_boot()?;
        server.type_in("mount /dev/vdb /mnt")?;
    }
    Ok(servers)
}

impl Operator for Server {
    fn scpctl(&mut self, words: &[&str]) -> Result<String> {
        self.type_in(&format!("scpctl {}", words.join(" ")))
    }
}

impl Server {
    /// Returns a command's exit code and output. It runs without a terminal, so it neither prompts nor animates.
    fn run(&mut self, command: &str) -> Result<(u8, String)> {
        let line = format!("{{ {command}; }} < /dev/null &> /run/said; echo $?; cat /run/said");
        let said = self.console.run(&line)?;
        let (code, said) = said.split_once('\n').unwrap_or((&said, ""));
        Ok((code.parse().with_context(|| format!("`{command}` has no exit code: {code}"))?, said.to_owned()))
    }

    fn fail(&mut self, command: &str, said: &str) -> Result<String> {
        let (_, state) = self.run("scpctl status --timeout 20; journalctl --unit scpd --lines 40")?;
        let failure = format!("on {}, `{command}` did not do what it should:\n{said}\n\n{state}", self.name);
        if std::env::var_os("SCP_DEBIAN_HOLD").is_none() {
            bail!(failure);
        }

        progress!("{failure}\nType commands for {}. An empty line goes on with the day.", self.name);
        self.has_failed = true;

        for line in std::io::stdin().lines().map_while(Result::ok).take_while(|line| !line.is_empty()) {
            let (code, said) = self.run(&line)?;
            progress!("{said}\nexit code {code}");
        }

        Ok(said.to_owned())
    }

    /// Runs a command, and checks that it succeeds.
    pub fn type_in(&mut self, command: &str) -> Result<String> {
        self.shows(command, "")
    }

    /// Runs a command, and checks that it succeeds and prints `text`.
    pub fn shows(&mut self, command: &str, text: &str) -> Result<String> {
        self.ends_with(command, 0, text)
    }

    /// Checks that `scpctl` refuses a command for this reason.
    pub fn refuses(&mut self, command: &str, reason: &str) -> Result<String> {
        self.ends_with(command, 5, reason)
    }

    fn ends_with(&mut self, command: &str, code: u8, text: &str) -> Result<String> {
        progress!("{}# {command}", self.name);
        let (ended, said) = self.run(command)?;
        if ended == code && said.contains(text) {
            return Ok(said);
        }
        self.fail(command, &format!("{said}\nexit code {ended}; expected were {code} and {text:?}"))
    }

    /// Repeats a command until it succeeds.
    pub fn until(&mut self, command: &str) -> Result<String> {
        self.until_within(command, Duration::from_secs(WITHIN_S), LOOK_EVERY)
    }

    /// Repeats a command at this interval until it succeeds, or until the timeout.
    pub fn until_within(&mut self, command: &str, timeout: Duration, interval: Duration) -> Result<String> {
        progress!("{}# until {command}", self.name);
        let outcome = retry(timeout, interval, || match self.run(command) {
            Ok((0, said)) => Ok(Ok(said)),
            Ok((_, said)) => Err(said),
            // A broken console is not retried.
            Err(error) => Ok(Err(error)),
        });
        outcome.unwrap_or_else(|said| self.fail(command, &said))
    }

    /// Checks that AppArmor denied nothing in any boot. The first command is a control: it checks that the
    /// journal contains AppArmor's messages at all.
    pub fn apparmor_denied_nothing(&mut self) -> Result<()> {
        self.shows("journalctl --grep apparmor= --lines 1", "apparmor=")?;
        let denied = self.type_in("journalctl --quiet --grep 'apparmor=.DENIED' || true")?;
        let denied: Vec<&str> = denied.lines().filter(|line| line.contains("DENIED")).collect();
        ensure!(denied.is_empty(), "AppArmor denied something on {}:\n{}", self.name, denied.join("\n"));
        Ok(())
    }
}
