//! Checks that every `scpctl …` command in the documents and in the strings and comments of all crates (especially remedies)
//! is valid. The check matches the words after `scpctl` against the command tree: nouns, verbs and options must exist, and
//! surplus arguments are errors.
//!
//! In a document's fenced blocks, a line is exactly one command and must parse as written.

mod run;

use std::{
    path::{Path, PathBuf},
    sync::LazyLock,
};

use clap::{CommandFactory, Parser};
use proc_macro2::{TokenStream, TokenTree};
use scp_model::{
    ApiTokenId, DepartmentId, FlavorId, ImageId, JoinTokenId, KeypairId, ProjectId, Rejection, Subject,
    UserId, VmId,
};

use crate::args::Cli;

/// Words that may follow `scpctl` in a sentence about the program itself.
const PROSE: &[&str] = &[
    "and", "is", "are", "was", "has", "knows", "cannot", "can", "with", "without", "speaks", "repeats",
    "itself", "on", "in", "as", "at", "or", "nor", "says", "needs", "to", "does", "of", "for", "command",
    "that", "types", "against", "asks", "beside", "gives", "makes", "reaches", "would", "will", "calls",
    "WORDS", "…", "...",
];

/// Returns the cached command tree. Building it takes longer than reading a source file.
fn tree() -> &'static clap::Command {
    static TREE: LazyLock<clap::Command> = LazyLock::new(|| {
        let mut root = Cli::command();
        root.build();
        root
    });
    &TREE
}

/// Returns why the command at the start of a text is invalid, if it is.
fn wrong(text: &str) -> Option<String> {
    let mut command = tree();
    let mut taken = 0;
    let mut words = text.split_whitespace();
    while let Some(word) = words.next() {
        let core =
            word.trim_matches(|c: char| "[](){}`\"'.,;:!?*|".contains(c) && !(c == '.' && word == "..."));
        let ends = word.ends_with(|c: char| ".,;:)`\"'!?|".contains(c));

        if core.is_empty() || core.starts_with('#') || word == "|" {
            return None;
        }

        // What follows `--` is another program's command line.
        if matches!(core, "--" | "--help" | "--version") {
            return None;
        }

        if let Some(option) = core.strip_prefix('-') {
            let (name, value) =
                option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value)));
            let found = command.get_arguments().find(|arg| match name.strip_prefix('-') {
                Some(long) => arg.get_long_and_visible_aliases().is_some_and(|names| names.contains(&long)),
                None => arg.get_short() == name.chars().next(),
            });
            let Some(found) = found else {
                return Some(format!("{} has no option {core}", command.get_name()));
            };

            // A full stop after an option's value ends the command.
            let has_value = found.get_action().takes_values() && value.is_none() && !ends;
            if has_value && words.next().is_some_and(|word| word.ends_with('.') && !word.starts_with('.')) {
                return None;
            }
        } else if let Some(sub) = command.find_subcommand(core) {
            command = sub;
        } else if command.has_subcommands() {
            // Accept ordinary prose after `scpctl`, and the placeholder `X` for a subcommand that is only
            // known at run time. A separate test covers the API's remedies.
            let prose = command.get_name() == "scpctl"
                && (core == "X" || word.starts_with('(') || PROSE.contains(&core));
            return (!prose).then(|| format!("{} has no command {core:?}", command.get_name()));
        } else if taken < command.get_positionals().map(places).fold(0, usize::saturating_add) {
            taken += 1;
        } else {
            let value = core.chars().all(|c| c.is_ascii_uppercase() || "-_/".contains(c));
            return value.then(|| format!("{} takes no {core}", command.get_name()));
        }

        if ends {
            return None;
        }
    }

    None
}

fn places(arg: &clap::Arg) -> usize {
    arg.get_num_args().map_or(1, |range| range.max_values())
}

/// Returns the required argument that is missing from a command at the end of a sentence. A user who pastes
/// that command would get an error.
fn lacking(text: &str) -> Option<String> {
    let mut typed = vec!["scpctl"];
    for word in text.split_whitespace() {
        let core = word.trim_end_matches([',', ';', ':', ')', '`', '"', '\'', '!', '?', '.']);
        if matches!(core, "--help" | "--version") {
            return None;
        }
        if core.is_empty() || core.starts_with(['(', '#', '|']) {
            break;
        }

        typed.push(core.trim_matches(['[', ']', '\'']));
        if core != word {
            break;
        }
    }

    let error = tree().clone().try_get_matches_from(&typed).err()?;
    let is_lacking = error.kind() == clap::error::ErrorKind::MissingRequiredArgument;
    is_lacking.then(|| error.to_string().lines().take(2).collect::<Vec<_>>().join(" "))
}

/// Lists the commands in an error's remedy that lack a required argument. Skips commands in backticks or
/// described as "the same", which are not meant to be pasted.
fn lacking_in(text: &str) -> Vec<String> {
    let is_pasted = |(before, _): &(&str, &str)| !before.ends_with(['`', '"']) && !before.ends_with("same ");
    let lacking = |(_, rest): (&str, &str)| Some(format!("scpctl {}: {}", shown(rest), lacking(rest)?));
    commands_in(text).filter(is_pasted).filter_map(lacking).collect()
}

fn shown(text: &str) -> String {
    text.chars().take(60).collect()
}

/// The text before and after each `scpctl ` in a text.
fn commands_in(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.match_indices("scpctl ").filter_map(move |(at, name)| {
        let before = &text[..at];
        let is_other = before.ends_with(|c: char| c.is_alphanumeric() || "/_-".contains(c));
        (!is_other).then(|| (before, text[at + name.len()..].lines().next().unwrap_or_default()))
    })
}

/// Whether a source file's strings are checked as messages for users. Tests and developer tools are exempt.
/// So is the state machine, whose messages are stored in every city and cannot change.
fn is_told(path: &Path) -> bool {
    const OTHERS: [&str; 7] = ["tests", "xtask", "acceptance", "chaos", "servers", "sim", "state"];
    !path.iter().any(|part| OTHERS.iter().any(|other| part == *other))
}

/// Every command in a text, with what is wrong with it.
fn wrong_in(text: &str) -> Vec<String> {
    let wrong = |(_, rest): (&str, &str)| Some(format!("scpctl {}: {}", shown(rest), wrong(rest)?));
    commands_in(text).filter_map(wrong).collect()
}

/// A string literal or doc comment in a source file.
struct Text {
    line: usize,
    value: String,
    /// Whether the text is a doc comment. Commands in comments may be incomplete, because users do not paste them.
    is_doc: bool,
}

/// String literals of a source, doc comments included, with their lines.
fn strings(tokens: TokenStream, is_doc: bool, found: &mut Vec<Text>) {
    for token in tokens {
        match token {
            TokenTree::Group(group) => {
                let first = group.stream().into_iter().next();
                let is_doc = is_doc || matches!(first, Some(TokenTree::Ident(name)) if name == "doc");
                strings(group.stream(), is_doc, found);
            }
            TokenTree::Literal(literal) => {
                let line = literal.span().start().line;
                if let Ok(text) = syn::parse_str::<syn::LitStr>(&literal.to_string()) {
                    found.push(Text { line, value: text.value(), is_doc });
                }
            }
            TokenTree::Ident(_) | TokenTree::Punct(_) => {}
        }
    }
}

/// Replaces `{name}`, `{}` and `{0}` with `X`, since `format!` would put a name there.
fn filled(text: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('{') {
        out.push_str(before);
        match after.split_once('}') {
            Some((name, behind)) if name.chars().all(|c| c.is_alphanumeric() || "_:?.".contains(c)) => {
                out.push('X');
                rest = behind;
            }
            Some(_) | None => {
                out.push('{');
                rest = after;
            }
        }
    }
    out + rest
}

fn wrong_in_rust(source: &str, is_told: bool) -> Vec<String> {
    let tokens = source.parse().expect("the source compiles, so it has tokens");
    let mut found = Vec::new();
    strings(tokens, false, &mut found);

    let told = |Text { line, value, is_doc }: &Text| {
        let line = *line;
        let text = filled(value);
        let lacking = if is_told && !is_doc { lacking_in(&text) } else { Vec::new() };
        wrong_in(&text).into_iter().chain(lacking).map(move |why| format!("{line}: {why}"))
    };
    found.iter().flat_map(told).collect()
}

/// Splits a line as a shell does: text in double quotes is one argument.
fn shell_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (at, part) in line.split('"').enumerate() {
        match at % 2 {
            0 => words.extend(part.split_whitespace().map(str::to_owned)),
            _ => words.push(part.to_owned()),
        }
    }
    words
}

fn wrong_in_markdown(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut fenced = false;
    for (at, line) in text.lines().enumerate() {
        let told = line.trim().trim_start_matches("$ ");
        if told.starts_with("```") {
            fenced = !fenced;
        } else if fenced && told.starts_with("scpctl ") {
            let typed = told.split(" #").next().unwrap_or(told).split(" > ").next().unwrap_or(told);
            if let Err(error) = Cli::try_parse_from(shell_words(typed))
                && !matches!(
                    error.kind(),
                    clap::error::ErrorKind::DisplayHelp | clap::error::ErrorKind::DisplayVersion
                )
            {
                found.push(format!(
                    "{}: {typed}: {}",
                    at + 1,
                    error.to_string().lines().next().unwrap_or_default()
                ));
            }
        } else {
            found.extend(wrong_in(line).into_iter().map(|why| format!("{}: {why}", at + 1)));
        }
    }

    found
}

/// Collects the source files and documents under a folder, skipping build output and hidden entries.
fn files(folder: &Path, found: &mut Vec<PathBuf>) {
    let entries = std::fs::read_dir(folder).expect("the repository can be read");
    for path in entries.map(|entry| entry.expect("an entry can be read").path()) {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let is_build_output = name == "target" && folder.join("Cargo.toml").exists();
        if name.starts_with('.') || is_build_output || name == "node_modules" {
            continue;
        }
        if path.is_dir() {
            files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs" || extension == "md") {
            found.push(path);
        }
    }
}

#[test]
fn every_command_that_is_named_anywhere_can_be_typed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the repository");
    let mut paths = Vec::new();
    files(root, &mut paths);

    let mut found = Vec::new();
    let mut commands = 0;

    // Skip `docs/reference`. It is generated from help texts, which are already checked in the source files.
    let reference = root.join("docs/reference");
    for path in paths.iter().filter(|path| !path.ends_with(file!()) && !path.starts_with(&reference)) {
        let text = std::fs::read_to_string(path).expect("a source is text");
        commands += text.matches("scpctl ").count();

        let wrong = match path.extension().is_some_and(|extension| extension == "md") {
            true => wrong_in_markdown(&text),
            false if text.contains("scpctl ") => {
                wrong_in_rust(&text, is_told(path.strip_prefix(root).unwrap_or(path)))
            }
            false => Vec::new(),
        };
        found.extend(wrong.into_iter().map(|why| format!("{}:{why}", path.display())));
    }

    assert!(commands > 200, "only {commands} were found: the search is broken");
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

#[test]
fn what_cannot_be_typed_is_found() {
    for text in [
        "See it: scpctl frobnicate",
        "scpctl node explode n2",
        "repeat scpctl node remove NAME --hard.",
        "(scpctl node show NAME ANOTHER)",
        "scpctl nodes --colour",
    ] {
        assert_eq!(wrong_in(text).len(), 1, "{text}");
    }

    for text in [
        "scpctl node drain NAME --wait. Then repeat it.",
        "scpctl and scpd are of different releases: compare scpctl --version with scpd --version",
        "An operator makes a new one: scpctl token create",
        "on a node of the city (scpctl status --stale names them)",
        "repeat the same scpctl join in a moment",
        "`scpctl node`: servers",
        "scpctl vm create web --image: which one",
        "/usr/bin/scpctl nonsense",
    ] {
        assert_eq!(wrong_in(text), Vec::<String>::new(), "{text}");
    }
}

#[test]
fn what_lacks_an_argument_is_found() {
    for text in [
        "ask for more: scpctl project quota",
        "what it said: scpctl vm log, and why",
        "(scpctl flavor create a)",
    ] {
        assert_eq!(lacking_in(text).len(), 1, "{text}");
    }

    for text in
        ["scpctl vm log X", "scpctl status", "scpctl node", "scpctl vm delete web --wait. Then repeat it"]
    {
        assert_eq!(lacking_in(text), Vec::<String>::new(), "{text}");
    }
}

#[test]
fn remedies_in_strings_and_examples_in_comments_are_read() {
    let source = r##"
        /// scpctl vm explode
        fn remedy() -> String { format!("Fix it: scpctl node fix {name} \
            --now") }
        const RAW: &str = r#"scpctl node list"#; // scpctl nonsense in a plain comment
    "##;

    let found = wrong_in_rust(source, true);
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found[1].contains("scpctl node fix X --now"), "{found:?}");

    let text = "```sh\nscpctl vm create web --flavor f\nscpctl vm list # all\n```\n`scpctl vm explode`\n";
    assert_eq!(wrong_in_markdown(text).len(), 2, "an image is missing, and a command");
}

#[test]
fn the_remedies_of_every_rejection_can_be_typed() {
    let id = 7;
    let subjects = [
        Subject::City,
        Subject::Node(scp_model::NodeId(7)),
        Subject::JoinToken(JoinTokenId::from_u128(id)),
        Subject::Department(DepartmentId::from_u128(id)),
        Subject::Project(ProjectId::from_u128(id)),
        Subject::User(UserId::from_u128(id)),
        Subject::Keypair(KeypairId::from_u128(id)),
        Subject::Flavor(FlavorId::from_u128(id)),
        Subject::Image(ImageId::from_u128(id)),
        Subject::Vm(VmId::from_u128(id)),
        Subject::ApiToken(ApiTokenId::from_u128(id)),
    ];

    for subject in subjects {
        let by = "vm x".to_owned();
        let state = "deleting".to_owned();
        for rejection in [
            Rejection::NotFound { subject },
            Rejection::NameTaken { kind: subject.kind().into(), name: "web".into() },
            Rejection::InUse { subject, by },
            Rejection::WrongState { subject, state },
        ] {
            let problem = scp_client::v1::Problem::from(rejection);
            let remedy = problem.remedy.unwrap_or_default();
            assert_eq!([wrong_in(&remedy), lacking_in(&remedy)].concat(), Vec::<String>::new());
        }
    }
}

#[test]
fn remedies_about_resources_of_every_kind_can_be_pasted() {
    for kind in scp_model::Kind::ALL {
        let subject =
            Subject::Resource(scp_model::ResourceKey { kind, id: scp_model::ResourceId::from_u128(1) });
        for rejection in [
            Rejection::NotFound { subject },
            Rejection::InUse { subject, by: "vm web".into() },
            Rejection::NameTaken { kind: kind.word().into(), name: "web".into() },
        ] {
            let remedy = scp_client::v1::Problem::from(rejection).remedy.unwrap();
            let command = &remedy[remedy.find("scpctl").unwrap()..];
            assert!(tree().clone().try_get_matches_from(command.split(' ')).is_ok(), "{remedy}");
        }
    }
}
