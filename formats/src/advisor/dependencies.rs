//! The dependencies in the files of Composer, npm, pip, Maven, Bundler and Go, and the libraries of a WAR.

use std::sync::LazyLock;

use regex::Regex;
use scp_model::app::Runtime;
use serde_json::Value;

use super::{Scope, report::SourceLine};
use crate::{detect::index::pattern, path};

static REQUIREMENT: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"^\s*['"]?([A-Za-z][\w.-]*)\s*(?:[\[#<>=~!;'"]|$)"#));

static GEM: LazyLock<Regex> = LazyLock::new(|| pattern(r#"^\s*gem[\s(]+['"]([\w-]+)"#));
static GO_MODULE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^\s*(?:require\s+)?(\S+?)(?:/v[0-9]+)?\s+v[0-9]\S*\s*$"));

/// The dependencies that a package declares, in lower case.
pub(super) fn dependencies(scope: &Scope<'_>) -> Vec<(String, SourceLine)> {
    let mut found = Vec::new();
    let json = |file: &str| serde_json::from_str::<Value>(&scope.index.text(file)).unwrap_or_default();
    let mut declare = |file: &str, list: &Value| {
        let names = list.as_object().into_iter().flat_map(|list| list.keys());
        found.extend(names.map(|name| (name.to_lowercase(), scope.place_of(file, &format!("\"{name}\"")))));
    };
    match scope.runtime {
        Some(Runtime::Php) => declare("composer.json", &json("composer.json")["require"]),
        Some(Runtime::Node) => declare("package.json", &json("package.json")["dependencies"]),
        Some(Runtime::Python) => found = python_dependencies(scope),
        Some(Runtime::Java) => {
            for file in scope.index.files.iter().filter(|file| file.ends_with(".jar")) {
                let name = path::file_name(file).trim_end_matches(".jar").to_lowercase();
                let words =
                    name.split('-').take_while(|word| !word.starts_with(|c: char| c.is_ascii_digit()));
                found.push((words.collect::<Vec<_>>().join("-"), SourceLine::file(file)));
            }

            for (line, text) in (1..).zip(scope.index.text("pom.xml").lines()) {
                let name = text.split_once("<artifactId>").and_then(|(_, rest)| rest.split('<').next());
                found.extend(name.map(|name| {
                    (name.to_lowercase(), SourceLine { file: "pom.xml".into(), line: Some(line) })
                }));
            }
        }
        Some(Runtime::Ruby) | None => {
            for (file, syntax) in [("Gemfile", &GEM), ("go.mod", &GO_MODULE)] {
                for (line, text) in (1..).zip(scope.index.text(file).lines()) {
                    let place = SourceLine { file: file.to_owned(), line: Some(line) };
                    found.extend(syntax.captures(text).map(|name| (name[1].to_lowercase(), place)));
                }
            }
        }
        Some(Runtime::Static | Runtime::Oci) => {}
    }

    found
}

fn python_dependencies(scope: &Scope<'_>) -> Vec<(String, SourceLine)> {
    let name = |line: &str| Some(REQUIREMENT.captures(line)?[1].to_lowercase().replace('_', "-"));
    let mut found = Vec::new();
    for file in ["requirements.txt", "requirements/base.txt", "requirements/production.txt"] {
        let text = scope.index.text(file);
        let place = |line| SourceLine { file: file.to_owned(), line: Some(line) };
        found.extend((1..).zip(text.lines()).filter_map(|(line, text)| Some((name(text)?, place(line)))));
    }

    let setup = scope.index.text("setup.py");
    let listed = setup
        .split_once("install_requires")
        .and_then(|(_, rest)| rest.split_once('[')?.1.split_once("\n    ]").or(rest.split_once(']')));
    for item in listed.into_iter().flat_map(|(list, _)| list.split(['"', '\'']).skip(1).step_by(2)) {
        found.extend(name(item).map(|name| (name, scope.place_of("setup.py", item))));
    }

    let project: Option<toml::Table> = scope.index.text("pyproject.toml").parse().ok();
    let listed = project.as_ref().and_then(|project| project.get("project")?.get("dependencies")?.as_array());
    for item in listed.into_iter().flatten().filter_map(toml::Value::as_str) {
        found.extend(name(item).map(|name| (name, scope.place_of("pyproject.toml", item))));
    }

    let poetry = project
        .as_ref()
        .and_then(|project| project.get("tool")?.get("poetry")?.get("dependencies")?.as_table());
    for (item, _) in poetry.into_iter().flatten().filter(|(_, version)| version.get("optional").is_none()) {
        found.extend(name(item).map(|name| (name, scope.place_of("pyproject.toml", item))));
    }

    found
}
