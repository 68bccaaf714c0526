//! Runs dnsmasq: one for each router, in its namespace, and one for the node.
//!
//! dnsmasq forks and writes its bare pid to `pid`, from where [`Supervised`] adopts it. Release 0.3 uses only that file, so
//! each release takes over the other's process. The configuration's path contains a digest of its contents.
//!
//! Each run of [`Dnsmasq::ensure`] sends a DNS query. One process serves DNS and DHCP, so the answer checks both.
//!
//! ```text
//! RUN/dns/17/conf-DIGEST, leases, offered, names, pid, dnsmasq.pid
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::{self, Permissions},
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::process::{Pid, Signal};
use scp_host::{
    file::ignore_missing,
    supervisor::Supervised,
    watchdog::{IDLE_PROBES_MAX, Watchdog},
};
use tokio::time::Instant;

use crate::{NetworkError, dns::Files, names, tools};

/// Time allowed for dnsmasq to exit before it is killed. It normally takes milliseconds.
const ENDS_WITHIN: Duration = Duration::from_secs(2);
/// Timeout of one probe. dnsmasq responds in microseconds, but the server may be loaded.
const ANSWERS_WITHIN: Duration = Duration::from_millis(600);
/// Interval at which the probe's DNS query is repeated, because dnsmasq binds a new address only a moment
/// after the address appears.
const QUERY_EVERY: Duration = Duration::from_millis(100);
/// `version.bind CH TXT`, which dnsmasq answers without an upstream server.
const QUERY: &[u8] = b"sc\0\0\0\x01\0\0\0\0\0\0\x07version\x04bind\0\0\x10\0\x03";

/// Why a dnsmasq that should have been serving was replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    Ended,
    Hung,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ended => "had ended",
            Self::Hung => "did not answer",
        })
    }
}

/// One dnsmasq process, identified by the directory of its files.
#[derive(Debug)]
pub(crate) struct Dnsmasq {
    dir: PathBuf,
    /// The files that dnsmasq was last given; `None` if unknown.
    applied: Option<Files>,
    watchdog: Watchdog,
}

impl Dnsmasq {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir, applied: None, watchdog: Watchdog::default() }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The process, if it lives, and the configuration that it was started with.
    pub(crate) fn process(&self) -> Option<(Pid, PathBuf)> {
        let pid_text = fs::read_to_string(self.dir.join("pid")).ok()?;
        let pid = Pid::from_raw(pid_text.trim().parse().ok()?)?;

        let command_line = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).ok()?;
        let mut arguments = command_line.split(|byte| *byte == 0);
        let path = arguments.find_map(|argument| argument.strip_prefix(b"--conf-file="))?;
        let path = PathBuf::from(std::str::from_utf8(path).ok()?);
        // The PID may have been reused by another program.
        (path.parent() == Some(&self.dir)).then_some((pid, path))
    }

    /// Hands the running dnsmasq, if there is one, to the supervisor.
    fn supervise(&self) -> Result<Supervised, NetworkError> {
        let daemon = Supervised::at(self.dir.join("dnsmasq.pid"));
        if let Some((pid, _)) = self.process() {
            daemon.adopt(pid).map_err(|error| NetworkError::file(&self.dir, &error))?;
        }
        Ok(daemon)
    }

    /// Ensures that dnsmasq runs with these files and responds at `listener`, in the calling thread's network
    /// namespace. A router without subnets has no listener.
    pub(crate) fn ensure(
        &mut self,
        files: &Files,
        listener: Option<SocketAddr>,
    ) -> Result<Option<Failure>, NetworkError> {
        let digest = names::digest(files.configuration.as_bytes());
        let configuration = self.dir.join(format!("conf-{digest:032x}"));
        let daemon = self.supervise()?;

        let process = self.process();
        let is_current = process.as_ref().is_some_and(|(_, path)| *path == configuration);
        let failure = match listener {
            Some(listener) if is_current => self.probe(&daemon, listener)?,
            // A process that was never started, or that we stopped, has not failed.
            _ if process.is_none() && self.applied.is_some() => Some(Failure::Ended),
            _ => None,
        };

        let is_serving = is_current && failure.is_none();
        if is_serving && self.applied.as_ref() == Some(files) {
            return Ok(None);
        }

        let offered = self.offered();
        let can_reload = is_serving && !has_moved(&offered, &files.leases);
        self.applied = None;

        if !can_reload {
            self.stop()?;
        }

        let offered = if can_reload { offered.as_str() } else { "" };
        self.write(&configuration, files, offered).map_err(|error| NetworkError::file(&self.dir, &error))?;

        if can_reload {
            // Make dnsmasq reload its files. If it has just exited, the next call starts it.
            daemon.signal(Signal::HUP);
        } else {
            self.start(&configuration)?;
        }

        self.applied = Some(files.clone());
        Ok(failure)
    }

    /// Probes dnsmasq with a DNS query. A failed query is repeated until the watchdog can recognise a hang,
    /// because the driver's next reconciliation is seconds away.
    fn probe(&mut self, daemon: &Supervised, listener: SocketAddr) -> Result<Option<Failure>, NetworkError> {
        for _ in 0..=IDLE_PROBES_MAX {
            let has_answered = answers(listener.ip(), listener, ANSWERS_WITHIN)?;
            if daemon.kill_if_hung(&mut self.watchdog, has_answered) {
                return Ok(Some(Failure::Hung));
            }
            if has_answered {
                break;
            }
            if daemon.pid().is_none() {
                return Ok(Some(Failure::Ended));
            }
        }
        Ok(None)
    }

    /// Returns every line that the running dnsmasq has ever had in `leases`, because it keeps an address
    /// leased even after the port is gone.
    fn offered(&self) -> String {
        let texts =
            ["offered", "leases"].map(|name| fs::read_to_string(self.dir.join(name)).unwrap_or_default());
        let lines: BTreeSet<&str> = texts.iter().flat_map(|text| text.split_inclusive('\n')).collect();
        lines.into_iter().collect()
    }

    fn write(&self, configuration: &Path, files: &Files, offered: &str) -> io::Result<()> {
        if let Some(parent) = self.dir.parent() {
            make_own_dir(parent)?;
        }
        make_own_dir(&self.dir)?;

        for entry in fs::read_dir(&self.dir)?.flatten() {
            let is_old = entry.file_name().to_string_lossy().starts_with("conf-");
            if is_old && entry.path() != configuration {
                fs::remove_file(entry.path())?;
            }
        }

        let files = [
            (configuration, files.configuration.as_str()),
            (&self.dir.join("offered"), offered),
            (&self.dir.join("leases"), files.leases.as_str()),
            (&self.dir.join("names"), files.names.as_str()),
        ];

        for (path, text) in files {
            // Replace the file atomically, because dnsmasq may read it at any moment.
            scp_host::file::replace_public(path, text.as_bytes())?;
        }

        Ok(())
    }

    /// Starts dnsmasq, which goes to the background once it listens, or prints why it cannot.
    fn start(&self, configuration: &Path) -> Result<(), NetworkError> {
        let pid = self.dir.join("pid");
        let words =
            [format!("--conf-file={}", configuration.display()), format!("--pid-file={}", pid.display())];
        tools::run("dnsmasq", &[&words[0], &words[1]], "")?;
        self.supervise().map(drop)
    }

    /// Stops dnsmasq and keeps its files.
    pub(crate) fn stop(&mut self) -> Result<(), NetworkError> {
        self.applied = None;
        let stopped = self.supervise()?.stop_blocking(ENDS_WITHIN);
        stopped.map_err(|error| NetworkError::Tool { program: "dnsmasq".into(), why: error.to_string() })
    }

    pub(crate) fn remove(&mut self) -> Result<(), NetworkError> {
        self.stop()?;
        ignore_missing(fs::remove_dir_all(&self.dir)).map_err(|error| NetworkError::file(&self.dir, &error))
    }
}

/// Whether a DNS server at `listener` answers within `limit`.
pub(crate) fn answers(from: IpAddr, listener: SocketAddr, limit: Duration) -> Result<bool, NetworkError> {
    let failed = |error: io::Error| NetworkError::Tool {
        program: "dnsmasq".into(),
        why: format!("cannot be queried: {error}"),
    };
    let socket = UdpSocket::bind((from, 0)).map_err(failed)?;
    socket.set_read_timeout(Some(QUERY_EVERY)).map_err(failed)?;

    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        socket.send_to(QUERY, listener).map_err(failed)?;
        if socket.recv_from(&mut [0; 512]).is_ok_and(|(_, from)| from == listener) {
            return Ok(true);
        }
    }

    Ok(false)
}

/// Creates a directory that only root and dnsmasq's user can enter. That takes an ACL: the user's only group
/// is `nogroup`, and as the owner it could replace the configuration that root starts it with. Without ACL
/// support, everybody can enter.
fn make_own_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    if let Some(user) = dnsmasq_user_id()
        && set_acl(dir, user).is_ok()
    {
        return Ok(());
    }
    fs::set_permissions(dir, Permissions::from_mode(0o755))
}

fn dnsmasq_user_id() -> Option<u32> {
    let accounts = fs::read_to_string("/etc/passwd").ok()?;
    // A line starts with `name:password:id:`.
    accounts.lines().find_map(|line| line.strip_prefix("dnsmasq:")?.split(':').nth(1)?.parse().ok())
}

/// Gives the owner full access to a directory, and lets only `user` read it too.
fn set_acl(dir: &Path, user: u32) -> rustix::io::Result<()> {
    const VERSION: u32 = 2;
    const NO_ID: u32 = u32::MAX;

    // Linux encodes an ACL as a version, followed by entries of tag, permissions and id.
    let entries: [(u16, u16, u32); 5] = [
        (0x01, 0o7, NO_ID), // The owner.
        (0x02, 0o5, user),  // A named user.
        (0x04, 0o0, NO_ID), // The group.
        (0x10, 0o5, NO_ID), // The mask.
        (0x20, 0o0, NO_ID), // Others.
    ];
    let mut acl = VERSION.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        acl.extend(tag.to_le_bytes());
        acl.extend(permissions.to_le_bytes());
        acl.extend(id.to_le_bytes());
    }

    rustix::fs::setxattr(dir, "system.posix_acl_access", &acl, rustix::fs::XattrFlags::empty())
}

/// Whether an address now belongs to a different interface. dnsmasq keeps it leased to the old one for up to
/// an hour, unless it is restarted.
fn has_moved(old: &str, new: &str) -> bool {
    let old_macs: BTreeMap<_, _> = old.lines().filter_map(parse_lease).collect();
    let mut new_leases = new.lines().filter_map(parse_lease);
    new_leases.any(|(address, mac)| old_macs.get(address).is_some_and(|old_mac| *old_mac != mac))
}

/// Returns the address and the MAC of a line `MAC,ADDRESS,NAME`.
fn parse_lease(line: &str) -> Option<(&str, &str)> {
    let mut fields = line.split(',');
    let mac = fields.next()?;
    let address = fields.next()?;
    Some((address, mac))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_with_another_owner_has_moved() {
        let old = "02:00:00:00:00:05,10.0.0.5,a.x\n02:00:00:00:00:06,10.0.0.6,b.x\n";
        assert!(!has_moved(old, old) && !has_moved(old, "") && !has_moved("", old));
        assert!(!has_moved(old, "02:00:00:00:00:05,10.0.0.7,a.x\n"));
        assert!(has_moved(old, "02:00:00:00:00:07,10.0.0.5,a.x\n"));
    }
}
