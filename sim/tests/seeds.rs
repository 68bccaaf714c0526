//! Runs the simulator in each of its modes with a sample of seeds: no invariant is violated, and a seed gives one trace.

use std::process::Command;

/// Returns the simulator's output, and fails if it found a violation.
fn simulate(arguments: &[&str]) -> String {
    let output =
        Command::new(env!("CARGO_BIN_EXE_scp-sim")).args(arguments).output().expect("the simulator runs");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
}

fn traced(seed: u64, transport: &str) -> String {
    let printed = simulate(&["--seed", &seed.to_string(), "--transport", transport, "--trace-hash"]);
    assert!(printed.starts_with(&format!("seed {seed}\ntrace ")), "{printed}");
    printed
}

fn gives_one_trace(seed: u64, transport: &str) {
    assert_eq!(traced(seed, transport), traced(seed, transport), "seed {seed} gave two traces");
}

macro_rules! seeds {
    ($judge:ident, $transport:literal: $($(#[$why:meta])* $name:ident = $seed:literal,)*) => {
        $($(#[$why])* #[test] fn $name() { $judge($seed, $transport); })*
    };
}

// Regression seeds are here or in the nightly step `seeds`. Each names the bug that it found, possibly with
// an earlier version of the simulator.

/// Regression: a node reported its own new image as gone, and dropped the only replica.
#[test]
fn seed_2_keeps_its_promises_and_gives_one_trace() {
    gives_one_trace(2, "memory");
}

seeds! { gives_one_trace, "memory":
    seed_4_keeps_its_promises_and_gives_one_trace = 4,
    seed_9_keeps_its_promises_and_gives_one_trace = 9,
    seed_17_keeps_its_promises_and_gives_one_trace = 17,
    seed_20_keeps_its_promises_and_gives_one_trace = 20,
}

/// Regression: a name collision between cities' scratch directories consumed extra randomness from the seed.
#[test]
fn seeds_that_run_at_once_give_the_traces_that_they_give_alone() {
    let together = simulate(&["--seeds", "33..35"]);
    for seed in 33..35 {
        let alone = traced(seed, "memory");
        let trace = alone.lines().nth(1).expect("a line with its digest");
        let has_both = |line: &str| line.starts_with(&format!("seed {seed} ")) && line.contains(trace);
        assert!(together.lines().any(has_both), "alone {alone}\ntogether {together}");
    }
}

#[test]
fn a_city_with_slow_disks_and_nodes_keeps_its_promises() {
    simulate(&["--seed", "1", "--nodes", "3", "--slow"]);
}

#[test]
fn a_switch_restart_and_a_cold_start_evacuate_no_vm() {
    simulate(&["--seed", "1", "--nodes", "3", "--quiet", "10", "--outages"]);
}

/// The production mesh: QUIC and TLS over links that lose, delay and duplicate datagrams.
#[test]
fn seed_17_keeps_its_promises_and_gives_one_trace_with_quic() {
    gives_one_trace(17, "quic");
}

seeds! { traced, "quic":
    /// Certificates have expired when the faults begin.
    seed_20_keeps_its_promises_with_quic = 20,
    /// Certificates become due during the run.
    seed_5_keeps_its_promises_with_quic = 5,
    /// Regression: a node renewed its expired certificate during a handshake. For minutes, the peer allowed
    /// only renewal requests on that connection, and neither side reconnected.
    seed_20448_keeps_its_promises_with_quic = 20448,
}

#[test]
fn what_stops_when_a_server_goes_is_what_was_predicted() {
    simulate(&["--departures", "--seeds", "0..2"]);
}

#[test]
fn rollouts_keep_their_promises() {
    simulate(&["--apps", "--seed", "3"]);
}

#[test]
fn hung_processes_are_replaced_and_damaged_members_cost_no_row() {
    let trace = simulate(&["--data-faults", "--seed", "2", "--replay"]);
    for process in ["the head", "the storage daemon", "the gateway", "the database proxy", "the engine"] {
        let is_replaced = |line: &str| line.contains(process) && line.contains("is replaced after");
        assert!(trace.lines().any(is_replaced), "this seed does not hang {process}");
    }

    for damage in ["is deleted", "is truncated", "is restored"] {
        let is_damaged = |line: &str| line.contains("its member of database") && line.contains(damage);
        assert!(trace.lines().any(is_damaged), "with this seed no member {damage}");
    }
}

/// With three of ten seeds, a city starts on an earlier release and is upgraded server by server.
#[test]
fn a_city_is_upgraded_under_all_faults() {
    for seed in ["2", "11"] {
        let told = simulate(&["--seed", seed, "--replay"]);
        assert!(told.contains("is upgraded"), "seed {seed} is of one release: choose another\n{told}");
    }
}

#[test]
fn ten_members_know_an_update_within_a_second_and_a_death_within_three() {
    simulate(&["curve", "--members", "10"]);
}

#[test]
fn a_hundred_members_know_an_update_within_a_second_and_a_death_within_three() {
    simulate(&["curve", "--members", "100"]);
}

/// A member dies every 370 ms, so some observers are always dead but not yet marked down.
#[test]
fn of_thirty_members_that_die_one_after_the_other_each_is_declared_dead_within_three_seconds() {
    simulate(&["curve", "--members", "100", "--deaths-alone", "--deaths", "30"]);
}

fn two_cities(seed: &str) -> String {
    simulate(&["--two-cities", "--seed", seed, "--replay", "--trace-hash"])
}

#[test]
fn two_cities_keep_their_treaty_under_faults() {
    // The refusals that a seed produces change with the code, so run seeds until each has occurred.
    let mut missing = vec!["is suspended", "does not let you ask", "may not be in"];
    // The refusal "may not be in" is rare, so start with a seed that is known to produce all three.
    for seed in (13..17).chain(9..13) {
        let told = two_cities(&seed.to_string());
        missing.retain(|refusal| !told.contains(refusal));
        if missing.is_empty() {
            return;
        }
    }
    panic!("nobody is told {missing:?} with any of these seeds");
}

#[test]
fn the_same_seed_gives_two_cities_the_same_trace() {
    assert_eq!(two_cities("1"), two_cities("1"));
}

fn digest(said: &str) -> &str {
    let line = said.lines().find_map(|line| line.strip_prefix("trace "));
    line.expect("the digest is printed")
}

#[test]
fn a_run_that_is_told_has_the_digest_of_one_that_is_not() {
    let dir = tempfile::tempdir().expect("a directory for the page");
    let path = dir.path().join("run.html");
    let path = path.to_str().expect("it is text");
    let plain = simulate(&["--seed", "2", "--trace-hash"]);
    let told = simulate(&["--seed", "2", "--trace-hash", "--report", "--html", path]);
    assert_eq!(digest(&plain), digest(&told));

    for line in told.lines() {
        assert!(line.chars().count() <= 120, "{line}");
    }
    assert!(told.contains("leads in term 1"), "{told}");
    assert!(told.contains("the city is founded; faults begin"), "{told}");
    assert!(told.contains("every promise was kept"), "{told}");
    assert!(told.contains("VM placed") || told.contains("VMs placed"), "{told}");

    let page = std::fs::read_to_string(path).expect("the page was written");
    assert!(page.contains(digest(&plain)), "the page lacks the digest");
    assert!(page.contains("-- --seed 2 --html run.html"), "the page does not say how to play it again");
    for mark in ["mark leads", "mark fault", "mark vm", "mark op ok", "mark index"] {
        assert!(page.contains(mark), "the page lacks a {mark}");
    }
}
