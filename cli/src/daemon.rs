//! Ensures that `scpd` is running on this server before `init` and `join` call it.
//!
//! ```text
//! socket responds ──────────────────────────────────────────────▶ done
//! scpd is already starting ────────────────────────── wait for the socket ─▶ done
//! systemd runs this machine ── systemctl start scpd ─┐
//! otherwise ── scpd beside scpctl (or in PATH),      ├─ wait for the socket ─▶ done
//!              detached, output to DATA_DIR/scpd.log ┘          │
//!                                    scpd exited, or 90 s passed ─▶ an error with its last log lines
//! ```

use std::{
    fs::OpenOptions,
    net::{IpAddr, SocketAddr},
    os::unix::{fs::MetadataExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use scp_client::local::LocalStatus;
use scp_host::program::{Limit, blocking};

use crate::{
    error::{CliError, Exit, Result},
    flags,
    local::Local,
    output::Out,
};

/// Where `scpd` keeps its data, unless configured otherwise.
pub const DATA_DIR: &str = "/var/lib/scp";
/// Timeout for `scpd` to start listening, equal to systemd's for a service. A node with a long log to replay
/// needs a while, and so does a slow server that probes its virtualisation.
const START_TIMEOUT: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(50);
const SEE_WHY: &str = "see why: journalctl -u scpd -n 50";
/// Number of lines shown from the log of a daemon that has exited.
const LAST_WORDS_LINES: usize = 5;

/// Where and how to start the daemon.
#[derive(Debug, Clone)]
pub struct Daemon {
    pub socket: PathBuf,
    /// Given to `scpd --listen` when set.
    pub listen: Option<IpAddr>,
    /// Given to `scpd --data-dir` when set.
    pub data_dir: Option<PathBuf>,
    /// Given to `scpd --config` when set.
    pub config: Option<PathBuf>,
    /// Fail instead of starting `scpd`.
    pub no_start: bool,
}

/// An option of `scpd`, with the value that the user asked for and the value that it runs with.
struct Setting {
    option: &'static str,
    asked: Option<String>,
    actual: Option<String>,
}

impl Daemon {
    /// Returns a client of the running `scpd`, and starts it if necessary.
    pub async fn ensure(&self, out: Out) -> Result<Local> {
        let local = Local::new(&self.socket)?;
        let absent = match local.status().await {
            Ok(_) => return Ok(local),
            Err(error) if error.exit == Exit::Unavailable => error,
            Err(error) => return Err(error),
        };

        if self.is_starting() {
            out.talk("scpd is starting: waiting for it");
            self.wait(&local, None).await?;
            return Ok(local);
        }

        if self.no_start {
            return Err(absent);
        }

        if is_run_by_systemd() {
            out.talk("scpd is not running: systemctl start scpd");
            start_unit()?;
            self.wait(&local, None).await?;
        } else {
            let program = find_program()?;
            let log = self.data_dir.as_deref().unwrap_or(Path::new(DATA_DIR)).join("scpd.log");
            out.talk(format!(
                "scpd is not running: starting {}, log in {}",
                program.display(),
                log.display()
            ));
            let child = self.spawn(&program, &log)?;
            self.wait(&local, Some((child, &log))).await?;
        }

        Ok(local)
    }

    /// Whether an `scpd` is running but not listening yet, detected by the lock that it takes on its data directory at startup.
    fn is_starting(&self) -> bool {
        let lock = self.data_dir.as_deref().unwrap_or(Path::new(DATA_DIR)).join("lock");
        let Ok(inode) = std::fs::metadata(lock).map(|lock| lock.ino()) else { return false };
        let held = std::fs::read_to_string("/proc/locks").unwrap_or_default();
        held.lines().any(|line| is_lock_of(line, inode))
    }

    /// Checks that an `scpd` that is already running, or that systemd has started, runs with these options.
    pub fn is_followed_by(&self, running: &LocalStatus) -> Result<()> {
        let listens = running.api_address.parse::<SocketAddr>().map(|address| address.ip()).ok();
        let text = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let settings = [
            Setting {
                option: "--listen",
                asked: self.listen.map(|address| address.to_string()),
                actual: listens.map(|address| address.to_string()),
            },
            Setting { option: "--data-dir", asked: text(&self.data_dir), actual: running.data_dir.clone() },
            Setting { option: "--config", asked: text(&self.config), actual: running.config.clone() },
        ];

        for Setting { option, asked, actual } in &settings {
            if let Some(asked) = asked
                && let Some(actual) = actual
                && asked != actual
            {
                let what = format!("scpd runs already, and not with {option} {asked}");
                let actual = if actual.is_empty() { "none" } else { actual };
                return Err(CliError::new(Exit::Refused, "already_running", what)
                    .because(format!("it runs with {actual}"))
                    .remedy(restart_advice(&settings)));
            }
        }

        Ok(())
    }

    fn spawn(&self, program: &Path, log: &Path) -> Result<Child> {
        if let Some(directory) = log.parent() {
            std::fs::create_dir_all(directory).map_err(|error| CliError::file(directory, &error))?;
        }

        let file = OpenOptions::new().create(true).append(true).open(log);
        let file = file.map_err(|error| CliError::file(log, &error))?;
        let twin = file.try_clone().map_err(|error| CliError::file(log, &error))?;
        let mut command = Command::new(program);
        if self.socket != Path::new(scp_client::local::SOCKET_PATH) {
            command.arg("--socket").arg(&self.socket);
        }

        if let Some(address) = &self.listen {
            command.arg("--listen").arg(address.to_string());
        }
        if let Some(directory) = &self.data_dir {
            command.arg("--data-dir").arg(directory);
        }
        if let Some(config) = &self.config {
            command.arg("--config").arg(config);
        }

        // Use a separate process group: a Ctrl-C at our terminal is not meant for the daemon.
        command.stdin(Stdio::null()).stdout(file).stderr(twin).current_dir("/").process_group(0);
        command.spawn().map_err(|error| CliError::file(program, &error))
    }

    async fn wait(&self, local: &Local, mut child: Option<(Child, &Path)>) -> Result<()> {
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        loop {
            match local.status().await {
                Ok(_) => return Ok(()),
                Err(error) if error.exit == Exit::Unavailable => {
                    if tokio::time::Instant::now() >= deadline {
                        let seconds = START_TIMEOUT.as_secs();
                        let error = error.because(format!("it was started {seconds} s ago"));
                        return Err(if is_run_by_systemd() { error.remedy(SEE_WHY) } else { error });
                    }
                }
                Err(error) => return Err(error),
            }

            if let Some((child, log)) = &mut child
                && let Ok(Some(status)) = child.try_wait()
            {
                return Err(exit_error(status, log));
            }

            tokio::time::sleep(POLL).await;
        }
    }
}

fn restart_advice(settings: &[Setting]) -> String {
    if !is_run_by_systemd() {
        return "stop it, then repeat this command, which starts it".into();
    }

    let wanted: Vec<(&str, &str)> =
        settings.iter().filter_map(|setting| Some((setting.option, setting.asked.as_deref()?))).collect();
    format!("restart it with those options, then repeat this command: {}", flags::restart_with(&wanted))
}

/// Whether a line of `/proc/locks` is about this inode: `1: FLOCK  ADVISORY  WRITE 4711 08:01:1234567 0 EOF`.
fn is_lock_of(line: &str, inode: u64) -> bool {
    let mut words = line.split_whitespace().skip(1);
    let is_flock = words.next() == Some("FLOCK");
    let file = words.nth(3).and_then(|file| file.rsplit(':').next()?.parse::<u64>().ok());
    is_flock && file == Some(inode)
}

/// Prints the address at which other servers reach this one, and how to choose another.
pub fn say_address(out: Out, running: &LocalStatus) {
    let address = running.api_address.parse::<SocketAddr>().map(|address| address.ip().to_string());
    let address = address.unwrap_or_else(|_| running.api_address.clone());
    out.talk(format!("Other servers reach this one at {address}."));

    let Some(other) = running.other_addresses.first() else { return };
    let how = if is_run_by_systemd() {
        flags::restart_with(&[("--listen", other)])
    } else {
        format!("stop scpd, and repeat this command with --listen {other}")
    };
    out.talk(format!("It also has {}. To take another one: {how}", running.other_addresses.join(", ")));
}

fn is_run_by_systemd() -> bool {
    Path::new("/run/systemd/system").exists()
}

fn start_unit() -> Result<()> {
    // Time limit for starting `scpd`'s systemd unit. The unit first waits for the network, which can take two minutes.
    const LIMIT: Limit = Limit::Deadline(Duration::from_secs(300));
    match blocking::output(Command::new("systemctl").args(["start", "scpd"]), LIMIT) {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(CliError::failed("systemctl could not start scpd")
            .because(String::from_utf8_lossy(&output.stderr).trim())
            .remedy(SEE_WHY)),
        Err(error) => Err(CliError::failed(format!("systemctl cannot be run: {error}")).remedy(SEE_WHY)),
    }
}

/// Finds `scpd` next to this program, or else in `PATH`.
fn find_program() -> Result<PathBuf> {
    let beside = std::env::current_exe().ok().and_then(|path| Some(path.parent()?.join("scpd")));
    let searched = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates =
        beside.into_iter().chain(std::env::split_paths(&searched).map(|dir| dir.join("scpd")));
    candidates.find(|path| path.is_file()).ok_or_else(|| {
        CliError::not_found("scpd is not running and is neither beside scpctl nor in PATH")
            .remedy("install it beside scpctl, or start it yourself and repeat this command")
    })
}

fn exit_error(status: std::process::ExitStatus, log: &Path) -> CliError {
    let mut error = CliError::failed(format!("scpd exited immediately ({status})"));
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<_> = text.lines().collect();
    for line in &lines[lines.len().saturating_sub(LAST_WORDS_LINES)..] {
        error = error.because(*line);
    }

    error.remedy(format!("see its log: {}", log.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scpd_that_has_just_begun_is_known_by_its_lock() {
        let line = "3: FLOCK  ADVISORY  WRITE 4711 08:01:1234567 0 EOF";
        assert!(is_lock_of(line, 1_234_567) && !is_lock_of(line, 234_567));
        assert!(!is_lock_of(&line.replace("FLOCK", "POSIX"), 1_234_567) && !is_lock_of("", 0));

        let dir = std::env::temp_dir().join(format!("scpctl-lock-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("writable");
        let lock = std::fs::File::create(dir.join("lock")).expect("writable");
        let daemon = Daemon {
            socket: dir.join("scpd.sock"),
            listen: None,
            data_dir: Some(dir.clone()),
            config: None,
            no_start: true,
        };
        assert!(!daemon.is_starting());
        lock.lock().expect("nobody else has it");
        assert!(daemon.is_starting());
        std::fs::remove_dir_all(dir).expect("it is ours");
    }
}
