//! Every subcommand that the manual shows is run on real servers: by a table of `tests/inputs`, or by the demo.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use super::{commands_in, files, tree};

/// Returns the subcommand at the start of a text, such as `vm create`, with aliases resolved.
fn subcommand(text: &str) -> Option<String> {
    let mut command = tree();
    let mut names = Vec::new();
    let mut words =
        text.split_whitespace().map(|word| word.trim_matches(|c: char| "`\"'.,;:()]".contains(c)));
    while command.has_subcommands() {
        let word = words.next()?;
        match word.strip_prefix("--") {
            Some(long) => {
                if command
                    .get_arguments()
                    .find(|arg| arg.get_long() == Some(long))?
                    .get_action()
                    .takes_values()
                {
                    words.next();
                }
            }
            None => {
                command = command.find_subcommand(word).filter(|_| word != "help")?;
                names.push(command.get_name());
            }
        }
    }

    Some(names.join(" "))
}

fn named_in(text: &str) -> Vec<String> {
    let commands = commands_in(text).map(|(_, rest)| rest);
    commands
        .filter(|rest| !rest.split([';', '&', '|']).take(1).any(|command| command.contains("--help")))
        .filter_map(subcommand)
        .collect()
}

/// Lists the `scpctl` commands that a table-driven test or its shell helpers run. Expected output and
/// comments are ignored.
fn run_by_table(text: &str) -> Vec<String> {
    let is_expectation =
        |line: &str| ["#", "out ", "err ", "not "].iter().any(|prefix| line.trim_start().starts_with(prefix));
    let run = |line: &str| {
        // The tests' shell helper `shows TEXT ARGS…` runs `scpctl ARGS…`.
        let shown = line.split("shows ").skip(1).filter_map(|rest| {
            let end = rest.chars().next().filter(|first| "'\"".contains(*first)).unwrap_or(' ');
            subcommand(rest.get(1..)?.split_once(end)?.1)
        });

        // The tests' shell helper `db ARGS…` runs `scpctl db ARGS…`.
        let of_databases = line.match_indices(" db ").filter_map(|(at, _)| subcommand(&line[at..]));

        // The tests' shell helper `by USER ARGS…` runs `scpctl ARGS…` as another user, and `in_partner ARGS…`
        // runs it in another city.
        let of_users = line.split(" by ").skip(1).filter_map(|rest| subcommand(rest.split_once(' ')?.1));
        let of_partner = line.split(" in_partner ").skip(1).filter_map(subcommand);
        shown.chain(of_databases).chain(of_users).chain(of_partner).chain(named_in(line)).collect::<Vec<_>>()
    };

    text.lines().filter(|line| !is_expectation(line)).flat_map(run).collect()
}

/// Lists the commands that the demo runs, by searching its source code for arrays of arguments.
fn run_by_demo(source: &str) -> Vec<String> {
    let arrays = source
        .split("[\"")
        .skip(1)
        .map(|rest| rest.lines().next().unwrap_or_default().replace("\", \"", " "));
    arrays.filter_map(|words| subcommand(words.trim_start_matches("scpctl ").split('"').next()?)).collect()
}

fn found(paths: impl IntoIterator<Item = PathBuf>, find: fn(&str) -> Vec<String>) -> BTreeSet<String> {
    paths.into_iter().flat_map(|path| find(&fs::read_to_string(path).expect("a source is text"))).collect()
}

fn files_in(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(folder).expect("the repository can be read");
    entries.map(|entry| entry.expect("an entry can be read").path()).filter(|path| path.is_file())
}

#[test]
fn every_subcommand_of_the_manual_is_run_by_a_table_or_the_demo() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the repository");
    let pages = files_in(&root.join("docs")).chain(files_in(&root.join("docs/operating")));
    let shown = found(pages.chain([root.join("README.md")]), named_in);
    let tables = files_in(&root.join("cli/tests/inputs")).filter(|path| !path.ends_with("main.rs"));
    let mut demo = Vec::new();
    files(&root.join("tools/acceptance/src/demo"), &mut demo);

    let run = &found(tables, run_by_table) | &found(demo, run_by_demo);
    assert!(shown.len() > 100, "only {} were found: the search is broken", shown.len());
    let missing = &shown - &run;
    assert!(missing.is_empty(), "add rows to cli/tests/inputs/manual.txt for {missing:#?}");
}

#[test]
fn only_what_a_row_runs_counts() {
    let table = "# scpctl vm stop a\n$ scpctl --project a vm ls && eventually shows 'a b' node show n1\n  err scpctl vm start a\n\
                 $ scpctl vm reboot --help";
    assert_eq!(run_by_table(table), ["node show", "vm list"]);
    assert_eq!(
        run_by_demo(r#"city.scpctl("n1", &["image", "pull", name]); ["no", "command"]"#),
        ["image pull"]
    );
}
