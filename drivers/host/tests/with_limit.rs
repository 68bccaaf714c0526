//! `with_limit` watches all children of its process, so its test needs a process of its own.

use std::{process::Command, sync::mpsc, time::Duration};

use scp_host::program::{Limit, blocking::with_limit};

const PERIOD: Duration = Duration::from_millis(500);

#[test]
fn only_the_stalled_programs_of_the_work_are_killed() {
    let succeeds = |script: &str| Command::new("sh").args(["-c", script]).output().unwrap().status.success();
    let mut earlier = Command::new("sleep").arg("60").spawn().unwrap();
    let scripts = ["exec sleep 60", "sleep 60; true"];
    let (succeeded, killed) = with_limit(Limit::Stall(PERIOD), || scripts.map(succeeds));
    let has_survived = earlier.try_wait().unwrap().is_none();
    earlier.kill().unwrap();
    earlier.wait().unwrap();
    assert!(has_survived);
    assert_eq!(succeeded, [false, false]);
    assert!(killed.unwrap().to_string().contains(" made no progress"));

    // The limit does not apply to work that starts no program.
    let (_sender, silent) = mpsc::channel::<()>();
    assert!(with_limit(Limit::Stall(PERIOD), || silent.recv_timeout(2 * PERIOD)).1.is_none());
}
