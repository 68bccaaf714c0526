//! Tests rolling upgrades: in three of ten seeds, a city starts on an earlier release and is upgraded server by server.

use std::process::Command;

#[test]
fn a_city_is_upgraded_under_all_faults() {
    for seed in ["2", "11"] {
        let output = Command::new(env!("CARGO_BIN_EXE_scp-sim"))
            .args(["--seed", seed, "--replay"])
            .output()
            .expect("the simulator runs");
        let told = String::from_utf8_lossy(&output.stdout);
        assert!(told.contains("is upgraded"), "seed {seed} is of one release: choose another\n{told}");
        assert!(output.status.success(), "{told}");
    }
}
