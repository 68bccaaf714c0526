//! Runs dnsmasq: one for each router, in its namespace, and one for the node.
//!
//! dnsmasq outlives this process. The next process finds it by its pid file and by its configuration's path, which contains a
//! digest of the configuration that it was started with.
//!
//! Each run of [`Dnsmasq::ensure`] sends a DNS query. One process serves DNS and DHCP, so the answer checks both.
//!
//! ```text
//! RUN/dns/17/conf-DIGEST, leases, offered, names, pid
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

use rustix::process::{Pid, Signal, kill_process};
use scp_host::{file::ignore_missing, supervisor, watchdog};
use tokio::time::Instant;

use crate::{NetworkError, dns::Files, names, tools};

/// Time allowed for dnsmasq to exit before it is killed. It normally takes milliseconds.
const ENDS_WITHIN: Duration = Duration::from_secs(2);
/// Timeout of the health check. dnsmasq responds in microseconds, but the server may be loaded.
const ANSWERS_WITHIN: Duration = Duration::from_secs(3);
/// Number of health checks that a dnsmasq waiting for the CPU or a disk may fail. After that it counts as
/// being in an endless loop.
const BUSY_CHECKS_MAX: u32 = 15;
/// dnsmasq binds a new address a moment after the address appears, so the query is repeated.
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
    told: Option<Files>,
    /// Number of consecutive failed health checks.
    failed_checks: u32,
}

impl Dnsmasq {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir, told: None, failed_checks: 0 }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The process, if it lives, and the configuration that it was started with.
    pub(crate) fn process(&self) -> Option<(Pid, PathBuf)> {
        let pid =
            fs::read_to_string(self.dir.join("pid")).ok()?.trim().parse().ok().and_then(Pid::from_raw)?;
        let line = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).ok()?;
        let word = line.split(|byte| *byte == 0).find_map(|word| word.strip_prefix(b"--conf-file="))?;
        let path = PathBuf::from(std::str::from_utf8(word).ok()?);
        // The PID may have been reused by another program.
        (path.parent() == Some(&self.dir)).then_some((pid, path))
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
        let mut process = self.process();
        let is_right = process.as_ref().is_some_and(|(_, path)| *path == configuration);
        // A process that was never started, or that we stopped, has not failed.
        let mut failure = (process.is_none() && self.told.is_some()).then_some(Failure::Ended);
        if is_right && self.is_hung(listener)? {
            self.end(&[Signal::KILL])?;
            (process, failure) = (None, Some(Failure::Hung));
        } else if is_right && self.told.as_ref() == Some(files) {
            return Ok(None);
        }
        let offered = self.offered();
        let kept = process.filter(|_| is_right && !has_moved(&offered, &files.leases));
        self.told = None;
        if kept.is_none() {
            self.stop()?;
        }
        let offered = if kept.is_some() { offered.as_str() } else { "" };
        self.write(&configuration, files, offered).map_err(|error| NetworkError::file(&self.dir, &error))?;
        match kept {
            // A process that has just exited is started next time.
            Some((pid, _)) => kill_process(pid, Signal::HUP).unwrap_or_default(),
            None => self.start(&configuration)?,
        }
        self.told = Some(files.clone());
        Ok(failure)
    }

    fn is_hung(&mut self, listener: Option<SocketAddr>) -> Result<bool, NetworkError> {
        let failed_checks = std::mem::take(&mut self.failed_checks) + 1;
        if listener.map_or(Ok(true), |listener| answers(listener.ip(), listener, ANSWERS_WITHIN))? {
            return Ok(false);
        }
        let is_busy = self.process().is_some_and(|(pid, _)| watchdog::is_waiting(pid));
        if is_busy && failed_checks < BUSY_CHECKS_MAX {
            self.failed_checks = failed_checks;
            return Ok(false);
        }
        Ok(true)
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
        self.dir.parent().into_iter().chain([&*self.dir]).try_for_each(make_own_dir)?;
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
        tools::run("dnsmasq", &[&words[0], &words[1]], "").map(drop)
    }

    /// Stops dnsmasq with the first of these signals that has an effect. Its files are kept.
    fn end(&mut self, signals: &[Signal]) -> Result<(), NetworkError> {
        self.told = None;
        let Some((pid, _)) = self.process() else { return Ok(()) };
        supervisor::end_blocking(pid, signals, ENDS_WITHIN)
            .map_err(|error| NetworkError::Tool { program: "dnsmasq".into(), why: error.to_string() })
    }

    /// Stops dnsmasq and keeps its files.
    pub(crate) fn stop(&mut self) -> Result<(), NetworkError> {
        self.end(&[Signal::TERM, Signal::KILL])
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
    let accounts = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let user =
        accounts.lines().find_map(|line| line.strip_prefix("dnsmasq:")?.split(':').nth(1)?.parse().ok());
    let set = |user: u32| {
        // Linux's format: the version, then tag, permissions and id of the owner, the user, the group, the mask, and others.
        let entries: [(u16, u16, u32); 5] =
            [(1, 7, !0), (2, 5, user), (4, 0, !0), (0x10, 5, !0), (0x20, 0, !0)];
        let encoded = entries
            .map(|(tag, mode, id)| [&tag.to_le_bytes()[..], &mode.to_le_bytes(), &id.to_le_bytes()].concat());
        let acl = [2u32.to_le_bytes().to_vec(), encoded.concat()].concat();
        rustix::fs::setxattr(dir, "system.posix_acl_access", &acl, rustix::fs::XattrFlags::empty()).is_ok()
    };
    if user.is_some_and(set) { Ok(()) } else { fs::set_permissions(dir, Permissions::from_mode(0o755)) }
}

/// Whether an address now belongs to a different interface. dnsmasq keeps it leased to the old one for up to
/// an hour, unless it is restarted.
fn has_moved(old: &str, new: &str) -> bool {
    let owner = |line: &str| {
        let mut words = line.split(',').map(str::to_string);
        let mac = words.next()?;
        Some((words.next()?, mac))
    };
    let old: BTreeMap<_, _> = old.lines().filter_map(owner).collect();
    new.lines().filter_map(owner).any(|(address, mac)| old.get(&address).is_some_and(|old| *old != mac))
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
