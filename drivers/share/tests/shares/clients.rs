//! Tests of a mounted share's behaviour as programs see it.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{ErrorKind, Read, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt},
        process::CommandExt,
    },
    path::Path,
    process::{Child, Command},
    sync::atomic::Ordering::SeqCst,
};

use nfs3_types::nfs3::NFS_PROGRAM;
use rustix::process::Signal;
use tokio::time::Instant;

use crate::rig::{
    CALLS, DELAYED, HANG_UP, Rig, UNANSWERED, content, separate_files, shell, volume, wait_until,
};

const HABITS: &str = r#"
me=$(id -u); mkdir -p /run/home/$me/tree/sub; cd /run/home/$me
echo one > tree/sub/file; echo two > tree/fixed; chmod 444 tree/fixed; ln -s sub/file tree/link; ln tree/sub/file tree/hard
mkfifo tree/pipe; touch -d '2001-02-03 04:05:06' tree/sub/file tree/sub; tar -cf tree.tar tree
describe() { (cd "$1" && find . -printf '%p %y %m %U %G %l\n' -type f -printf '%p %s %n %Ts\n' | sort); }
cd "$0"; mkdir $me
cp -a /run/home/$me/tree $me/cp; tar -C $me -xpf /run/home/$me/tree.tar; rsync -aH /run/home/$me/tree/ $me/rsync
for copy in cp tree rsync; do [ "$(describe $me/$copy)" = "$(describe /run/home/$me/tree)" ]; done
python3 -c 'import shutil, sys; shutil.copy2(sys.argv[1], "copy2")' /run/home/$me/tree/sub/file
[ "$(stat -c %Y copy2)" = "$(stat -c %Y /run/home/$me/tree/sub/file)" ]
echo $me >> common; [ -O common ]; [ -w common ]; [ ! -w $me/cp/fixed ]
chown $me:$me common; chmod 600 common; touch common; mv common moved; mv moved common
if (echo no > $me/cp/fixed) 2>/dev/null; then exit 1; fi
truncate -s 1 $me/cp/hard; [ "$(cat $me/cp/link)" = o ]; rm -rf $me
"#;

pub fn every_user_owns_the_files(rig: &mut Rig) {
    let server = rig.share(32);
    let dir = rig.mount(0, server.volume);
    // Use a bind mount, as a sandbox does, so that paths do not pass through the driver's directories.
    shell(&dir, "mkdir uploads /run/bound; mount --bind uploads /run/bound; mkdir -m 777 /run/home");

    for user in [101_000, 201_000] {
        let mut command = Command::new("sh");
        command.args(["-ec", HABITS, "/run/bound"]).env("PATH", "/usr/bin:/bin").current_dir("/");
        assert!(command.uid(user).gid(user).status().unwrap().success());
    }

    assert!(!Command::new("test").arg("-r").arg(&dir).uid(101_000).status().unwrap().success());
    assert_eq!(fs::read_to_string(dir.join("uploads/common")).unwrap(), "101000\n201000\n");
}

fn names(dir: &Path) -> BTreeSet<OsString> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect()
}

pub fn two_nodes_see_the_same_files(rig: &mut Rig) {
    let server = rig.share(32);
    let [here, there] = [0, 1].map(|node| rig.mount(node, server.volume));
    let odd: [&[u8]; 7] = [
        b" a b ",
        b"line\nbreak",
        b"\xff\xfe latin \xe9",
        "αγορά 🏛".as_bytes(),
        b"-\\*?:\"",
        b"...",
        &[b'x'; 255],
    ];
    for name in odd.map(OsStr::from_bytes) {
        assert!(!there.join(name).exists());
        fs::write(here.join(name), name.as_bytes()).unwrap();
        assert_eq!(fs::read(there.join(name)).unwrap(), name.as_bytes());
    }
    assert_eq!(names(&there), odd.map(|name| OsStr::from_bytes(name).to_owned()).into());
    assert_eq!(fs::write(here.join("x".repeat(256)), "").unwrap_err().kind(), ErrorKind::InvalidFilename);

    for text in ["first", "other", "a longer one", "short"] {
        fs::write(here.join("changed"), text).unwrap();
        fs::write(here.join("aside"), text).unwrap();
        fs::rename(here.join("aside"), here.join("replaced")).unwrap();
        for name in ["changed", "replaced"] {
            assert_eq!(fs::read_to_string(there.join(name)).unwrap(), text);
        }
    }
    assert_eq!(File::create_new(there.join("changed")).unwrap_err().kind(), ErrorKind::AlreadyExists);

    let mut logs =
        [&here, &there].map(|dir| File::options().create(true).append(true).open(dir.join("log")).unwrap());
    (0..4).for_each(|line| logs[line % 2].write_all(line.to_string().as_bytes()).unwrap());
    assert_eq!(fs::read(here.join("log")).unwrap(), b"0123");

    let count = names(&there).len();
    let open = ["changed", "replaced"].map(|name| File::open(here.join(name)).unwrap());
    fs::rename(here.join("..."), here.join("replaced")).unwrap();
    fs::remove_file(here.join("changed")).unwrap();
    for mut file in open {
        let mut text = String::new();
        file.read_to_string(&mut text).unwrap();
        assert_eq!(text, "short");
    }
    wait_until("closed files are removed", || names(&there).len() == count - 2);
}

pub fn appends_of_two_nodes_are_all_kept_through_a_takeover(rig: &mut Rig) {
    const LINES: usize = 300;

    let server = rig.share(32);
    let logs = [0, 1].map(|node| rig.mount(node, server.volume).join("log"));
    fs::write(&logs[0], "").unwrap();

    let lines = |node: usize| (0..LINES).map(move |number| format!("{node} {number}\n"));
    let writers = [0, 1].map(|node| {
        let path = logs[node].clone();
        std::thread::spawn(move || {
            separate_files();
            let mut log = File::options().append(true).open(path).unwrap();
            lines(node)
                .for_each(|line| log.write_all(line.as_bytes()).and_then(|()| log.sync_all()).unwrap());
        })
    });

    wait_until("some lines are written", || fs::metadata(&logs[0]).unwrap().len() > 300);
    rig.signal_head(&server, Signal::KILL);
    rig.stop(0, server.volume);

    let server = rig.head(server.volume, 32);
    rig.serve(1, &server);

    for writer in writers {
        writer.join().unwrap();
    }

    let text = fs::read_to_string(&logs[1]).unwrap();
    for node in [0, 1] {
        let own = text.split_inclusive('\n').filter(|line| line.starts_with(&format!("{node} ")));
        assert_eq!(own.collect::<String>(), lines(node).collect::<String>());
    }
}

pub fn a_repeated_call_spares_a_newer_file_of_the_same_name(rig: &mut Rig) {
    let server = rig.share(32);
    let [here, there] = [0, 1].map(|node| rig.mount(node, server.volume));
    for (procedure, script) in
        [(NFS_PROGRAM::NFSPROC3_REMOVE, "rm file"), (NFS_PROGRAM::NFSPROC3_RENAME, "mv file moved")]
    {
        fs::write(there.join("file"), "old").unwrap();
        UNANSWERED.store(procedure as u32, SeqCst);
        std::thread::scope(|scope| {
            scope.spawn(|| shell(&here, script));
            wait_until("the call is carried out", || !there.join("file").exists());
            fs::write(there.join("file"), "new").unwrap();
            HANG_UP.notify_one();
        });
        assert_eq!(fs::read_to_string(there.join("file")).unwrap(), "new", "{script}");
    }
    assert_eq!(fs::read_to_string(there.join("moved")).unwrap(), "old");

    // A retried creation succeeds only if it recognises the entry as its own, by the random access time that
    // it has set. An entry that a VM creates has no such time.
    for (procedure, script, meanwhile) in [
        (NFS_PROGRAM::NFSPROC3_CREATE, "set -C; : >$it", ":"),
        (NFS_PROGRAM::NFSPROC3_CREATE, "! (set -C; : >$it)", "touch -c -a -d @1 $it"),
        (NFS_PROGRAM::NFSPROC3_MKDIR, "mkdir $it", ":"),
        (NFS_PROGRAM::NFSPROC3_MKDIR, "! mkdir $it", "touch -c -a -d @1 $it"),
        (NFS_PROGRAM::NFSPROC3_SYMLINK, "ln -sT own $it", ":"),
        (NFS_PROGRAM::NFSPROC3_SYMLINK, "! ln -sT own $it", "ln -sfT other $it"),
    ] {
        let name = format!("lock-{}-{}", procedure as u32, meanwhile.len());
        let is_complete = |it: fs::Metadata| it.is_symlink() || it.atime_nsec() != it.mtime_nsec();
        UNANSWERED.store(procedure as u32, SeqCst);
        std::thread::scope(|scope| {
            scope.spawn(|| shell(&here, &format!("it={name}; {script}")));
            wait_until("the entry is created", || {
                there.join(&name).symlink_metadata().is_ok_and(is_complete)
            });
            shell(&there, &format!("it={name}; {meanwhile}"));
            HANG_UP.notify_one();
        });
    }
}

pub fn a_delayed_call_overtakes_no_later_one(rig: &mut Rig) {
    let server = rig.share(32);
    let [here, there] = [0, 1].map(|node| rig.mount(node, server.volume));
    let delayed = |procedure: NFS_PROGRAM, script: &str, meanwhile: &dyn Fn()| {
        DELAYED.store(procedure as u32, SeqCst);
        std::thread::scope(|scope| {
            scope.spawn(|| shell(&here, script));
            wait_until("the call is delayed", || DELAYED.load(SeqCst) == 0);
            meanwhile();
            // The client gives its connection up after three seconds.
            let (start, calls) = (Instant::now(), || CALLS.load(SeqCst));
            wait_until("it would have been repeated", || start.elapsed().as_secs() >= 4);
            let before = calls();
            HANG_UP.notify_one();
            wait_until("it is delivered", || calls() > before);
        });
    };

    delayed(NFS_PROGRAM::NFSPROC3_WRITE, "printf old >file; printf new >file", &|| ());
    assert_eq!(fs::read_to_string(there.join("file")).unwrap(), "new");

    let create = || drop(File::create_new(there.join("lock")).unwrap());
    delayed(NFS_PROGRAM::NFSPROC3_CREATE, "if (set -C; : >lock); then false; fi", &create);
    delayed(NFS_PROGRAM::NFSPROC3_MKDIR, "if mkdir dir; then false; fi", &|| {
        fs::create_dir(there.join("dir")).unwrap()
    });
}

pub fn a_caller_without_a_server_can_be_freed(rig: &mut Rig) {
    let dir = rig.mount(0, volume(1));
    let waiting = |name| -> Child {
        let child = Command::new("cat").arg(dir.join(name)).spawn().unwrap();
        let place = format!("/proc/{}/wchan", child.id());
        wait_until("it waits for the share", || fs::read_to_string(&place).unwrap().contains("request"));
        child
    };

    let (mut killed, mut freed) = (waiting("one"), waiting("other"));
    killed.kill().unwrap();
    wait_until("the killed one ends", || killed.try_wait().unwrap().is_some());
    assert!(freed.try_wait().unwrap().is_none());

    rig.runtime.block_on(rig.nodes[0].unmount(volume(1))).unwrap();
    assert!(!freed.wait().unwrap().success());
    assert_eq!(rig.nodes[0].generation(volume(1)), None);
}

pub fn large_files_and_directories(rig: &mut Rig) {
    let server = rig.share(1024);
    let [here, there] = [0, 1].map(|node| rig.mount(node, server.volume));
    let (bytes, start) = (content(7, 200 << 20), Instant::now());
    fs::write(here.join("large"), &bytes).unwrap();
    eprintln!("200 MiB written after {:?}", start.elapsed());
    assert!(fs::read(there.join("large")).unwrap() == bytes);
    eprintln!("and read after {:?}", start.elapsed());
    File::create(here.join("sparse")).unwrap().write_all_at(b"far", 5 << 30).unwrap();
    let mut end = [1; 4];
    File::open(there.join("sparse")).unwrap().read_exact_at(&mut end, (5 << 30) - 1).unwrap();
    assert_eq!(&end, b"\0far");

    let expected: BTreeSet<OsString> =
        (0..5000).map(|number| format!("upload-{number}.jpg").into()).collect();
    fs::create_dir(here.join("many")).unwrap();
    let start = Instant::now();
    expected.iter().for_each(|name| drop(File::create_new(here.join("many").join(name)).unwrap()));
    eprintln!("5000 files created in {:?}", start.elapsed());
    // A directory listing continues after a failover to another server.
    let mut listing = fs::read_dir(there.join("many")).unwrap().map(|entry| entry.unwrap().file_name());
    let mut found: Vec<_> = listing.by_ref().take(1500).collect();
    rig.stop(0, server.volume);
    rig.serve(1, &server);
    found.extend(listing);
    found.sort();
    assert!(found.iter().eq(&expected));
    fs::remove_dir_all(there.join("many")).unwrap();
}
