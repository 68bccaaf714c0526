//! Tests that `docs/reference` matches the command line of `scpctl`: an index, and one page for each top-level command.

mod render;

use std::{collections::BTreeMap, fs};

use clap::Command;

use self::render::{REGENERATE, escaped, folder, is_current, is_rewriting, section};

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help")
}

fn with_subcommands(command: &Command, level: usize) -> String {
    section(command, level)
        + &subcommands(command).map(|it| with_subcommands(it, level + 1)).collect::<String>()
}

/// The pages' texts, by file name.
fn pages() -> BTreeMap<String, String> {
    let mut root = scp_cli::command();
    root.build();

    let mut pages = BTreeMap::new();
    let mut index = section(&root, 1) + "## Commands\n\n| command | purpose |\n|---|---|\n";
    for command in subcommands(&root) {
        let (name, about) = (command.get_name(), command.get_about().map(ToString::to_string));
        index += &format!("| [{name}](scpctl-{name}.md) | {} |\n", escaped(&about.unwrap_or_default()));
        let footer = "Every command also takes the [global options](scpctl.md).\n\n";
        pages.insert(format!("scpctl-{name}.md"), with_subcommands(command, 1) + footer);
    }

    pages.insert("scpctl.md".into(), index + "\n");
    pages
}

#[test]
fn the_reference_of_scpctl_is_current() {
    let pages = pages();
    let mut stale: Vec<String> =
        pages.iter().filter(|(name, text)| !is_current(name, text)).map(|(name, _)| name.clone()).collect();
    for entry in fs::read_dir(folder()).expect("docs/reference exists").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with("scpctl") && !pages.contains_key(&name) {
            match is_rewriting() {
                true => fs::remove_file(entry.path()).expect("docs/reference is writable"),
                false => stale.push(name),
            }
        }
    }
    assert!(stale.is_empty(), "stale in docs/reference: {stale:?}. Regenerate it: {REGENERATE}");
}
