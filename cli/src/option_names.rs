//! The API names invalid fields; the user typed options. This module finds the option for each field.

use clap::{ArgMatches, Command, CommandFactory};
use scp_client::v1::{InvalidField, Problem};

use crate::{args::Cli, error::CliError, output, problem};

/// Suffixes of API fields that give a unit or encoding. Options omit them, because the value has the unit.
const UNITS: [&str; 7] = ["_mib", "_percent", "_base64", "_bytes", "_ms", "_s", "_set"];

/// API fields whose command-line option has a different name. Which entry applies depends on the command.
const OTHER_NAMES: [(&str, &str); 16] = [
    ("background-mib", "background-rate"),
    ("maintenance", "for"),
    ("folder", "to"),
    ("image", "from-image"),
    ("add", "rules"),
    ("remove", "rules"),
    ("lifetime", "expires"),
    ("disk", "disk-size"),
    ("size", "disk"),
    ("city-roles", "city"),
    ("project", "in"),
    ("members", "replicas"),
    ("chain", "certificate"),
    ("add-members", "member"),
    ("exceptions", "except"),
    ("trusted-proxies", "trusted-proxy"),
];

/// The command that was typed, with its options.
pub fn typed(matches: &ArgMatches) -> Command {
    let mut root = Cli::command();
    root.build();

    let mut command = &root;
    let mut matches = matches;
    while let Some((name, inner)) = matches.subcommand()
        && let Some(found) = command.find_subcommand(name)
    {
        command = found;
        matches = inner;
    }

    command.clone()
}

/// The option through which a field was given, or the field's own name if there is none.
fn option(command: &Command, field: &str) -> String {
    let has_option = |long: &str| command.get_arguments().any(|argument| argument.get_long() == Some(long));
    // Map a field inside a list, such as `grants[0].project`, to the list's option, `--grant`.
    if let Some((list, _)) = field.split_once("s[").filter(|(list, _)| has_option(list)) {
        return format!("--{list}");
    }

    let names = candidate_names(field);
    let is_positional = |name: &&String| command.get_positionals().any(|arg| arg.get_id() == name.as_str());
    match names.iter().find(|long| has_option(long)) {
        Some(long) => format!("--{long}"),
        None => names.iter().find(is_positional).map_or(field, String::as_str).to_owned(),
    }
}

/// The names that a field's option may have, in order of preference.
fn candidate_names(field: &str) -> Vec<String> {
    // Reduce a path such as `resources.memory_mib` or `keypairs[0]` to its last word, without index and unit.
    let path = field.replace("staff_only.", "staff_");
    let last = path.rsplit('.').next().unwrap_or(field);
    let without_index = last.split('[').next().unwrap_or(last);
    let without_unit =
        UNITS.iter().find_map(|unit| without_index.strip_suffix(unit)).unwrap_or(without_index);
    let word = without_unit.replace('_', "-");

    let singular = word.strip_suffix('s').unwrap_or(&word).to_owned();
    let mut names = vec![word.clone(), singular];
    for (name, other) in OTHER_NAMES {
        if name == word {
            names.push(other.to_owned());
        }
    }
    names
}

/// Names the options, in place of the API's fields, in an error about invalid fields.
pub fn in_error(mut error: CliError, command: &Command) -> CliError {
    let Some(problem) = error.problem.take().filter(|problem| !problem.invalid.is_empty()) else {
        return error;
    };

    let as_typed = |field: &InvalidField| InvalidField {
        field: option(command, &field.field),
        why: why(field).into(),
        ..field.clone()
    };
    let renamed = Problem::invalid(problem.invalid.iter().map(as_typed).collect());

    // In `why`, the lines about invalid fields come after the optional line with the reason.
    let lines = error.why.iter_mut().skip(problem.reason.iter().count());
    for (line, invalid) in lines.zip(&renamed.invalid) {
        *line = problem::field_line(invalid);
    }

    // Replace the summary too, unless it says more than the list of fields.
    if Problem::invalid(problem.invalid).detail == error.what {
        error.what = renamed.detail.into();
    }

    error
}

/// Explains why a field is invalid. A range is shown in the units that users type.
fn why(invalid: &InvalidField) -> String {
    let shown: fn(u64) -> String = match invalid.field.rsplit_once('_') {
        Some((_, "mib")) => |mib| output::mib(mib).replace(' ', ""),
        Some((name, "s")) if !name.ends_with("_mib") => seconds,
        _ => return invalid.why.to_string(),
    };

    match (invalid.min, invalid.max) {
        (Some(min), Some(max)) => format!("must be between {} and {}", shown(min), shown(max)),
        _ => invalid.why.to_string(),
    }
}

pub fn seconds(number: u64) -> String {
    let units = [(86_400, "d"), (3600, "h"), (60, "m")];
    let unit = units.iter().find(|(length, _)| number != 0 && number.is_multiple_of(*length));
    match unit {
        Some((length, unit)) => format!("{}{unit}", number / length),
        None => format!("{number}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(words: &str) -> Command {
        typed(&Cli::command().get_matches_from(words.split(' ')))
    }

    #[test]
    fn a_field_is_named_as_it_was_typed() {
        for (words, field, expected) in [
            ("scpctl token create", "lifetime_s", "--expires"),
            ("scpctl login", "lifetime_s", "--lifetime"),
            ("scpctl overcommit set --vcpus 100", "vcpus_percent", "--vcpus"),
            ("scpctl flavor create a --vcpus 1 --memory 1G --disk 1G", "resources.memory_mib", "--memory"),
            ("scpctl vm create a --image b", "keypairs[0]", "--keypair"),
            ("scpctl vm create a --image b", "disk_mib", "--disk"),
            ("scpctl vm create a --image b", "name", "name"),
            ("scpctl user create a", "grants[1].project", "--grant"),
            ("scpctl volume resize a 1G", "size_mib", "size"),
        ] {
            assert_eq!(option(&command(words), field), expected, "{words}");
        }
    }

    fn outside(field: &str) -> InvalidField {
        let why = "in any words".into();
        InvalidField { field: field.into(), why, min: Some(60), max: Some(604_800), remedy: None }
    }

    #[test]
    fn a_range_is_shown_in_units_that_can_be_typed() {
        assert_eq!(why(&outside("lifetime_s")), "must be between 1m and 7d");
        assert_eq!(why(&outside("memory_mib")), "must be between 60MiB and 590.6GiB");
        assert_eq!(why(&outside("vcpus")), "in any words");
    }

    #[test]
    fn the_summary_and_the_lines_name_the_same_options() {
        let error = problem::from_problem(Problem::invalid(vec![outside("lifetime_s"), outside("name")]));
        let error = in_error(error, &command("scpctl token create"));
        assert_eq!(error.what, "not valid: --expires, name");
        assert_eq!(error.why, ["--expires: must be between 1m and 7d", "name: in any words"]);
    }
}
