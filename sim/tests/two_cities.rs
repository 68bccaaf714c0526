//! Simulates two cities with a treaty, under cut links, suspensions and changing policies.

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
    // Which refusals a seed meets changes with the code: seeds are played until each one has occurred.
    let mut missing = vec!["is suspended", "does not let you ask", "may not be in"];
    for seed in 9..17 {
        let told = run(&seed.to_string());
        missing.retain(|refusal| !told.contains(refusal));
        if missing.is_empty() {
            return;
        }
    }
    panic!("nobody is told {missing:?} with any of these seeds");
}

#[test]
fn the_same_seed_gives_two_cities_the_same_trace() {
    assert_eq!(run("1"), run("1"));
}
