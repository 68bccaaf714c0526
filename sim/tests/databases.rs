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
