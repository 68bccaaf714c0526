//! Tests of a node's write buffers and caches, and of freeing the space of deleted files.

use std::{
    fs::{self, File},
    io::{ErrorKind, Write},
    os::unix::{fs::MetadataExt, process::CommandExt},
    path::Path,
    process::Command,
    sync::atomic::Ordering::SeqCst,
    time::Duration,
};

use crate::rig::{CALLS, Rig, content, image, shell, wait_until};

fn calls_of(work: impl FnOnce()) -> u32 {
    let before = CALLS.load(SeqCst);
    work();
    CALLS.load(SeqCst) - before
}

pub fn small_writes_are_joined_and_a_full_share_refuses_them(rig: &mut Rig) {
    let server = rig.share(160);
    let [here, there] = [0, 1].map(|node| rig.mount(node, server.volume));
    let bytes = content(3, 16 << 20);
    for appends in [false, true] {
        let name = format!("appends-{appends}");
        let calls = calls_of(|| {
            let mut file =
                File::options().create(true).write(true).append(appends).open(here.join(&name)).unwrap();
            bytes.chunks(8192).for_each(|piece| file.write_all(piece).unwrap());
        });
        assert!(calls < 200, "{calls} calls for 2048 writes");
        assert!(fs::read(there.join(name)).unwrap() == bytes);
    }

    let mut open = File::create(here.join("open")).unwrap();
    open.write_all(b"one").unwrap();
    assert_eq!(fs::read(here.join("open")).unwrap(), b"one");
    open.write_all(b", two").unwrap();
    wait_until("a file that stays open is written", || fs::read(there.join("open")).unwrap() == b"one, two");

    // Ignore errors of `close`, as PHP does.
    let store = |name: &str| {
        let mut file = File::create(here.join(name))?;
        bytes[..3 << 20].chunks(256 << 10).try_for_each(|piece| file.write_all(piece))
    };
    let used = || fs::metadata(image(server.volume)).unwrap().blocks() * 512;
    let (stored, error) = (0..).find_map(|number| Some((number, store(&number.to_string()).err()?))).unwrap();
    assert_eq!(error.kind(), ErrorKind::StorageFull);
    for number in 0..stored {
        assert_eq!(fs::metadata(there.join(number.to_string())).unwrap().len(), 3 << 20);
    }
    assert!(used() > 120 << 20);
    shell(&here, "rm [0-9]* appends-*");
    wait_until("the volume's space is freed", || used() < 30 << 20);
}

pub fn old_files_are_cached_and_open_finds_every_change(rig: &mut Rig) {
    let server = rig.share(32);
    let [here, there] = [0, 1].map(|node| rig.mount(node, server.volume));
    shell(
        &there,
        "mkdir d; cd d; for it in longer same moved gone; do echo old > $it; done; head -c 4M /dev/zero > large",
    );
    shell(&here, "mkdir /run/bound; mount --bind d /run/bound");
    let user = |script: &str| {
        let mut command = Command::new("sh");
        command.args(["-ec", &format!("cd /run/bound; {script}")]).uid(101_000).gid(101_000).current_dir("/");
        let output = command.output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    scp_servers::pause(Duration::from_millis(5500));
    user("cat *");
    let calls = calls_of(|| drop(user("for it in $(seq 100); do [ -f same ]; done; cat large large")));
    assert!(calls < 30, "{calls} calls");

    user("cat *; [ ! -e new ]");
    let change = |name: &str, text: &str| fs::write(there.join("d").join(name), text).unwrap();
    [("longer", "longer\n"), ("same", "new\n"), ("new", "created\n")]
        .iter()
        .for_each(|it| change(it.0, it.1));
    fs::rename(there.join("d/moved"), there.join("d/aside")).unwrap();
    change("moved", "replaced\n");
    fs::remove_file(there.join(Path::new("d/gone"))).unwrap();
    assert_eq!(user("cat longer same new moved; ! cat gone"), "longer\nnew\ncreated\nreplaced\n");
}
