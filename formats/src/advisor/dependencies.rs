//! The dependencies in the files of Composer, npm, pip, Maven, Bundler and Go, and the libraries of a WAR.

use std::sync::LazyLock;

use regex::Regex;
use scp_model::app::Runtime;
use serde_json::Value;

use super::{Scope, report::SourceLine};
use crate::{detect::index::pattern, path};

/// Captures the name in a Python requirement, such as `Django>=5`.
static REQUIREMENT: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"^\s*['"]?([A-Za-z][\w.-]*)\s*(?:[\[#<>=~!;'"]|$)"#));
/// Captures the name in a line of a Gemfile, such as `gem 'rails'`.
static GEM: LazyLock<Regex> = LazyLock::new(|| pattern(r#"^\s*gem[\s(]+['"]([\w-]+)"#));
/// Captures the module in a line of `go.mod`, without a suffix such as `/v2`.
static GO_MODULE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^\s*(?:require\s+)?(\S+?)(?:/v[0-9]+)?\s+v[0-9]\S*\s*$"));

/// A dependency's name in lower case, and where the package declares it.
type Dependency = (String, SourceLine);

/// The dependencies that a package declares.
pub(super) fn dependencies(scope: &Scope<'_>) -> Vec<Dependency> {
    match scope.runtime {
        Some(Runtime::Php) => in_json(scope, "composer.json", "require"),
        Some(Runtime::Node) => in_json(scope, "package.json", "dependencies"),
        Some(Runtime::Python) => [in_requirements(scope), in_setup_py(scope), in_pyproject(scope)].concat(),
        Some(Runtime::Java) => [bundled_jars(scope), in_lines(scope, "pom.xml", maven_name)].concat(),
        Some(Runtime::Ruby) | None => {
            let gems = in_lines(scope, "Gemfile", |line| captured_name(&GEM, line));
            let modules = in_lines(scope, "go.mod", |line| captured_name(&GO_MODULE, line));
            [gems, modules].concat()
        }
        Some(Runtime::Static | Runtime::Oci) => Vec::new(),
    }
}

/// Reads a JSON file whose object `field` has the dependencies as its keys.
fn in_json(scope: &Scope<'_>, file: &str, field: &str) -> Vec<Dependency> {
    let manifest: Value = serde_json::from_str(&scope.index.text(file)).unwrap_or_default();
    let Some(declared) = manifest[field].as_object() else { return Vec::new() };

    declared.keys().map(|name| (name.to_lowercase(), scope.place_of(file, &format!("\"{name}\"")))).collect()
}

/// Reads a file that has at most one dependency on each line.
fn in_lines(scope: &Scope<'_>, file: &str, name_in: fn(&str) -> Option<String>) -> Vec<Dependency> {
    let text = scope.index.text(file);
    let mut found = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        if let Some(name) = name_in(line) {
            found.push((name, SourceLine { file: file.to_owned(), line: Some(number) }));
        }
    }
    found
}

fn captured_name(syntax: &Regex, text: &str) -> Option<String> {
    Some(syntax.captures(text)?[1].to_lowercase())
}

fn bundled_jars(scope: &Scope<'_>) -> Vec<Dependency> {
    let jars = scope.index.files.iter().filter(|file| file.ends_with(".jar"));
    jars.map(|file| (jar_name(file), SourceLine::file(file))).collect()
}

/// The name of a library without its version: `lib/spring-core-6.1.jar` is `spring-core`.
fn jar_name(file: &str) -> String {
    let stem = path::file_name(file).trim_end_matches(".jar").to_lowercase();
    let words = stem.split('-').take_while(|word| !word.starts_with(|c: char| c.is_ascii_digit()));
    words.collect::<Vec<_>>().join("-")
}

fn maven_name(line: &str) -> Option<String> {
    let (_, rest) = line.split_once("<artifactId>")?;
    rest.split('<').next().map(str::to_lowercase)
}

/// The name in a requirement. Pip treats `_` and `-` as the same character.
fn python_name(requirement: &str) -> Option<String> {
    captured_name(&REQUIREMENT, requirement).map(|name| name.replace('_', "-"))
}

fn python_dependency(scope: &Scope<'_>, file: &str, requirement: &str) -> Option<Dependency> {
    Some((python_name(requirement)?, scope.place_of(file, requirement)))
}

fn in_requirements(scope: &Scope<'_>) -> Vec<Dependency> {
    let files = ["requirements.txt", "requirements/base.txt", "requirements/production.txt"];
    files.into_iter().flat_map(|file| in_lines(scope, file, python_name)).collect()
}

fn in_setup_py(scope: &Scope<'_>) -> Vec<Dependency> {
    let script = scope.index.text("setup.py");
    let Some(list) = install_requires(&script) else { return Vec::new() };

    // Every second piece lies between two quotes.
    let requirements = list.split(['"', '\'']).skip(1).step_by(2);
    requirements.filter_map(|requirement| python_dependency(scope, "setup.py", requirement)).collect()
}

/// The source text of the list `install_requires` in a `setup.py`.
fn install_requires(script: &str) -> Option<&str> {
    let (_, after_keyword) = script.split_once("install_requires")?;
    let (_, after_bracket) = after_keyword.split_once('[')?;

    // Prefer a bracket on a line of its own, because a requirement such as `celery[redis]` has one too.
    let (list, _) = after_bracket.split_once("\n    ]").or(after_keyword.split_once(']'))?;
    Some(list)
}

/// Reads the standard list of `pyproject.toml`, and Poetry's table without its optional dependencies.
fn in_pyproject(scope: &Scope<'_>) -> Vec<Dependency> {
    let file = "pyproject.toml";
    let Ok(manifest) = scope.index.text(file).parse::<toml::Table>() else { return Vec::new() };

    let standard = manifest.get("project").and_then(|project| project.get("dependencies")?.as_array());
    let standard = standard.into_iter().flatten().filter_map(toml::Value::as_str);

    let poetry = manifest.get("tool").and_then(|tool| tool.get("poetry")?.get("dependencies")?.as_table());
    let poetry = poetry
        .into_iter()
        .flatten()
        .filter(|(_, version)| version.get("optional").is_none())
        .map(|(name, _)| name.as_str());

    standard.chain(poetry).filter_map(|requirement| python_dependency(scope, file, requirement)).collect()
}
