//! Cities whose clients push applications during the faults.

use std::process::Command;

fn keeps_its_promises(seed: &str) {
    let output = Command::new(env!("CARGO_BIN_EXE_scp-sim"))
        .args(["--apps", "--seed", seed])
        .output()
        .expect("the simulator runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn rollouts_keep_their_promises() {
    keeps_its_promises("3");
}
