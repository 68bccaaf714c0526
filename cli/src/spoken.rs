//! Errors in the words of the command line: the API names its fields, and people typed options.

use clap::{ArgMatches, Command, CommandFactory};
use scp_client::problem::Code;

use crate::{args::Cli, error::CliError, output};

/// Ends of fields that say their unit or form, which an option's value says itself.
const UNITS: [&str; 7] = ["_mib", "_percent", "_base64", "_bytes", "_ms", "_s", "_set"];

/// Fields whose option has another name, by the command that is run.
const OTHER_NAMES: [(&str, &str); 10] = [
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
];

/// What the API says about itself, and how it is done here.
const PHRASES: [(&str, &str); 5] = [
    ("repeat it with the same Idempotency-Key", "repeat the command, and nothing is done twice"),
    ("Reads with consistency=stale still work", "What only reads still works with --stale"),
    ("?project=PROJECT (scpctl --project PROJECT)", "--project PROJECT"),
    ("Send a new Idempotency-Key with each new request", "Repeat the command"),
    ("(scpctl login, or POST /v1/tokens) and send Authorization: Bearer TOKEN", "scpctl login"),
];

/// The command that was typed, with its options.
pub fn typed(matches: &ArgMatches) -> Command {
    let mut root = Cli::command();
    root.build();
    let (mut command, mut matches) = (&root, matches);
    while let Some((name, inner)) = matches.subcommand()
        && let Some(found) = command.find_subcommand(name)
    {
        (command, matches) = (found, inner);
    }
    command.clone()
}

/// The option that a field was given with; the field's own name where there is none.
fn option(command: &Command, field: &str) -> String {
    let is_there = |long: &str| command.get_arguments().any(|argument| argument.get_long() == Some(long));
    // Of `grants[0].project`, the list is what was typed.
    if let Some((list, _)) = field.split_once("s[").filter(|(list, _)| is_there(list)) {
        return format!("--{list}");
    }
    let last = field.rsplit('.').next().unwrap_or(field);
    let word = last.split('[').next().unwrap_or(last);
    let word = UNITS.iter().find_map(|unit| word.strip_suffix(unit)).unwrap_or(word).replace('_', "-");
    let single = word.strip_suffix('s').unwrap_or(&word).to_owned();
    let others = OTHER_NAMES.iter().filter(|(name, _)| *name == word).map(|(_, other)| (*other).to_owned());
    let names: Vec<String> = [word.clone(), single].into_iter().chain(others).collect();
    let is_positional = |name: &&String| command.get_positionals().any(|it| it.get_id() == name.as_str());
    match names.iter().find(|long| is_there(long)) {
        Some(long) => format!("--{long}"),
        None => names.iter().find(is_positional).map_or(field, String::as_str).to_owned(),
    }
}

/// The error, as whoever typed that command reads it.
pub fn to_person(mut error: CliError, command: &Command) -> CliError {
    if *error.code == *Code::Invalid.text() {
        for why in &mut error.why {
            if let Some((field, rest)) = why.split_once(": ") {
                let option = option(command, field);
                error.what = with_option(&error.what, field, &option);
                *why = format!("{option}: {}", with_units(field, rest));
            }
        }
    }
    error.remedy = error.remedy.take().or_else(|| error.why.iter().find_map(|why| where_to_look(why)));
    let put = |text: &mut String| {
        PHRASES.iter().for_each(|(api, here)| *text = text.replace(api, here));
    };
    error.why.iter_mut().chain(error.remedy.as_mut()).for_each(put);
    error
}

/// The list to look into, where an option named something that does not exist.
fn where_to_look(why: &str) -> Option<String> {
    let (kind, _) = why.split_once(": there is no ")?.1.split_once(" \"")?;
    let root = Cli::command();
    let noun = root.find_subcommand(kind.replace(' ', "-"))?;
    let list = ["scpctl", noun.get_name(), noun.find_subcommand("list")?.get_name()].join(" ");
    Some(format!("See what there is: {list}"))
}

/// What is said of a field in its unit, in the units that people type.
fn with_units(field: &str, text: &str) -> String {
    if !field.ends_with("_mib") && !field.ends_with("_s") {
        return text.to_owned();
    }
    let shown = |number: u64| {
        if field.ends_with("_mib") { output::mib(number).replace(' ', "") } else { seconds(number) }
    };
    let word = |word: &str| word.parse().map_or_else(|_| word.to_owned(), shown);
    text.replace(" MiB", "MiB").split(' ').map(word).collect::<Vec<_>>().join(" ")
}

fn seconds(number: u64) -> String {
    let units = [(86_400, "d"), (3600, "h"), (60, "m")];
    let unit = units.iter().find(|(length, _)| number != 0 && number.is_multiple_of(*length));
    unit.map_or_else(|| format!("{number}s"), |(length, unit)| format!("{}{unit}", number / length))
}

/// The sentence that lists the fields, with one of them named as it was typed.
fn with_option(text: &str, field: &str, option: &str) -> String {
    let Some((before, list)) = text.split_once("not valid: ") else { return text.to_owned() };
    let named: Vec<&str> = list.split(", ").map(|it| if it == field { option } else { it }).collect();
    format!("{before}not valid: {}", named.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Exit;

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

    #[test]
    fn a_range_is_told_in_units_that_can_be_typed() {
        let range = |field| with_units(field, "must be between 60 and 604800");
        assert_eq!(range("lifetime_s"), "must be between 1m and 7d");
        assert_eq!(range("memory_mib"), "must be between 60MiB and 590.6GiB");
        assert_eq!(range("vcpus"), "must be between 60 and 604800");
    }

    #[test]
    fn the_list_of_what_is_not_valid_has_the_same_words() {
        let error = CliError::new(Exit::Usage, "invalid", "not valid: lifetime_s, name")
            .because("lifetime_s: is too long");
        let error = to_person(error, &command("scpctl token create"));
        assert_eq!(
            (error.what.as_str(), &error.why[..]),
            ("not valid: --expires, name", &["--expires: is too long".to_owned()][..])
        );
    }
}
