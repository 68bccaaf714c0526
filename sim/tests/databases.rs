//! Simulates cities whose databases survive many power cuts.

use std::process::Command;

/// Members that all had to leave their servers handed the primary to each other without end.
#[test]
fn a_primary_stays_while_no_other_member_can() {
    let output = Command::new(env!("CARGO_BIN_EXE_scp-sim"))
        .args(["--databases", "--seed", "18"])
        .output()
        .expect("the simulator runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn hung_processes_are_replaced_and_damaged_members_cost_no_row() {
    let output = Command::new(env!("CARGO_BIN_EXE_scp-sim"))
        .args(["--data-faults", "--seed", "1", "--replay"])
        .output()
        .expect("the simulator runs");
    let trace = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{trace}");
    for process in ["the head", "the storage daemon", "the gateway", "the database proxy", "the engine"] {
        let is_replaced = |line: &str| line.contains(process) && line.contains("is replaced after");
        assert!(trace.lines().any(is_replaced), "this seed does not hang {process}");
    }
    for damage in ["is deleted", "is truncated", "is restored"] {
        let is_damaged = |line: &str| line.contains("its member of database") && line.contains(damage);
        assert!(trace.lines().any(is_damaged), "with this seed no member {damage}");
    }
}
