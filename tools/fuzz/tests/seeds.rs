//! Runs each fuzz target on its seeds.

use scp_fuzz::TARGETS;

#[test]
fn every_parser_accepts_enough_of_its_seeds() {
    let mut failures = Vec::new();
    for target in TARGETS {
        for (index, parser) in target.parsers.iter().enumerate() {
            let seeds = target.seeds_of(index);
            let accepted = seeds.iter().filter(|seed| target.run(seed)).count();

            let outcome = format!("{}, {}: {accepted} of {} seeds", target.name, parser.name, seeds.len());
            println!("{outcome}");
            if accepted < parser.accepted_min {
                failures.push(outcome);
            }
        }
    }
    assert!(failures.is_empty(), "too few seeds get past the first checks:\n{}", failures.join("\n"));
}
