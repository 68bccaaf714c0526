//! Runs the scalability curve at small sizes: every guarantee of gossip and failure detection holds.

use std::process::Command;

fn holds(members: &str, more: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_scp-sim"))
        .args(["curve", "--members", members])
        .args(more)
        .output()
        .expect("the simulator runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn ten_members_know_an_update_within_a_second_and_a_death_within_three() {
    holds("10", &[]);
}

#[test]
fn a_hundred_members_know_an_update_within_a_second_and_a_death_within_three() {
    holds("100", &[]);
}

/// One every 370 ms: all the time there are some that are dead, observe others, and do not count as down yet.
#[test]
fn of_thirty_members_that_die_one_after_the_other_each_is_declared_dead_within_three_seconds() {
    holds("100", &["--deaths-alone", "--deaths", "30"]);
}
