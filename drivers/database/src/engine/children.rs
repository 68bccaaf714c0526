//! Kills the children of a hung engine. PostgreSQL's children normally exit with the postmaster, but hung ones keep its shared
//! memory, and neither a new postmaster nor `pg_rewind` starts while that is in use.

use std::{fs, time::Duration};

use rustix::process::{Pid, Signal, kill_process};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Kills the children of `parent`, and returns when they have exited. It leaves `parent` stopped, so that it starts no others.
pub(super) async fn kill(parent: Pid) {
    let _ = kill_process(parent, Signal::STOP);
    let id = parent.as_raw_nonzero();
    let list = fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap_or_default();
    let children: Vec<Pid> = list.split(' ').filter_map(|child| Pid::from_raw(child.parse().ok()?)).collect();
    for child in &children {
        let _ = kill_process(*child, Signal::KILL);
    }

    // Check `cwd`, because an exiting process releases its working directory only after its memory and its
    // files.
    let is_alive = |child: &Pid| fs::read_link(format!("/proc/{}/cwd", child.as_raw_nonzero())).is_ok();
    while children.iter().any(is_alive) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead, BufReader},
        process::{Command, Stdio},
    };

    use super::*;

    #[tokio::test]
    async fn a_stopped_child_does_not_outlive_its_engine() {
        let mut shell = Command::new("sh");
        shell.args(["-c", "sleep 60 & kill -STOP $!; echo $!; wait"]).stdout(Stdio::piped());

        let (mut parent, mut child) = (shell.spawn().expect("sh runs"), String::new());
        BufReader::new(parent.stdout.take().expect("a pipe")).read_line(&mut child).expect("it prints");
        kill(Pid::from_child(&parent)).await;
        let memory = fs::read(format!("/proc/{}/maps", child.trim())).unwrap_or_default();
        parent.kill().and_then(|()| parent.wait()).expect("it ends");
        assert!(memory.is_empty());
    }
}
