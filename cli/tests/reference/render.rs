//! Renders a clap command as Markdown, and compares it with its page in `docs/reference`. The test of `scpd` uses this too.

use std::{
    fs,
    path::{Path, PathBuf},
};

use clap::{Arg, Command};

/// Regenerates the pages of both programs.
pub const REGENERATE: &str = "REWRITE=1 cargo test --workspace --test reference";

pub fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference")
}

pub fn is_rewriting() -> bool {
    std::env::var_os("REWRITE").is_some()
}

/// Whether the reference page `name` equals `text`. If the environment variable `REWRITE` is set, the page is overwritten first.
pub fn is_current(name: &str, text: &str) -> bool {
    let (path, text) =
        (folder().join(name), format!("{text}<!-- Generated from the help texts by: {REGENERATE} -->\n"));
    if is_rewriting() {
        fs::write(&path, &text).expect("docs/reference is writable");
    }
    fs::read_to_string(path).is_ok_and(|page| page == text)
}

/// A command's heading, usage, description and arguments. Global options are listed only for the program itself.
pub fn section(command: &Command, level: usize) -> String {
    let name = command.get_bin_name().unwrap_or(command.get_name());
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    let (summary, details) = about.split_once("\n\n").unwrap_or((&about, ""));
    let mut text = format!("{} {name}\n\n{}\n\n", "#".repeat(level), escaped(summary));
    let aliases: Vec<String> = command.get_visible_aliases().map(|alias| format!("`{alias}`")).collect();
    if !aliases.is_empty() {
        text += &format!("Aliases: {}\n\n", aliases.join(", "));
    }

    // Put the description in a code block, because it is laid out for a terminal, with indented examples.
    let usage = command.clone().render_usage();
    text += &format!("```text\n{}\n```\n\n", format!("{usage}\n\n{details}").trim_end());

    let is_listed = |arg: &&Arg| {
        let is_inherited = arg.is_global_set() || ["help", "version"].contains(&arg.get_id().as_str());
        !arg.is_hide_set() && (!is_inherited || !name.contains(' '))
    };

    let rows: String = command.get_arguments().filter(is_listed).map(row).collect();
    if !rows.is_empty() {
        text += &format!("| argument | meaning |\n|---|---|\n{rows}\n");
    }

    text
}

fn row(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let mut meaning = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut add = |label: &str, values: Vec<String>| {
        if !values.is_empty() {
            meaning += &format!(" [{label}: {}]", values.join(", "));
        }
    };

    if arg.get_action().takes_values() {
        let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
        let described = values.map(|value| match value.get_help() {
            Some(help) => format!("`{}` ({help})", value.get_name()),
            None => format!("`{}`", value.get_name()),
        });
        add("values", described.filter(|_| !arg.is_hide_possible_values_set()).collect());
        add("default", arg.get_default_values().iter().map(|it| it.to_string_lossy().into_owned()).collect());
    }

    add(
        "alias",
        arg.get_visible_aliases().unwrap_or_default().iter().map(|it| format!("`--{it}`")).collect(),
    );

    let variable = arg.get_env().filter(|_| !arg.is_hide_env_set());
    add("env", variable.iter().map(|it| it.to_string_lossy().into_owned()).collect());
    format!("| {short}`{}` | {} |\n", arg.to_string().replace('|', "\\|"), escaped(&meaning))
}

/// Joins a text into one line, and escapes the characters that Markdown would interpret.
pub fn escaped(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    line.replace('|', "\\|").replace('*', "\\*").replace('<', "\\<")
}
