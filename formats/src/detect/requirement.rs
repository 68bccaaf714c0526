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

impl Requirement {
    /// Whether any release of a series, such as `8.4` or `20`, meets the constraint. A runtime always has its series' newest patches.
    pub fn admits(&self, series: &str) -> bool {
        let series = numbers(series);
        let named = NUMBER.find_iter(&self.constraint).map(|found| numbers(found.as_str()));
        named.filter(|version| version.starts_with(&series)).chain([series.clone()]).any(|version| {
            [0, 99].into_iter().any(|rest| {
                constraint::admits(
                    &self.constraint,
                    std::array::from_fn(|at| *version.get(at).unwrap_or(&rest)),
                )
            })
        })
    }

    /// Whether the requirement needs a later series than `series`.
    pub fn needs_later(&self, series: &str) -> bool {
        let series = numbers(series);
        constraint::needs_later(&self.constraint, std::array::from_fn(|at| *series.get(at).unwrap_or(&99)))
    }
}

/// Finds the package's version requirement. A file that names one version takes precedence over one that
/// gives a range.
pub(super) fn find(index: &Index<'_>, runtime: Runtime) -> Option<Requirement> {
    let stated = |file: &str, constraint: &str| {
        let constraint: String = constraint.trim().chars().filter(|c| !c.is_control()).take(100).collect();
        NUMBER.is_match(&constraint).then(|| Requirement { file: file.into(), constraint })
    };

    let pinned = |file: &str| {
        let text = index.text(file);
        let line = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'))?;
        stated(file, NUMBER.find(line)?.as_str())
    };

    let json = |file: &str, table: &str, key: &str| {
        stated(file, serde_json::from_str::<Value>(&index.text(file)).ok()?[table][key].as_str()?)
    };
    let matched =
        |file: &str, regex: &Regex| stated(file, &regex.captures(&index.text(file))?[1].replace("~>", "~"));
    match runtime {
        Runtime::Php => json("composer.json", "require", "php"),
        Runtime::Python => {
            let lists = ["pyproject.toml", "setup.cfg", "setup.py"];
            let range = || lists.into_iter().find_map(|file| matched(file, &PYTHON_REQUIRES));
            let django = || {
                let file = ["requirements.txt", "pyproject.toml"]
                    .into_iter()
                    .find(|file| DJANGO_6.is_match(&index.text(file)));
                stated(file?, ">=3.12")
            };
            pinned(".python-version").or_else(|| pinned("runtime.txt")).or_else(range).or_else(django)
        }
        Runtime::Node => pinned(".node-version")
            .or_else(|| pinned(".nvmrc"))
            .or_else(|| json("package.json", "engines", "node")),
        Runtime::Ruby => pinned(".ruby-version").or_else(|| matched("Gemfile", &GEMFILE_RUBY)),
        // Only a minimum is required, because later Java versions run code compiled for earlier ones.
        Runtime::Java => java(index).and_then(|(release, file)| stated(&file, &format!(">={release}"))),
        Runtime::Static | Runtime::Oci => None,
    }
}

/// The highest release of Java that the classes or `system.properties` name, with its file.
fn java(index: &Index<'_>) -> Option<(u32, String)> {
    // Skip the classes that a multi-release JAR has for later versions, which are only alternatives.
    let classes =
        index.files.iter().filter(|file| file.ends_with(".class") && !file.contains("META-INF/versions/"));
    let compiled = classes.take(CLASSES_READ_MAX).filter_map(|file| match index.bytes(file)[..] {
        [0xca, 0xfe, 0xba, 0xbe, _, _, high, low, ..] => {
            Some((u16::from_be_bytes([high, low]).checked_sub(CLASS_VERSION_BASE)?.into(), file.to_string()))
        }
        _ => None,
    });

    let properties = index.text("system.properties");
    let line = properties.lines().find(|line| line.trim_start().starts_with("java.runtime.version"));
    let named = line
        .and_then(|line| Some((*numbers(NUMBER.find(line)?.as_str()).first()?, "system.properties".into())));
    compiled.chain(named).max()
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
