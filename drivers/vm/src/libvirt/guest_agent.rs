//! The process that freezes and thaws a guest, and how `scpd` starts it: see [`crate::freeze`].

use std::{
    fs,
    io::{self, Read, Write},
    os::unix::fs::MetadataExt,
    path::Path,
    process::Stdio,
    sync::mpsc,
    thread,
    time::Duration,
};

use rustix::fs::{FlockOperation, flock};
use scp_model::VmId;
use serde_json::{Value, json};
use tokio::process::{Child, Command};
use virt::{connect::Connect, domain::Domain, error::ErrorNumber};

use crate::{
    HypervisorConfig,
    freeze::{AGENT_TIMEOUT, FREEZE_MAX, FROZEN, FROZEN_MAX, FrozenGuest, THAWED},
};

const FREEZE: &str = "guest-freeze";
const THAW: &str = "guest-thaw";
/// The extension of a freeze marker file, whose name is the VM's id.
const MARKER: &str = "frozen";
/// Delay between attempts to thaw a guest whose agent or libvirtd does not respond.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

fn start(config: &HypervisorConfig, mode: &str, vm: VmId) -> io::Result<Child> {
    // This path still works after an upgrade has replaced the program's file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("scpd").args([mode, &config.uri, &vm.to_string()]).arg(&config.run_dir);
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()
}

pub(super) async fn freeze(config: &HypervisorConfig, vm: VmId) -> Option<FrozenGuest> {
    match start(config, FREEZE, vm) {
        Ok(child) => FrozenGuest::of(child).await,
        Err(error) => {
            tracing::warn!(%vm, %error, "cannot freeze a guest");
            None
        }
    }
}

/// Whether a guest that [`freeze`] has frozen may still be so.
pub(super) fn is_frozen(config: &HypervisorConfig, vm: VmId) -> bool {
    config.run_dir.join(vm.to_string()).with_extension(MARKER).exists()
}

/// Thaws the guests whose freezing process was killed.
pub(super) fn thaw_abandoned(config: &HypervisorConfig) {
    let paths = fs::read_dir(&config.run_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    for marker in paths.filter(|path| path.extension().is_some_and(|extension| extension == MARKER)) {
        let vm = marker.file_stem().and_then(|stem| stem.to_str()?.parse::<VmId>().ok());
        let is_abandoned = fs::File::open(&marker).and_then(|file| lock(file, &marker)).is_ok();
        if is_abandoned && let Some(vm) = vm {
            let started = start(config, THAW, vm).map(drop);
            tracing::warn!(%vm, ?started, "the process that froze a guest has ended; another one thaws it");
        }
    }
}

/// Locks a VM's freeze marker file. Fails if another process holds the lock, or has just removed the file.
fn lock(file: fs::File, marker: &Path) -> io::Result<fs::File> {
    flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    let is_same = fs::metadata(marker)?.ino() == file.metadata()?.ino();
    if is_same { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
}

pub fn run(arguments: &[String]) -> Option<io::Result<()>> {
    let [mode, uri, vm, dir] = arguments else { return None };
    let marker = Path::new(dir).join(vm).with_extension(MARKER);
    let agent = Agent { uri, vm: vm.parse().ok()? };
    match mode.as_str() {
        FREEZE => Some(agent.freeze(&marker)),
        THAW => Some(agent.take_over_thaw(&marker)),
        _ => None,
    }
}

struct Agent<'a> {
    uri: &'a str,
    vm: VmId,
}

impl Agent<'_> {
    /// Uses its own connection, because libvirtd may have restarted since the last call.
    fn with_domain<T>(
        &self,
        call: impl FnOnce(&Domain) -> Result<T, virt::error::Error>,
    ) -> Result<T, virt::error::Error> {
        let mut connect = Connect::open(Some(self.uri))?;
        let result = Domain::lookup_by_uuid(&connect, self.vm.0).and_then(|domain| call(&domain));
        let _ = connect.close();
        result
    }

    /// Returns `None` if the agent is absent, refused the command, or did not respond in time.
    fn request(&self, command: &str, within: Duration) -> Option<Value> {
        let request = json!({ "execute": command });
        let seconds = i32::try_from(within.as_secs()).ok()?;
        let answer = self.with_domain(|domain| domain.qemu_agent_command(&request.to_string(), seconds, 0));
        serde_json::from_str::<Value>(&answer.ok()?).ok()?.get("return").cloned()
    }

    fn is_thawed(&self) -> bool {
        self.request("guest-fsfreeze-status", AGENT_TIMEOUT).is_some_and(|status| status == "thawed")
    }

    /// Identifies the guest's QEMU process. `Ok(None)`: the guest is off.
    fn instance(&self) -> Result<Option<u32>, virt::error::Error> {
        match self.with_domain(|domain| Ok(domain.get_id())) {
            Err(error) if error.code() == ErrorNumber::NoDomain => Ok(None),
            found => found,
        }
    }

    fn freeze(&self, marker: &Path) -> io::Result<()> {
        virt::error::clear_error_callback();

        // A guest without an agent is left alone, and so is one that somebody else has frozen.
        let Some(instance) = self.instance().ok().flatten() else { return Ok(()) };
        if !self.is_thawed() {
            return Ok(());
        }

        let _lock = lock(scp_host::file::create_private(marker)?, marker)?;
        let count = self.request("guest-fsfreeze-freeze", FREEZE_MAX).and_then(|count| count.as_u64());
        let was_released = count.is_some_and(|count| count > 0) && print(FROZEN) && wait_for_release();

        // Thaw after a failed freeze too: the freeze may still finish in the guest.
        let thawed = self.thaw(Some(instance));
        let removed = fs::remove_file(marker);
        if was_released && thawed == count {
            print(THAWED);
        }
        removed
    }

    /// Thaws a guest in place of the process that froze it.
    fn take_over_thaw(&self, marker: &Path) -> io::Result<()> {
        let _lock = lock(fs::File::open(marker)?, marker)?;
        self.thaw(None);
        fs::remove_file(marker)
    }

    /// Retries until the guest is thawed or off. Returns the number of thawed file systems, if the first
    /// attempt succeeded.
    fn thaw(&self, instance: Option<u32>) -> Option<u64> {
        let thaw = || self.request("guest-fsfreeze-thaw", AGENT_TIMEOUT).and_then(|count| count.as_u64());
        let first = thaw();

        let instance = instance.or_else(|| self.instance().ok().flatten());
        let has_ended =
            || self.instance().is_ok_and(|now| now.is_none() || instance.is_some() && now != instance);
        while first.is_none() && !self.is_thawed() && !has_ended() && thaw().is_none() {
            #[allow(clippy::disallowed_methods, reason = "this process has no async runtime")]
            thread::sleep(RETRY_PAUSE);
        }

        first
    }
}

/// Prints a line, and returns whether `scpd` is still reading. If it is not, `println!` would panic before
/// the thaw.
fn print(line: &str) -> bool {
    writeln!(io::stdout(), "{line}").is_ok()
}

/// Waits until `scpd` requests the thaw by closing stdin. Returns false on timeout.
fn wait_for_release() -> bool {
    let (release, released) = mpsc::channel();
    thread::spawn(move || release.send(io::stdin().read(&mut [0])));
    released.recv_timeout(FROZEN_MAX).is_ok()
}
