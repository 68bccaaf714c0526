//! The files in a tenant's package: code, web server rules, stated logins, and configuration.

use scp_formats::{
    ManifestQuery, Settings,
    advisor::{self, analyse},
    compose, logins, private,
    restrictions::ClosedPaths,
};
use serde_json::Value;

use super::{archives::push, as_text, file_set::FileSet};
use crate::{Parser, Seeds, Target, city::name, seeds};

pub const CODE: Target = Target {
    name: "code",
    sources: &["formats/src/advisor", "formats/src/detect", "formats/src/logins", "formats/src/restrictions"],
    parsers: &[
        Parser::new("advisor", advise, || of_tests(&["advisor.rs", "detection.rs"])).accepting(100),
        Parser::new("web server rules", rules, || of_tests(&["private.rs"])).accepting(10),
        Parser::new("stated logins", stated_logins, || of_tests(&["logins.rs"])).accepting(10),
        Parser::new("private file", private_file, private_seeds).accepting(3),
    ],
};

pub const CONFIGURATION: Target = Target {
    name: "configuration",
    sources: &["formats/src/config", "formats/src/compose"],
    parsers: &[
        Parser::new("settings", |bytes| as_text(bytes, settings), settings_seeds).accepting(20),
        Parser::new("Compose", compose_files, compose_seeds).accepting(10),
        Parser::new(
            "push",
            |bytes| push(&FileSet::decode(bytes).tar()),
            || of_tests(&["compose.rs", "plans.rs"]),
        )
        .accepting(10),
    ],
};

fn of_tests(files: &[&str]) -> Seeds {
    files.iter().flat_map(|file| FileSet::of_tests(file)).map(|set| set.encode()).collect()
}

fn advise(bytes: &[u8]) -> bool {
    let input = advisor::Input {
        name: name("town"),
        files: &FileSet::decode(bytes),
        size_bytes: 0,
        stated: &Settings::default(),
        dump: None,
        omitted_links: &[],
    };
    analyse(&input).map(|analysis| analysis.to_text()).is_ok()
}

/// Returns whether the rules close a path.
fn rules(bytes: &[u8]) -> bool {
    let mut files = FileSet::decode(bytes);
    files.0.entry("index.php".into()).or_default();
    let Ok(detection) = scp_formats::detect(&files, &Settings::default()) else { return false };

    let paths = detection.program(&Settings::default()).closed_paths;
    let closed = ClosedPaths::new(&paths).expect("the supervisor can compile what a push has detected");
    let _ = closed.contains("/private/a.php");
    !closed.is_empty()
}

fn stated_logins(bytes: &[u8]) -> bool {
    let mut input = logins::Input::default();
    for (file, content) in FileSet::decode(bytes).0 {
        let text = String::from_utf8_lossy(&content).into_owned();
        if !logins::is_read(&file) {
            input.jobs.insert(name("job"), text.clone());
            input.own_variables.insert(file.clone());
            input.env.insert(file, text);
        } else if logins::is_relevant(&file, &text) {
            input.files.insert(file, text);
        }
    }

    !logins::find(&input).stated.logins.is_empty()
}

fn private_file(bytes: &[u8]) -> bool {
    let files = FileSet::decode(bytes).0;
    files.iter().any(|(name, content)| private::by_content(name, content).is_some())
}

fn private_seeds() -> Seeds {
    let passwords = seeds::literals("formats/src/private/password.rs");
    let settings = passwords.iter().map(|text| FileSet::from_iter([("settings.json", text)]).encode());
    settings.chain(of_tests(&["private.rs"])).collect()
}

fn settings(text: &str) -> bool {
    let own = scp_formats::parse_toml("scp.toml", text).map(|parsed| parsed.settings.to_toml());
    own.is_ok()
        | scp_formats::parse_manifest("manifest.yml", text, &ManifestQuery::default()).is_ok()
        | scp_formats::parse_procfile(text).is_ok()
        | scp_formats::parse_dotenv(".env", text).is_ok()
}

fn settings_seeds() -> Seeds {
    let manual = seeds::text("docs/app-configuration.md");
    let examples = manual.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    let tested = ["formats/tests/packages/configuration.rs", "formats/src/config/dotenv.rs"];
    examples
        .map(|(_, text)| text.as_bytes().to_vec())
        .chain(tested.into_iter().flat_map(seeds::literals))
        .collect()
}

fn compose_files(bytes: &[u8]) -> bool {
    let files = FileSet::decode(bytes).0;
    compose::read(&|file: &str| Ok(files.get(file).cloned()), "app", &Default::default()).is_ok()
}

/// The cases that the tests compare with Docker Compose.
fn compose_seeds() -> Seeds {
    let cases = seeds::text("formats/tests/packages/compose_cases.jsonl");
    let files = |line: &str| {
        let case: Value = serde_json::from_str(line).expect("a line is JSON");
        let files = case["files"].as_object().expect("a case has files");
        FileSet::from_iter(files.iter().map(|(name, text)| (name, text.as_str().unwrap_or_default())))
            .encode()
    };
    cases.lines().map(files).chain(of_tests(&["compose.rs"])).collect()
}
