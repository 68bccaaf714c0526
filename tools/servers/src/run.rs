//! A run's directory: records what was created, so that a later process can clean it up.
//!
//! ```text
//! RUNS/ID/owner       pid and start time of the program that built it
//! RUNS/ID/kept        if present, the run outlives its owner
//! RUNS/ID/n1/         a server's disks; n1/anchor: pid and start time of the process that holds its namespaces
//! /run/netns/scp-ID-* the run's namespaces
//! ```

use std::{
    fs,
    io::Write,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, Stdio},
};

use anyhow::{Context, Result};

use crate::{
    command,
    processes::{self, Inside},
};

/// The directory of all runs. It is outside home directories, which QEMU's user cannot access.
pub fn runs_dir() -> PathBuf {
    PathBuf::from("/var/tmp/scp-servers")
}

/// Maximum number of concurrent runs (sets of servers) per process. Tests create only a few.
const RUNS_MAX: u32 = 1000;

/// One set of servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    pub id: String,
    pub dir: PathBuf,
}

/// The script of [`Reaper`]. It ignores a closing terminal's signals, and reads either `keep` or, once the
/// owner has exited in any way, EOF. It finds processes as [`Inside`] does.
const REAPER: &str = r#"
trap '' HUP INT QUIT TERM
read -r word
[ "$word" = keep ] && exit 0
own=$(readlink /proc/self/ns/mnt)
for anchor in "$2"/*/anchor; do
    pid=none
    read -r pid began <"$anchor"
    mounts=$(readlink "/proc/$pid/ns/mnt") && stat=$(cat "/proc/$pid/stat") || continue
    set -- "$1" "$2" ${stat##*) }
    [ "${22}" = "$began" ] && [ "$mounts" != "$own" ] || continue
    for note in "/proc/$pid/root/run/scp/databases/sandboxes"/*/pid; do
        read -r first first_began <"$note"
        [ "$(sed 's/.*) //' "/proc/$first/stat" | cut -d' ' -f20)" = "${first_began:-none}" ] && kill -9 "$first"
    done
    for share in "/proc/$pid/root/run/netns"/scp-share-* "/proc/$pid/root/run/netns"/scp-iscsi-* \
        "/proc/$pid/root/run/netns"/scp-instance-*; do
        # Held open, so that its number stays its own.
        { inode=$(stat -L -c %i /dev/fd/3) && kill -9 $(find /proc/[0-9]*/ns/net -printf '%l %h\n' | grep -F "net:[$inode] " | cut -d/ -f3); } 3<"$share"
    done
    nsenter --target "$pid" --mount sh -c "$ABORT_SHARES"
    # The anchor last: the number of a namespace that is gone is another's at once.
    while pids=$(find /proc/[0-9]*/ns/mnt -printf '%l %h\n' | grep -F "$mounts " | cut -d/ -f3 | grep -vx "$pid"); do
        kill -9 $pids
        sleep 0.1
    done
    kill -9 "$pid"
done
while :; do
    left=
    for ns in $(ip netns list | cut -d' ' -f1 | grep "^scp-$1-"); do
        for pid in $(ip netns pids "$ns"); do left=1; kill -9 "$pid"; done
    done
    [ -z "$left" ] && break
    sleep 0.1
done
for ns in $(ip netns list | cut -d' ' -f1 | grep "^scp-$1-"); do ip netns delete "$ns"; done
rm -rf "$2"
"#;

/// The process that cleans up a run if its owner exits without doing so.
#[derive(Debug)]
pub(crate) struct Reaper {
    child: Child,
    pipe: ChildStdin,
}

impl Reaper {
    fn start(run: &Run) -> Result<Self> {
        let mut child = Command::new("sh")
            .args(["-c", REAPER, "reaper", &run.id])
            .arg(&run.dir)
            .env("ABORT_SHARES", processes::ABORT_SHARES)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .context("the shell that cleans up could not be started")?;
        let pipe = child.stdin.take().expect("stdin was asked to be a pipe");
        Ok(Self { child, pipe })
    }

    /// Stops the reaper process without letting it clean up, because the servers were already removed or should keep running.
    pub(crate) fn dismiss(mut self) -> Result<()> {
        self.pipe.write_all(b"keep\n").context("the shell that cleans up is gone")?;
        self.child.wait().context("the shell that cleans up does not end")?;
        Ok(())
    }
}

impl Run {
    /// Records a new run owned by this process.
    pub(crate) fn begin() -> Result<(Self, Reaper)> {
        let owner = std::process::id();
        let began = processes::began(owner).context("/proc/self cannot be read")?;

        // Record the owner before the directory gets its final name, so that a concurrent sweep never sees a
        // run without an owner.
        let nameless = runs_dir().join(format!(".new-{owner}-{:?}", std::thread::current().id()));
        fs::create_dir_all(&nameless).context("the runs' directory cannot be made")?;
        write(&nameless.join("owner"), &format!("{owner} {began}"))?;

        // The id is short because it is part of other names. It is unique because renaming onto an existing run fails.
        let taken =
            |number: &u32| fs::rename(&nameless, runs_dir().join(format!("{owner:x}{number}"))).is_err();
        let number =
            (0..RUNS_MAX).find(|number| !taken(number)).context("the run's directory cannot be made")?;
        let id = format!("{owner:x}{number}");
        let run = Self { dir: runs_dir().join(&id), id };
        let reaper = Reaper::start(&run)?;
        Ok((run, reaper))
    }

    pub(crate) fn namespace(&self, name: &str) -> String {
        format!("scp-{}-{name}", self.id)
    }

    /// Marks the run as kept, so that its servers outlive the process that created them.
    pub(crate) fn mark_kept(&self) -> Result<()> {
        write(&self.dir.join("kept"), "")
    }

    pub fn is_kept(&self) -> bool {
        self.dir.join("kept").exists()
    }

    /// Whether the process that created the run is still alive.
    fn is_owned(&self) -> bool {
        read_process(&self.dir.join("owner")).is_some()
    }

    /// Every run on this machine, oldest name first.
    pub fn all() -> Result<Vec<Self>> {
        let Ok(entries) = fs::read_dir(runs_dir()) else { return Ok(Vec::new()) };
        let mut runs: Vec<_> = entries
            .flatten()
            .filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'))
            .map(|entry| Self { id: entry.file_name().to_string_lossy().into_owned(), dir: entry.path() })
            .collect();
        runs.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(runs)
    }

    /// Cleans up every run whose creating process has exited, unless the run is marked as kept.
    pub(crate) fn sweep() -> Result<()> {
        for run in Self::all()? {
            if !run.is_owned() && !run.is_kept() {
                run.end()?;
            }
        }
        Ok(())
    }

    /// Kills all processes in the run's namespaces, and removes the namespaces and the disks.
    pub fn end(&self) -> Result<()> {
        let list = command::output(Command::new("ip").args(["netns", "list"]))?;
        let prefix = self.namespace("");
        let ours =
            list.lines().filter_map(|line| line.split(' ').next()).filter(|ns| ns.starts_with(&prefix));
        for name in ours {
            if let Some(inode) = processes::namespace_of(&Path::new("/run/netns").join(name)) {
                let server = self.dir.join(name.trim_start_matches(&prefix));
                Inside::new(inode, read_process(&server.join("anchor"))).kill()?;
            }
            let deleted = command::run(Command::new("ip").args(["netns", "delete", name]));
            // The reaper, or another sweep, may have removed the namespace already.
            if Path::new("/run/netns").join(name).exists() {
                deleted?;
            }
        }

        match fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).with_context(|| format!("{} cannot be removed", self.dir.display()))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

pub(crate) fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("{} cannot be written", path.display()))
}

/// The process that a file names by pid and start time, if it still runs.
pub(crate) fn read_process(path: &Path) -> Option<u32> {
    let text = fs::read_to_string(path).ok()?;
    let (pid, began) = text.split_once(' ')?;
    let (pid, began) = (pid.parse().ok()?, began.parse().ok()?);
    (processes::began(pid) == Some(began)).then_some(pid)
}
