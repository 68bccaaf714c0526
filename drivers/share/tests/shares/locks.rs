//! Locks of programs on two nodes.

use std::{
    fs::{self, File},
    io::Write,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::{
    fs::{FlockOperation, flock},
    process::{Signal, kill_process},
};
use scp_share::Server;
use tokio::time::Instant;

use crate::rig::{Rig, pid, shell, wait_until};

/// Script: two processes for each given directory increment a counter under `flock`, and two SQLite databases.
const COUNT: &str = r#"
import fcntl, os, sqlite3, sys, time
def add_row(path, mode):
    while True:
        db = sqlite3.connect(path, timeout=60)
        try:
            db.execute(f"PRAGMA journal_mode = {mode}")
            with db:
                db.execute("CREATE TABLE IF NOT EXISTS t (n)")
                db.execute("INSERT INTO t VALUES (1)")
            return
        except sqlite3.OperationalError as error:
            assert "lock" in str(error), error
            time.sleep(0.01)
        finally:
            db.close()
for dir in sys.argv[1:] * 2:
    if os.fork() == 0:
        with open(dir + "/counter", "r+b", buffering=0) as counter:
            for _ in range(15):
                fcntl.flock(counter, fcntl.LOCK_EX)
                os.pwrite(counter.fileno(), b"%d" % (int(os.pread(counter.fileno(), 9, 0)) + 1), 0)
                fcntl.flock(counter, fcntl.LOCK_UN)
                add_row(dir + "/delete", "DELETE")
                add_row(dir + "/wal", "WAL")
        sys.exit()
assert [os.wait()[1] for _ in sys.argv[1:] * 2] == [0] * 4
for name in ["delete", "wal"]:
    db = sqlite3.connect(f"{sys.argv[1]}/{name}")
    assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    assert db.execute("SELECT count(*) FROM t").fetchall() == [(60,)]
"#;

/// Script that tests ranges, `F_GETLK`, an interrupted wait, lock releases, upgrades, and a lock for another file.
const RULES: &str = r#"
import concurrent.futures, fcntl, os, signal, struct, sys, time
here, there = (open(dir + "/file", "w+") for dir in sys.argv[1:])
def is_free(first, length):
    asked = struct.pack("hhqqi", fcntl.F_WRLCK, 0, first, length, 0)
    return struct.unpack("hhqqi", fcntl.fcntl(there, fcntl.F_GETLK, asked))[0] == fcntl.F_UNLCK
fcntl.lockf(here, fcntl.LOCK_EX, 10, 0)
fcntl.lockf(here, fcntl.LOCK_UN, 2, 4)
assert [is_free(0, 4), is_free(4, 2), is_free(6, 1), is_free(10, 0)] == [False, True, False, True]
def interrupt(*_): raise TimeoutError
signal.signal(signal.SIGALRM, interrupt)
signal.setitimer(signal.ITIMER_REAL, 0.1)
try:
    fcntl.lockf(there, fcntl.LOCK_SH)
    sys.exit("the lock was granted")
except TimeoutError:
    pass
os.close(os.dup(here.fileno()))
assert is_free(0, 0)
for lock in [lambda it: fcntl.flock(it, fcntl.LOCK_SH),
             lambda it: fcntl.fcntl(it, fcntl.F_OFD_SETLK, struct.pack("hhqqi", fcntl.F_RDLCK, 0, 0, 0, 0))]:
    with open(here.name) as file:
        lock(file)
        os.close(os.dup(file.fileno()))
        assert not is_free(0, 0)
    fcntl.lockf(there, fcntl.LOCK_EX)
    fcntl.lockf(there, fcntl.LOCK_UN)
def upgrade(file):
    fcntl.flock(file, fcntl.LOCK_EX)
    fcntl.flock(file, fcntl.LOCK_UN)
for file in here, there:
    fcntl.flock(file, fcntl.LOCK_SH)
with concurrent.futures.ThreadPoolExecutor() as pool:
    list(pool.map(upgrade, [here, there]))
with open(sys.argv[1] + "/data", "wb", buffering=0) as data:
    fcntl.flock(here, fcntl.LOCK_EX)
    data.write(b"guarded")
    fcntl.flock(here, fcntl.LOCK_UN)
    assert open(sys.argv[2] + "/data").read() == "guarded"
"#;

/// One node grows and shrinks a file. After each change, four threads on the other node read it at once, under a lock or
/// after opening it.
const RESIZE: &str = r#"
import concurrent.futures, fcntl, os, sys
here, there = (dir + "/file" for dir in sys.argv[1:])
open(there, "w").close()
def read(kept):
    if kept is None:
        with open(here, "rb", buffering=0) as file:
            return file.read(1 << 16)
    fcntl.flock(kept, fcntl.LOCK_SH)
    content = os.pread(kept, 1 << 16, 0)
    fcntl.flock(kept, fcntl.LOCK_UN)
    return content
kept = [os.open(here, os.O_RDONLY) for _ in range(4)]
with concurrent.futures.ThreadPoolExecutor(4) as pool:
    for turn in range(90):
        content = b"%02d" % turn * [100, 5000][turn % 2]
        with open(there, "wb") as file:
            file.write(content)
        for found in list(pool.map(read, (kept + [None] * 4)[turn % 3 * 2:][:4])):
            assert found == content, f"turn {turn}: read {len(found)} bytes of {len(content)}"
"#;

/// Script that locks the first byte of a file, and waits.
const HOLD_RANGE: &str = r#"
import fcntl, sys, time
with open(sys.argv[1], "w") as file:
    fcntl.lockf(file, fcntl.LOCK_EX, 1)
    open("/run/range", "w").close()
    time.sleep(300)
"#;

fn python(script: &str, dirs: &[PathBuf]) -> Child {
    Command::new("/usr/bin/python3").args(["-c", script]).args(dirs).spawn().unwrap()
}

fn take_over(rig: &mut Rig, server: &Server, from: usize) -> Server {
    rig.signal_head(server, Signal::KILL);
    rig.stop(from, server.volume);
    let next = rig.head(server.volume, server.size_mib);
    rig.serve(1 - from, &next);
    next
}

/// A process whose child has the file locked, and lives until its input ends.
fn holder(path: &Path) -> Child {
    let (mut command, marker) = (Command::new("flock"), Path::new("/run").join(path.file_name().unwrap()));
    command.process_group(0).arg(path).args(["sh", "-c", "touch $0; exec cat"]).arg(&marker);
    let child = command.stdin(Stdio::piped()).spawn().unwrap();
    wait_until("it has the lock", || fs::remove_file(&marker).is_ok());
    child
}

fn is_free(path: &Path) -> bool {
    flock(File::open(path).unwrap(), FlockOperation::NonBlockingLockExclusive).is_ok()
}

pub fn locks_follow_the_rules_of_posix_on_two_nodes(rig: &mut Rig) {
    let server = rig.share(32);
    let dirs = [0, 1].map(|node| rig.mount(node, server.volume));
    assert!(python(RULES, &dirs).wait().unwrap().success());
}

pub fn concurrent_readers_see_the_size_that_another_node_wrote(rig: &mut Rig) {
    let server = rig.share(32);
    let dirs = [0, 1].map(|node| rig.mount(node, server.volume));
    assert!(python(RESIZE, &dirs).wait().unwrap().success());
}

pub fn counters_and_sqlite_lose_nothing_on_two_nodes_through_a_takeover(rig: &mut Rig) {
    let server = rig.share(256);
    let dirs = [0, 1].map(|node| rig.mount(node, server.volume));
    fs::write(dirs[0].join("counter"), "0").unwrap();
    let mut held = holder(&dirs[0].join("held"));
    let mut counting = python(COUNT, &dirs);
    let count = || fs::read_to_string(dirs[1].join("counter")).unwrap();
    wait_until("it counts", || count().len() == 2 || counting.try_wait().unwrap().is_some());
    let server = take_over(rig, &server, 0);
    let served = Instant::now();
    assert!(!is_free(&dirs[1].join("held")));
    eprintln!("locks were granted again after {:?}", served.elapsed());
    assert!(counting.wait().unwrap().success());
    assert_eq!(count(), "60");
    assert!(held.wait().unwrap().success());
    // The kernel reports a file's last `close` to FUSE without waiting, so the lock outlives its process for a moment.
    wait_until("the lock is released", || is_free(&dirs[1].join("held")));

    // A node without locks ends its session, and the next server does not wait for it.
    let ganesha = pid(&format!("n1/server-{}/ganesha", server.volume)).as_raw_nonzero();
    let clients = format!("/proc/{ganesha}/root/share/clients");
    let list = || Command::new("find").args([&clients, "-name", "*scp-*"]).output().unwrap().stdout;
    assert!(!list().is_empty());
    wait_until("no client is recorded", || list().is_empty());
    rig.runtime.block_on(rig.nodes[0].unmount(server.volume)).unwrap();
    take_over(rig, &server, 1);
    let served = Instant::now();
    shell(&dirs[1], "truncate -s 0 counter; flock counter true");
    assert!(served.elapsed() < Duration::from_secs(4), "{:?}", served.elapsed());
}

pub fn the_locks_of_a_silent_node_expire_and_its_late_writes_are_refused(rig: &mut Rig) {
    let server = rig.share(256);
    let [here, there] = [0, 1].map(|node| rig.mount(node, server.volume));
    let mut range = python(HOLD_RANGE, &[here.join("range")]);
    wait_until("the range is locked", || Path::new("/run/range").exists());
    let mut holders = ["changed", "untouched"].map(|name| holder(&here.join(name)));
    let mut late = File::options().write(true).open(here.join("changed")).unwrap();
    late.write_all(b"late").unwrap();
    let client = pid(&format!("n0/client-{}/client", server.volume));
    kill_process(client, Signal::STOP).unwrap();
    let mut other = File::options().write(true).open(there.join("changed")).unwrap();
    flock(&other, FlockOperation::LockExclusive).unwrap();
    other.write_all(b"next").unwrap();
    drop(other);
    kill_process(client, Signal::CONT).unwrap();

    // Run a child process, which closes its inherited copy of `late`. That must not consume the descriptor's write error.
    shell(Path::new("/"), "true");
    assert!(late.sync_all().is_err());
    for holder in &mut holders {
        wait_until("the holder is killed", || holder.try_wait().unwrap().is_some());
        let input = holder.stdin.as_mut().unwrap();
        wait_until("its job is killed", || input.write_all(b"\n").is_err());
        assert_eq!(holder.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
    }
    assert_eq!(fs::read(here.join("changed")).unwrap(), b"next");
    assert!(!is_free(&there.join("range")) && range.try_wait().unwrap().is_none());
    range.kill().and_then(|()| range.wait()).unwrap();
    fs::write(here.join("changed"), "again").unwrap();
}
