//! Takeovers, growth, damage, and processes that fail.

use std::{
    fs::{self, File},
    io::{ErrorKind, Write},
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread::JoinHandle,
};

use rustix::process::{Signal, kill_process};
use scp_share::{Config, Server, Shares};

use crate::rig::{self, Rig, content, image, pid, shell, volume, wait_until};

/// Creates, writes, renames and removes files, and holds one open. Any error fails the test.
struct Writer {
    done: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Writer {
    fn start(dir: PathBuf) -> Self {
        let (done, stop) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let (counter, stopped) = (done.clone(), stop.clone());
        let thread = std::thread::spawn(move || {
            rig::separate_files();
            // The writer uses no exclusive creation, because that may fail during a failover.
            fs::create_dir_all(&dir).unwrap();

            let mut log = File::options().create(true).append(true).open(dir.join("log")).unwrap();
            for number in (0..).take_while(|_| !stopped.load(SeqCst)) {
                let aside = dir.join("aside");
                fs::create_dir_all(&aside).unwrap();
                File::create(aside.join("new")).unwrap().write_all(&content(number, 9000)).unwrap();
                fs::rename(aside.join("new"), dir.join(number.to_string())).unwrap();
                fs::remove_dir(&aside).unwrap();
                log.write_all(format!("{number}\n").as_bytes()).unwrap();
                counter.fetch_add(1, SeqCst);
            }
        });

        Self { done, stop, thread }
    }

    fn wait_for_progress(&self) {
        let goal = self.done.load(SeqCst) + 5;
        wait_until("the writer continues", || self.done.load(SeqCst) >= goal || self.thread.is_finished());
    }

    fn verify(self, dir: &Path) {
        self.stop.store(true, SeqCst);
        self.thread.join().unwrap();

        let count = self.done.load(SeqCst);
        for number in 0..count {
            assert!(
                fs::read(dir.join(number.to_string())).unwrap() == content(number, 9000),
                "file {number}"
            );
        }

        let log: String = (0..count).map(|number| format!("{number}\n")).collect();
        assert_eq!(fs::read_to_string(dir.join("log")).unwrap(), log);
        assert_eq!(fs::read_dir(dir).unwrap().count(), count + 1);
    }
}

fn loop_device(node: usize, server: &Server) -> String {
    fs::read_to_string(format!("/run/n{node}/server-{}/device", server.volume)).unwrap()
}

pub fn a_takeover_is_a_pause_and_loses_nothing(rig: &mut Rig) {
    let mut server = rig.share(256);
    let [here, there] = [0, 1].map(|node| rig.mount(node, server.volume));
    let writers = ["a", "b", "c"].map(|name| (name, Writer::start(here.join(name))));
    for (from, to) in [(0, 1), (1, 0)] {
        writers.iter().for_each(|(_, writer)| writer.wait_for_progress());
        let device = loop_device(from, &server);
        rig.signal_head(&server, Signal::KILL);
        rig.stop(from, server.volume);

        // Occupy the freed loop device, so that the next server gets a different one, as it would on another node.
        let other =
            format!("truncate -s 4M {to}.img; mke2fs -q {to}.img; mkdir {to}; mount -o loop {to}.img {to}");
        shell(Path::new("/run"), &other);
        server = rig.head(server.volume, 256);
        rig.serve(to, &server);
        eprintln!("from {device} to {}", loop_device(to, &server));
    }

    for (name, writer) in writers {
        writer.wait_for_progress();
        writer.verify(&there.join(name));
    }
}

pub fn a_frozen_head_is_left_by_force(rig: &mut Rig) {
    let old = rig.share(256);
    let dir = rig.mount(1, old.volume);
    // These changes must be durable by themselves, because the head stops before any later operation can commit the journal.
    shell(&dir, "echo long > file; truncate -s 2 file; chmod 640 file");
    rig.signal_head(&old, Signal::STOP);
    let writer = Writer::start(dir.join("a"));
    // Listing the machine's loop devices must not block on the share's hung device.
    assert!(Command::new("losetup").arg("--all").output().unwrap().status.success());
    let new = rig.head(old.volume, 256);
    rig.serve(0, &new);
    assert_eq!(rig.nodes[0].served(), [(new.volume, new.epoch)]);
    assert!(rig.try_serve(0, &old).unwrap_err().to_string().contains("later epoch"));
    let file = fs::metadata(dir.join("file")).unwrap();
    assert_eq!((file.len(), file.permissions().mode() & 0o777), (2, 0o640));

    writer.wait_for_progress();
    let backing = format!("/sys/block/{}/loop/backing_file", &loop_device(0, &new)["/dev/".len()..]);
    let backing = File::open(backing).unwrap();
    rig.signal_head(&new, Signal::STOP);
    rig.stop(0, new.volume);
    wait_until("the loop device is free", || backing.read_at(&mut [0; 1], 0).is_err());
    let third = rig.head(old.volume, 256);
    rig.serve(1, &third);
    writer.wait_for_progress();
    writer.verify(&dir.join("a"));
}

pub fn a_full_share_says_so_and_grows(rig: &mut Rig) {
    let head = rig.head(volume(1), 32);
    let small = rig.lasting(&head);
    rig.serve(0, &small);
    let dir = rig.mount(0, small.volume);
    let bytes = content(1, 36 << 20);
    assert_eq!(fs::write(dir.join("large"), &bytes).unwrap_err().kind(), ErrorKind::StorageFull);
    wait_until("the usage is known", || {
        rig.serve(0, &small);
        rig.nodes[0].usage(small.volume).is_some_and(|usage| usage.used_bytes > usage.total_bytes / 10 * 9)
    });
    let written = fs::metadata(dir.join("large")).unwrap().len() as usize;

    rig.head(small.volume, 300);
    rig.signal_head(&head, Signal::KILL);
    fs::set_permissions(dir.join("large"), fs::Permissions::from_mode(0o600)).unwrap();
    let grown = Server { size_mib: 300, ..small.clone() };
    wait_until("it has grown", || {
        rig.serve(0, &grown);
        rig.nodes[0].usage(small.volume).is_some_and(|usage| usage.total_bytes > 250 << 20)
    });
    File::options().append(true).open(dir.join("large")).unwrap().write_all(&bytes[written..]).unwrap();
    assert!(fs::read(dir.join("large")).unwrap() == bytes);
}

/// The driver talks to the head through a relay, which drops everything from a certain write on.
pub fn a_growth_survives_a_crash_at_any_write(rig: &mut Rig) {
    let small = rig.share(32);
    let dir = rig.mount(0, small.volume);
    fs::write(dir.join("file"), content(3, 1 << 20)).unwrap();
    rig.stop(0, small.volume);

    let before = fs::read(image(small.volume)).unwrap();
    for writes in 0.. {
        fs::write(image(small.volume), &before).unwrap();
        let grown = rig.head(small.volume, 300);
        let failing = rig::failing_head(&grown, writes);
        let has_finished = rig.try_serve(0, &failing).is_ok();
        rig.stop(0, small.volume);
        rig.serve(0, &grown);
        assert!(rig.nodes[0].usage(small.volume).unwrap().total_bytes > 250 << 20);
        assert!(fs::read(dir.join("file")).unwrap() == content(3, 1 << 20));

        rig.stop(0, small.volume);
        let check = Command::new("e2fsck").arg("-fn").arg(image(small.volume)).output().unwrap();
        assert!(check.status.success(), "after {writes} writes: {check:?}");

        if has_finished {
            return assert!(writes > 5);
        }
    }
}

pub fn only_a_blank_volume_is_formatted(rig: &mut Rig) {
    let mark = b"Storm Cloud Platform: this share is being formatted, and has never held a file.\n";
    fs::write(image(volume(1)), [mark.as_slice(), &content(0, 1 << 20)].concat()).unwrap();
    let server = rig.share(160);
    fs::write(rig.mount(0, server.volume).join("file"), "kept").unwrap();
    rig.stop(0, server.volume);

    let file = File::options().read(true).write(true).open(image(server.volume)).unwrap();
    let read_start = || {
        let mut start = vec![0; 16 << 20];
        file.read_exact_at(&mut start, 0).map(|()| start).unwrap()
    };
    let intact = read_start();
    for (offset, damage) in [(1100, vec![0xff; 8]), (0, vec![0; 16 << 20])] {
        file.write_all_at(&damage, offset).unwrap();
        let damaged = read_start();
        wait_until("the damage is reported", || {
            rig.try_serve(0, &server).unwrap_err().to_string().contains("is damaged")
        });
        rig.stop(0, server.volume);
        assert!(read_start() == damaged);
    }

    // A file system that the kernel has marked as faulty is checked, and served again.
    file.write_all_at(&intact, 0).unwrap();
    let path = image(server.volume).display().to_string();
    shell(
        Path::new("/"),
        &format!("debugfs -w -R 'ssv state 3' {path}; debugfs -w -R 'ssv error_count 1' {path}"),
    );
    rig.serve(0, &server);
    assert_eq!(fs::read(rig.mount(0, server.volume).join("file")).unwrap(), b"kept");
    rig.stop(0, server.volume);
    shell(
        Path::new("/"),
        &format!("dumpe2fs -h {path} | grep -x 'Filesystem state: *clean'; e2fsck -fn {path}"),
    );
}

pub fn a_copy_of_a_share_is_served_beside_it(rig: &mut Rig) {
    let original = rig.share(32);
    let first = rig.mount(0, original.volume);
    fs::write(first.join("file"), "before").unwrap();
    rig.signal_head(&original, Signal::STOP);
    fs::copy(image(original.volume), image(volume(2))).unwrap();
    rig.signal_head(&original, Signal::CONT);

    let copy = rig.head(volume(2), 32);
    rig.serve(0, &copy);

    let second = rig.mount(0, copy.volume);
    fs::write(first.join("file"), "after").unwrap();
    fs::write(second.join("other"), "").unwrap();
    assert_eq!(fs::read(second.join("file")).unwrap(), b"before");
    assert!(!first.join("other").exists());

    // The later server does not hold the earlier one's mounts.
    let mounts =
        format!("/proc/{}/mounts", pid(&format!("n0/server-{}/ganesha", copy.volume)).as_raw_nonzero());
    assert!(!fs::read_to_string(mounts).unwrap().contains("fuse"));
}

pub fn a_synced_share_has_no_journal_to_replay(rig: &mut Rig) {
    let server = rig.share(32);
    let dir = rig.mount(0, server.volume);
    fs::write(dir.join("file"), "before").unwrap();

    // Ganesha may commit a record of its clients after the sync.
    wait_until("the journal is empty", || {
        rig.runtime.block_on(rig.nodes[0].sync(server.volume)).unwrap();
        let header = Command::new("dumpe2fs").arg("-h").arg(image(server.volume)).output().unwrap().stdout;
        let header = String::from_utf8(header).unwrap();
        header.lines().any(|line| line.split_whitespace().eq(["Journal", "start:", "0"]))
    });
}

pub fn an_export_that_ends_acknowledges_nothing(rig: &mut Rig) {
    let old = rig.share(32);
    let dir = rig.mount(0, old.volume);
    // The first `mkdir` makes ext4 cache all blocks that the second needs.
    fs::create_dir(dir.join("first")).unwrap();
    rig.signal_head(&old, Signal::STOP);

    let mut caller = Command::new("mkdir").arg(dir.join("second")).spawn().unwrap();
    let [ganesha, export] =
        ["ganesha", "export"].map(|name| pid(&format!("n0/server-{}/{name}", old.volume)));
    let threads_wait = || {
        let threads = fs::read_dir(format!("/proc/{}/task", ganesha.as_raw_nonzero())).into_iter().flatten();
        threads
            .flatten()
            .any(|it| fs::read_to_string(it.path().join("stat")).is_ok_and(|it| it.contains(") D ")))
    };

    wait_until("the server waits for its journal", threads_wait);
    kill_process(export, Signal::KILL).unwrap();
    wait_until("it waits no more", || !threads_wait());

    let new = rig.head(old.volume, 32);
    rig.serve(0, &new);
    assert!(caller.wait().unwrap().success());
    assert!(dir.join("second").is_dir());
}

fn replace_each_process(rig: &mut Rig, signal: Signal) {
    let server = rig.share(256);
    let dir = rig.mount(0, server.volume).join("a");
    let writer = Writer::start(dir.clone());
    let file = |name| format!("n0/server-{}/{name}", server.volume);
    let before = (pid(&file("ganesha")), rig.nodes[0].generation(server.volume));
    // A new scpd adopts the running processes.
    rig.nodes[0] = rig::node(0);
    rig.serve(0, &server);
    rig.mount(0, server.volume);
    assert_eq!((pid(&file("ganesha")), rig.nodes[0].generation(server.volume)), before);

    for name in ["ganesha", "export"] {
        writer.wait_for_progress();
        let old = pid(&file(name));
        kill_process(old, signal).unwrap();
        wait_until("it is replaced", || {
            let is_served = rig.try_serve(0, &server).is_ok();
            is_served
                && scp_host::process::find(format!("/run/{}.pid", file(name)).as_ref())
                    .is_some_and(|new| new != old)
        });
    }
    let (old, device) = (pid(&file("export")), loop_device(0, &server));
    fs::write(device.replace("/dev/", "/sys/fs/ext4/") + "/trigger_fs_error", "a test").unwrap();
    wait_until("it is checked", || rig.try_serve(0, &server).is_ok() && pid(&file("export")) != old);
    writer.wait_for_progress();

    let (old, program) = (pid(&file("export")), PathBuf::from("/run/upgraded"));
    fs::copy(std::env::current_exe().unwrap(), &program).unwrap();
    rig.nodes[0] = Shares::new(Config { program, run: "/run/n0".into(), router_socket: rig::ROUTER.into() });
    wait_until("it is upgraded", || rig.try_serve(0, &server).is_ok() && pid(&file("export")) != old);
    writer.wait_for_progress();
    writer.verify(&dir);

    let inode = fs::metadata(dir.join("log")).unwrap().ino();
    kill_process(pid(&format!("n0/client-{}/client", server.volume)), signal).unwrap();
    wait_until("it is mounted again", || {
        rig.mount(0, server.volume);
        rig.nodes[0].generation(server.volume).is_some_and(|generation| Some(generation) != before.1)
    });
    assert_eq!(fs::metadata(dir.join("log")).unwrap().ino(), inode);
}

pub fn failed_processes_are_replaced(rig: &mut Rig) {
    replace_each_process(rig, Signal::KILL);
}

pub fn hung_processes_are_replaced(rig: &mut Rig) {
    replace_each_process(rig, Signal::STOP);
}

pub fn a_damaged_block_fails_only_its_own_file(rig: &mut Rig) {
    let server = rig.share(32);
    let dir = rig.mount(0, server.volume);
    let (damaged, intact) = (content(1, 4096), content(2, 4096));
    fs::write(dir.join("damaged"), &damaged).unwrap();
    fs::write(dir.join("intact"), &intact).unwrap();
    rig.stop(0, server.volume);
    let block = fs::read(image(server.volume)).unwrap().chunks(4096).position(|it| it == damaged).unwrap();
    rig.serve(0, &rig::damaged_head(&server, block as u64 * 4096));

    // Read through the other node, which has nothing in its cache.
    let dir = rig.mount(1, server.volume);
    assert_eq!(fs::read(dir.join("damaged")).unwrap_err().raw_os_error(), Some(libc::EIO));
    assert_eq!(fs::read(dir.join("intact")).unwrap(), intact);
    fs::write(dir.join("damaged"), "restored").unwrap();
    assert_eq!(fs::read(dir.join("damaged")).unwrap(), b"restored");
}

pub fn a_damaged_directory_block_is_reported(rig: &mut Rig) {
    let server = rig.share(32);
    let dir = rig.mount(0, server.volume);
    fs::create_dir(dir.join("damaged")).unwrap();
    rig.stop(0, server.volume);
    let output =
        Command::new("debugfs").args(["-R", "blocks /files/damaged"]).arg(image(server.volume)).output();
    let block: u64 = String::from_utf8(output.unwrap().stdout).unwrap().trim().parse().unwrap();
    let server = rig::damaged_head(&server, block * 4096);
    rig.serve(0, &server);

    let dir = rig.mount(1, server.volume);
    std::thread::spawn(move || fs::metadata(dir.join("damaged/other")));
    wait_until("the damage is reported", || {
        rig.try_serve(0, &server).is_err_and(|error| error.to_string().contains("file system is damaged"))
    });
}
