//! Processes that outlive `scpd`, which finds them again by their pid files.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read, Seek, SeekFrom, Write},
    os::{
        fd::OwnedFd,
        unix::{
            ffi::OsStrExt,
            fs::{MetadataExt, OpenOptionsExt},
            process::CommandExt,
        },
    },
    path::Path,
    process::{Command, Stdio},
    sync::Mutex,
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open},
};

use crate::lock;

/// Timeout for a killed process to exit, which takes moments unless its disk hangs.
const GONE_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// Maximum size of a log file. Logs are in `/run`, whose memory is also needed for sockets and leases, and a
/// server has two logs for each volume.
const LOG_BYTES_MAX: u64 = 256 << 10;

/// When a process started, in clock ticks since boot. This distinguishes it from a later process with the
/// same pid.
fn start_time(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name in parentheses may contain spaces, so fields are counted from after it.
    let (_, after_name) = stat.rsplit_once(") ")?;
    let fields: Vec<&str> = after_name.split(' ').collect();
    let state = fields.first()?;
    // These are `num_threads` and `starttime` in proc(5).
    let threads = fields.get(17)?;
    let started = fields.get(19)?;
    // Check the thread count too, because the main thread can be a zombie while other threads still hold the
    // process's files and locks.
    let has_ended = matches!(*state, "Z" | "X") && matches!(*threads, "0" | "1");
    if has_ended { None } else { started.parse().ok() }
}

/// Starts a detached program, and records its identity in `file`. Only the program and arguments of `command`
/// are used.
///
/// The program runs only once it is recorded. Otherwise a crash in between would leave a process that nobody
/// finds, and that holds the files and ports which the next one needs. [`bound_logs`] finds `log` if it is
/// `NAME.log` beside `NAME.pid`.
pub fn start(command: &Command, file: &Path, log: &Path) -> io::Result<()> {
    start_holding(command, file, log, None)
}

/// The descriptor number under which a process inherits the file passed to [`start_holding`].
pub(crate) const HELD_FD: i32 = 3;

/// Like [`start`], and the process inherits the descriptor `held`.
pub fn start_holding(command: &Command, file: &Path, log: &Path, held: Option<OwnedFd>) -> io::Result<()> {
    let log = fs::File::options().create(true).append(true).mode(0o600).open(log)?;
    // Pass `held` as the shell's standard output. A redirection in the shell then moves it to `HELD_FD`.
    let (output, moved) = match held {
        Some(held) => (held, format!("{HELD_FD}>&1 1>&2")),
        None => (log.try_clone()?.into(), String::new()),
    };

    let mut shell = Command::new("sh");
    shell.args(["-c", &format!(r#"read -r noted && exec "$@" </dev/null {moved}"#), "sh"]);
    shell.arg(command.get_program()).args(command.get_args());

    let mut child = shell.stdin(Stdio::piped()).stdout(output).stderr(log).process_group(0).spawn()?;
    let mut input = child.stdin.take().expect("its input is a pipe");
    let noted = note(child.id(), file);

    // The process is our child while we live, so it has to be reaped.
    std::thread::spawn(move || drop(child.wait()));
    noted?;
    input.write_all(b"\n")
}

/// Rotates the large logs in a driver's run directory and its subdirectories, including those of processes
/// started by an earlier `scpd`. The end of each log moves to `NAME.log.1`. Processes append to their logs,
/// so they continue at the new end.
pub fn bound_logs(run: &Path) -> io::Result<()> {
    bound_logs_within(run, 1)
}

fn bound_logs_within(dir: &Path, depth: u32) -> io::Result<()> {
    let mut result = Ok(());
    // Ignore read errors, because a directory can be removed with its volume or database at any time.
    // Symbolic links are not followed.
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let Ok(kind) = entry.file_type() else { continue };
        let is_log = path.extension().is_some_and(|extension| extension == "log")
            && path.with_extension("pid").exists();
        if kind.is_dir() && depth > 0 {
            result = result.and(bound_logs_within(&path, depth - 1));
        } else if kind.is_file() && is_log && entry.metadata().is_ok_and(|log| log.len() > LOG_BYTES_MAX) {
            result = result.and(rotate(&path));
        }
    }
    result
}

fn rotate(path: &Path) -> io::Result<()> {
    let mut log = fs::File::options().read(true).write(true).open(path)?;
    log.seek(SeekFrom::Start(log.metadata()?.len().saturating_sub(LOG_BYTES_MAX)))?;
    let mut end = Vec::new();
    (&log).take(LOG_BYTES_MAX).read_to_end(&mut end)?;
    // Truncate first, because the file system may be full.
    log.set_len(0)?;
    crate::file::replace(&path.with_extension("log.1"), &end)
}

/// Whether a process runs another file than the one that is installed at `program` now, as after an upgrade.
pub fn is_outdated(pid: Pid, program: &Path) -> bool {
    let file_id = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let running = file_id(format!("/proc/{}/exe", pid.as_raw_nonzero()).as_ref());
    let installed = file_id(program);
    running.is_some() && installed.is_some() && running != installed
}

/// Whether the process in a pid file is alive, and runs what `command` would start now.
pub fn runs(file: &Path, command: &Command) -> bool {
    let Some(pid) = find(file) else { return false };
    let line = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).unwrap_or_default();
    let arguments = line.strip_suffix(&[0]).unwrap_or_default().split(|byte| *byte == 0).skip(1);
    arguments.eq(command.get_args().map(OsStrExt::as_bytes))
        && !is_outdated(pid, command.get_program().as_ref())
}

/// Records the identity of a process in `file`.
pub fn note(pid: u32, file: &Path) -> io::Result<()> {
    let start_time = start_time(pid).unwrap_or_default();
    crate::file::write_private(file, format!("{pid} {start_time}"))
}

/// Returns the process in a pid file, if it is alive.
pub fn find(file: &Path) -> Option<Pid> {
    let mut text = [0; 64];
    let length = fs::File::open(file).ok()?.read(&mut text).ok()?;
    let (number, since) = str::from_utf8(&text[..length]).ok()?.trim().split_once(' ')?;
    let number: u32 = number.parse().ok()?;
    let since: u64 = since.parse().ok()?;
    let pid = Pid::from_raw(i32::try_from(number).ok()?)?;

    if lock(&PIDFDS).get(&(number, since)).is_some_and(is_running) {
        return Some(pid);
    }

    // Open the pidfd before checking the start time, so that it cannot belong to a later process with the
    // same pid.
    let handle = pidfd_open(pid, PidfdFlags::empty());
    let is_alive = start_time(number) == Some(since);
    let mut pidfds = lock(&PIDFDS);
    pidfds.retain(|_, handle| is_running(handle));
    if !is_alive {
        return None;
    }

    if let Ok(handle) = handle {
        pidfds.insert((number, since), handle);
    }
    Some(pid)
}

/// The pidfd of each process that was found, by number and start time. Polling it is much cheaper than reading `/proc`.
static PIDFDS: Mutex<BTreeMap<(u32, u64), OwnedFd>> = Mutex::new(BTreeMap::new());

fn is_running(handle: &OwnedFd) -> bool {
    poll(&mut [PollFd::new(handle, PollFlags::IN)], Some(&Timespec::default())) == Ok(0)
}

/// Kills the process, and waits until it has exited.
pub async fn kill(file: &Path) -> io::Result<()> {
    signal_kill(file);
    wait_for_end(file).await
}

/// Sends SIGKILL, and does not wait.
pub fn signal_kill(file: &Path) {
    if let Some(pid) = find(file) {
        // A process that has already exited is fine.
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// Returns when the process has ended. The caller sets the time limit.
pub async fn ended(file: &Path, interval: Duration) {
    while find(file).is_some() {
        tokio::time::sleep(interval).await;
    }
}

/// Waits for a process that is ending.
pub async fn wait_for_end(file: &Path) -> io::Result<()> {
    crate::patience::timeout(GONE_WITHIN, ended(file, LOOK_EVERY))
        .await
        .map_err(|_| io::Error::other(format!("the process of {} does not end", file.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_large_log_is_rotated_while_its_process_writes_to_it() {
        let run = tempfile::tempdir().unwrap();
        let dir = run.path().join("volume");
        fs::create_dir_all(&dir).unwrap();

        let [file, log, old, go] = ["a.pid", "a.log", "a.log.1", "go"].map(|name| dir.join(name));
        let script =
            r#"head -c 3000000 /dev/zero; echo old; until [ -e "$0" ]; do sleep 0.01; done; echo new"#;
        start(Command::new("sh").args(["-c", script]).arg(&go), &file, &log).unwrap();

        while fs::metadata(&log).unwrap().len() < 3_000_004 {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        bound_logs(run.path()).unwrap();
        fs::write(go, "").unwrap();
        wait_for_end(&file).await.unwrap();

        let old = fs::read(old).unwrap();
        assert!(old.len() as u64 == LOG_BYTES_MAX && old.ends_with(b"old\n"));
        assert_eq!(fs::read_to_string(log).unwrap(), "new\n");
    }

    #[tokio::test]
    async fn a_process_is_outdated_by_other_arguments_and_by_a_new_program() {
        let dir = tempfile::tempdir().unwrap();
        let [program, file, log] = ["sleep", "pid", "log"].map(|name| dir.path().join(name));
        let install =
            || assert!(Command::new("install").arg("/bin/sleep").arg(&program).status().unwrap().success());
        install();
        let mut command = Command::new(&program);
        start(command.arg("60"), &file, &log).unwrap();

        while !runs(&file, &command) {
            assert!(find(&file).is_some(), "it ended");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        assert!(!runs(&file, Command::new(&program).arg("61")));

        install();
        assert!(!runs(&file, &command));
        kill(&file).await.unwrap();
    }
}
