//! Two cities with a treaty, under cut links, suspensions and changing policies.

use std::process::Command;

fn run(seed: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_scp-sim"))
        .args(["--two-cities", "--seed", seed, "--replay", "--trace-hash"])
        .output()
        .expect("the simulator runs");
    let told = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{told}");
    told
}

#[test]
fn two_cities_keep_their_treaty_under_faults_and_give_one_trace() {
    let told = run("1");
    for met in ["is suspended", "does not let you ask", "may not be in"] {
        assert!(told.contains(met), "nobody is told {met:?} with this seed: choose another\n{told}");
    }
    assert_eq!(told, run("1"));
}
