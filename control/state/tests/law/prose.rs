//! The state stores no new prose, and rewords none that a release has stored. `formats/prose.txt` lists the phrases in its sources
//! and in the catalogue entries that it quotes.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use scp_model::{Actor, Command, command::SettingsChange};

use crate::support::World;

/// The texts of these files describe a damaged state, and are never stored.
const EXEMPT: [&str; 3] = ["derived.rs", "invariants.rs", "src/snapshot.rs"];

/// The catalogues of the model in which no entry may be reworded.
const FROZEN: [&str; 2] = ["frozen.rs", "joins.rs"];

/// The string literals with a space, outside comments, tests and `expect`.
fn phrases(source: &str) -> Vec<String> {
    let lines = source.lines().take_while(|line| *line != "#[cfg(test)]").map(str::trim);
    let code: String = lines.filter(|line| !line.starts_with("//")).collect();
    assert!(!code.contains("english"), "the state must not word a message");
    let code = code.replace("\\\"", "'").replace("'\"'", "");
    let parts: Vec<&str> = code.split('"').collect();
    let literals = (1..parts.len()).step_by(2).filter(|at| !parts[at - 1].ends_with("expect("));
    literals.map(|at| format!("\"{}\"", parts[at])).filter(|it| it.contains(' ')).collect()
}

/// The path and the contents of each Rust file below `path`.
fn sources_below(path: &Path) -> Vec<(PathBuf, String)> {
    if path.is_dir() {
        let entries = fs::read_dir(path).expect("the sources are readable");
        entries.flat_map(|entry| sources_below(&entry.expect("an entry").path())).collect()
    } else if path.extension().is_some_and(|it| it == "rs") && !EXEMPT.iter().any(|it| path.ends_with(it)) {
        vec![(path.to_owned(), fs::read_to_string(path).expect("the sources are readable"))]
    } else {
        Vec::new()
    }
}

/// The phrases in the state's sources, in the frozen catalogues, and in any other entry that the state calls.
fn all_phrases() -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let sources = sources_below(&root.join("src"));
    let mut found: Vec<String> = sources.iter().flat_map(|(_, source)| phrases(source)).collect();

    let is_called = |entry: &str| {
        let Some((code, _)) = entry.trim().split_once('(') else { return false };
        let call = format!("texts::{code}(");
        sources.iter().any(|(_, source)| source.contains(&call))
    };
    for (path, catalogue) in sources_below(&root.join("../model/src/texts")) {
        let is_frozen = FROZEN.iter().any(|name| path.ends_with(name));
        let entries = catalogue.lines().filter(|entry| is_frozen || is_called(entry));
        found.extend(entries.flat_map(phrases));
    }

    found
}

#[test]
fn the_state_has_no_new_or_reworded_prose() {
    let found = all_phrases();
    let found: BTreeSet<&str> = found.iter().map(String::as_str).collect();
    let listed: BTreeSet<&str> =
        include_str!("../formats/prose.txt").lines().filter(|it| it.starts_with('"')).collect();
    let (new, gone) = (&found - &listed, &listed - &found);
    assert!(found == listed, "see Errors in CONTRIBUTING.md\nnew: {new:#?}\ngone: {gone:#?}");
}

#[test]
fn the_audit_chain_and_snapshots_hold_the_code_and_no_wording() {
    let mut world = World::new();
    world.run("init");
    for protocol in 2..=4 {
        world.run(&format!("update-node a protocol={protocol}\nraise-level"));
    }
    let mut state = world.state.clone();
    let change = SettingsChange { update_hour: Some(24), ..SettingsChange::default() };
    let root = Actor::Local(world.node("a"));
    let (result, _) = world.apply(Command::ChangeSettings(change), root);
    assert_eq!(
        result.expect_err("a day has no such hour").to_string(),
        "update_hour: 24 is not within 0 to 23"
    );

    let (index, proposal) = world.log.last().expect("the command is logged");
    let link = state.apply(*index, proposal).audit.expect("a rejection is audited");
    for bytes in [link.note, state.to_bytes()] {
        let text = String::from_utf8_lossy(&bytes);
        assert!(text.contains("out_of_range") && !text.contains("within"), "{text}");
    }
}
