//! The demo's first and last line: how long it takes, and what it has shown.

use clap::ValueEnum;

use crate::{args::Part, cargo};

/// How long a part took when it was last measured; `None` if it never was.
pub(super) fn duration(part: Part) -> Option<String> {
    let step = match part {
        Part::Tour => {
            return Some("a first run compiles, and takes about 12 minutes on two cores".into());
        }
        Part::All => "whole-demo".into(),
        Part::Console => "whole-console".into(),
        Part::Upgrade => "package-upgrade".into(),
        other => name(other),
    };

    let results = cargo::read("tools/nightly-results.txt").ok()?;
    let minutes = minutes_of(&step, &results)?;
    Some(format!("this demo last took {minutes} min; compiling can add ten minutes on two cores"))
}

fn minutes_of<'a>(step: &str, results: &'a str) -> Option<&'a str> {
    results.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [name, "passed", _commit, minutes, "min"] if name == step => Some(minutes),
        _ => None,
    })
}

/// What a part has shown, once all of its checks have passed.
pub(super) fn conclusion(part: Part) -> String {
    match part {
        Part::Tour => {
            "A PHP shop and a VM survived the loss of their server: no acknowledged order was lost, and the VM never ran twice."
                .into()
        }
        Part::All => {
            "VMs, networks, volumes and databases survived the loss of a server, and no acknowledged write was lost.".into()
        }
        Part::City => "Three servers formed a city that survives the loss of any one of them.".into(),
        Part::Server => "One server founded a city.".into(),
        other => format!("Every check that `demo {}` ran has passed.", name(other)),
    }
}

fn name(part: Part) -> String {
    part.to_possible_value().expect("no part is skipped").get_name().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_that_passed_gives_a_duration() {
        let results = "# The last result.\ndisaster-s3  passed ea8519b6   12 min\ndisaster  passed dca351b4   11 min\n\
                       legacy  FAILED 152db264    1 min\n";
        assert_eq!(minutes_of("disaster", results), Some("11"));
        assert_eq!(minutes_of("legacy", results), None);
    }
}
