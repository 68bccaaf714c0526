//! Finds the language version that a package requires.

use std::sync::LazyLock;

use regex::Regex;
use scp_model::app::Runtime;
use serde_json::Value;

use super::{
    constraint,
    index::{Index, pattern},
};

/// A class file's major version equals its Java release plus this.
const CLASS_VERSION_BASE: u16 = 44;
/// Maximum class files read. A sample suffices, because one compiler has written all of an application's own
/// classes.
const CLASSES_READ_MAX: usize = 200;

static PYTHON_REQUIRES: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"(?m)^[^#\n]*?\b(?:python_requires|requires-python|python)\s*=\s*['"]?([<>=~^!][0-9<>=~^!.,* |]+)"#,
    )
});
static DJANGO_6: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"(?im)^[ \t]*['"]?django(?:\[[^\]]*\])?\s*(?:==|>=|~=)\s*6\b"#));
static GEMFILE_RUBY: LazyLock<Regex> = LazyLock::new(|| pattern(r#"(?m)^\s*ruby\s+['"]([^'"]+)['"]"#));
static NUMBER: LazyLock<Regex> = LazyLock::new(|| pattern(r"[0-9]+(?:\.[0-9]+){0,2}"));

/// A version constraint in the notation of Composer, npm and pip, and the file that declares it.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Requirement {
    pub file: String,
    pub constraint: String,
}

fn numbers(version: &str) -> Vec<u32> {
    version.split('.').filter_map(|part| part.parse().ok()).take(3).collect()
}

/// Pads a version to three numbers with `filler`.
fn padded(version: &[u32], filler: u32) -> [u32; 3] {
    std::array::from_fn(|position| *version.get(position).unwrap_or(&filler))
}

impl Requirement {
    /// Whether any release of a series, such as `8.4` or `20`, meets the constraint. A runtime always has its series' newest patches.
    pub fn admits(&self, series: &str) -> bool {
        let series = numbers(series);
        let named = NUMBER.find_iter(&self.constraint).map(|found| numbers(found.as_str()));
        let named_in_series = named.filter(|version| version.starts_with(&series));

        // Try the first and the last release of the series, and of each of its versions that the constraint names.
        named_in_series.chain([series.clone()]).any(|version| {
            constraint::admits(&self.constraint, padded(&version, 0))
                || constraint::admits(&self.constraint, padded(&version, 99))
        })
    }

    /// Whether the requirement needs a later series than `series`.
    pub fn needs_later(&self, series: &str) -> bool {
        let series = numbers(series);
        constraint::needs_later(&self.constraint, padded(&series, 99))
    }
}

/// Finds the package's version requirement. A file that names one version takes precedence over one that
/// gives a range.
pub(super) fn find(index: &Index<'_>, runtime: Runtime) -> Option<Requirement> {
    match runtime {
        Runtime::Php => from_json(index, "composer.json", "require", "php"),
        Runtime::Python => from_version_file(index, ".python-version")
            .or_else(|| from_version_file(index, "runtime.txt"))
            .or_else(|| from_python_metadata(index))
            .or_else(|| from_django_version(index)),
        Runtime::Node => from_version_file(index, ".node-version")
            .or_else(|| from_version_file(index, ".nvmrc"))
            .or_else(|| from_json(index, "package.json", "engines", "node")),
        Runtime::Ruby => from_version_file(index, ".ruby-version")
            .or_else(|| from_pattern(index, "Gemfile", &GEMFILE_RUBY)),
        Runtime::Java => {
            // Only a minimum is required, because later Java versions run code compiled for earlier ones.
            let (release, file) = java(index)?;
            from_constraint(&file, &format!(">={release}"))
        }
        Runtime::Static | Runtime::Oci => None,
    }
}

/// Returns `None` if the constraint names no version.
fn from_constraint(file: &str, constraint: &str) -> Option<Requirement> {
    let constraint: String = constraint.trim().chars().filter(|c| !c.is_control()).take(100).collect();
    NUMBER.is_match(&constraint).then(|| Requirement { file: file.into(), constraint })
}

/// Reads a file that holds only a version, such as `.nvmrc`.
fn from_version_file(index: &Index<'_>, file: &str) -> Option<Requirement> {
    let text = index.text(file);
    let line = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'))?;
    from_constraint(file, NUMBER.find(line)?.as_str())
}

fn from_json(index: &Index<'_>, file: &str, table: &str, key: &str) -> Option<Requirement> {
    let json: Value = serde_json::from_str(&index.text(file)).ok()?;
    from_constraint(file, json[table][key].as_str()?)
}

/// Takes the constraint from the first group of `regex`.
fn from_pattern(index: &Index<'_>, file: &str, regex: &Regex) -> Option<Requirement> {
    let text = index.text(file);
    let found = regex.captures(&text)?;
    from_constraint(file, &found[1].replace("~>", "~"))
}

fn from_python_metadata(index: &Index<'_>) -> Option<Requirement> {
    let files = ["pyproject.toml", "setup.cfg", "setup.py"];
    files.into_iter().find_map(|file| from_pattern(index, file, &PYTHON_REQUIRES))
}

/// Django 6 needs Python 3.12.
fn from_django_version(index: &Index<'_>) -> Option<Requirement> {
    let files = ["requirements.txt", "pyproject.toml"];
    let file = files.into_iter().find(|file| DJANGO_6.is_match(&index.text(file)))?;
    from_constraint(file, ">=3.12")
}

/// The highest release of Java that the classes or `system.properties` name, with its file.
fn java(index: &Index<'_>) -> Option<(u32, String)> {
    // Skip the classes that a multi-release JAR has for later versions, which are only alternatives.
    let classes =
        index.files.iter().filter(|file| file.ends_with(".class") && !file.contains("META-INF/versions/"));
    let compiled = classes.take(CLASSES_READ_MAX).filter_map(|file| {
        let release = release_of_class(&index.bytes(file))?;
        Some((release, file.to_string()))
    });

    let named = release_in_properties(&index.text("system.properties"));
    compiled.chain(named.map(|release| (release, "system.properties".to_owned()))).max()
}

fn release_of_class(class: &[u8]) -> Option<u32> {
    let [0xca, 0xfe, 0xba, 0xbe, _, _, high, low, ..] = *class else { return None };
    let major_version = u16::from_be_bytes([high, low]);
    major_version.checked_sub(CLASS_VERSION_BASE).map(u32::from)
}

fn release_in_properties(properties: &str) -> Option<u32> {
    let line = properties.lines().find(|line| line.trim_start().starts_with("java.runtime.version"))?;
    numbers(NUMBER.find(line)?.as_str()).first().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_is_admitted_if_one_of_its_releases_is() {
        let cases = [
            ("^8.3", "8.4", "8.2"),
            ("~8.2.0", "8.2", "8.4"),
            (">=7.1 <8.2.5", "8.2", "8.4"),
            ("3.13.1", "3.13", "3.11"),
            ("3.1", "3.1", "3.11"),
            (">=3.12,<4", "3.13", "3.11"),
            ("20.11.1", "20", "18"),
            (">=20.9.0", "20", "18"),
            ("18.x || 22.x", "18", "20"),
            (">=21", "21", "17"),
        ];

        for (constraint, admitted, refused) in cases {
            let it = Requirement { file: String::new(), constraint: constraint.into() };
            assert!(it.admits(admitted) && !it.admits(refused), "{constraint}");
        }
    }
}
