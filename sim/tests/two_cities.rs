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
fn two_cities_keep_their_treaty_under_faults() {
    let told = run("9");
    for met in ["is suspended", "does not let you ask", "may not be in"] {
        assert!(told.contains(met), "nobody is told {met:?} with this seed: choose another\n{told}");
    }
}

#[test]
fn the_same_seed_gives_two_cities_the_same_trace() {
    assert_eq!(run("1"), run("1"));
}
