//! Live migrations with faults at every step.

#[test]
fn a_migrated_guest_runs_once_and_loses_no_write_whichever_side_fails() {
    let played =
        (1..=12).map(|seed| scp_sim::migration::run(seed).unwrap_or_else(|it| panic!("seed {seed}: {it:?}")));
    let completed: u64 = played.sum();
    assert!(completed >= 50, "only {completed} migrations were completed");
}
