//! Tests that a panic in Raft ends the process, so that its service manager restarts it.

use std::{os::unix::process::ExitStatusExt, process::Command};

use crate::site::{PATIENCE, Site};

/// Environment variable that marks the child process, which is expected to exit.
const CHILD: &str = "SCP_TEST_PANICS_IN_AGREEMENT";
const TEST: &str = "panics::a_node_whose_agreement_panics_ends_its_process";
const SIGABRT: i32 = 6;

#[test]
fn a_node_whose_agreement_panics_ends_its_process() {
    if std::env::var_os(CHILD).is_some() {
        return tokio::runtime::Runtime::new().expect("a runtime starts").block_on(panic_in_agreement());
    }

    let own = std::env::current_exe().expect("this program has a path");
    let child = Command::new(own).args(["--exact", TEST, "--nocapture"]).env(CHILD, "1").output();
    let child = child.expect("it starts once more");
    let said = String::from_utf8_lossy(&child.stderr);
    assert_eq!(child.status.signal(), Some(SIGABRT), "{said}");
    assert!(said.contains("Raft panicked"), "{said}");
}

/// Commits an invalid log entry, which makes Raft panic.
async fn panic_in_agreement() {
    let site = Site::new();
    let server = site.found(site.server(1).await).await;
    let member = server.daemon.member().expect("it founded the city");
    let entry = scp_codec::to_versioned(2, &"nonsense", 16).expect("a word encodes");
    let _ = member.proposer.raft.write(entry.into()).await;
    tokio::time::sleep(PATIENCE).await;
}
