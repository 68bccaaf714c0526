//! The access rules of the web server that a package comes from: nginx, IIS, or Apache outside `.htaccess`.
//!
//! No such server runs here. A path that it restricted, to whomever, is closed to all visitors. A restriction of the
//! whole site needs a staff rule, and a rule whose paths cannot be determined refuses the push.

mod apache;
pub(crate) mod htaccess;
mod iis;
mod includes;
mod nginx;

use std::{collections::BTreeSet, fs::File, io::Read, path::Path};

use regex::{Regex, RegexBuilder};
use scp_client::input::text::decode_lossy;
use scp_model::{Text, app::serving::ClosedPath};

use crate::{detect::index::is_foreign, path, private::is_in_library, texts};

/// Maximum number of closed paths of an application. Each is tested for each request.
const CLOSED_PATHS_MAX: usize = 100;
/// Memory limit of one compiled pattern.
const PATTERN_BYTES_MAX: usize = 512 << 10;
const FILE_BYTES_MAX: u64 = 1 << 20;
const APACHE_FILES: [&str; 5] =
    ["httpd.conf", "apache.conf", "apache2.conf", "vhost.conf", "000-default.conf"];
const SAMPLE_WORDS: [&str; 3] = ["sample", "example", ".dist"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Restriction {
    pub file: String,
    pub line: Option<usize>,
    pub scope: Scope,
}

/// What a rule restricts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Scope {
    Path {
        /// The path as the rule names it.
        shown: String,
        closed: ClosedPath,
        /// The part of it that the old server denied to everybody, so that no client can depend on it.
        unused: Option<ClosedPath>,
    },
    Site,
    Unknown,
    /// The rules are in an included file that the package lacks.
    Missing(String),
}

/// Whom a rule admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Admits {
    Some,
    Nobody,
}

impl Scope {
    pub(crate) fn of(shown: &str, closed: ClosedPath, admits: Admits) -> Self {
        match ClosedPaths::new([&closed]) {
            Err(_) => Self::Unknown,
            Ok(paths) if paths.contains("/") => Self::Site,
            Ok(_) => {
                let unused = (admits == Admits::Nobody).then(|| closed.clone());
                Self::Path { shown: shown.to_owned(), closed, unused }
            }
        }
    }

    /// A URL path with all that is below it, which the former server showed to some visitors.
    pub(crate) fn of_directory(url: &str) -> Self {
        Self::of(url, matching(format!("^{}(?:/|$)", regex::escape(url))), Admits::Some)
    }

    /// What the rule means for a push, and the remedy.
    pub(crate) fn consequence(&self) -> (Text, Text) {
        match self {
            Self::Path { shown, .. } => {
                (texts::rule_restricts_path_closed(&shown), texts::open_remove_rule())
            }
            Self::Site => (texts::rule_restricts_whole_site(), texts::push_with_staff_or_remove_rule()),
            Self::Unknown => (texts::rule_paths_cannot_be_determined(), texts::name_them_in_simpler_rule()),
            Self::Missing(file) => {
                (texts::included_file_missing(&file), texts::add_included_file_or_remove_line())
            }
        }
    }
}

/// Compiled [`ClosedPath`]s.
pub struct ClosedPaths(Vec<CompiledPath>);

struct CompiledPath {
    patterns: Vec<Regex>,
    except: Option<Regex>,
}

impl ClosedPaths {
    pub fn new<'a>(paths: impl IntoIterator<Item = &'a ClosedPath>) -> Result<Self, regex::Error> {
        let mut compiled = Vec::new();
        for path in paths {
            let patterns = path.patterns.iter().map(|pattern| compile(pattern)).collect::<Result<_, _>>()?;
            let except = path.except.as_deref().map(compile).transpose()?;
            compiled.push(CompiledPath { patterns, except });
        }
        Ok(Self(compiled))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a decoded URL path is closed.
    pub fn contains(&self, path: &str) -> bool {
        self.0.iter().any(|CompiledPath { patterns, except }| {
            patterns.iter().all(|pattern| pattern.is_match(path))
                && !except.as_ref().is_some_and(|except| except.is_match(path))
        })
    }
}

/// Checks the closed paths that a client has sent.
pub fn check(paths: &[ClosedPath]) -> Result<(), Text> {
    let patterns = || paths.iter().flat_map(|path| path.patterns.iter().chain(&path.except));
    if paths.len() > CLOSED_PATHS_MAX || patterns().count() > 4 * CLOSED_PATHS_MAX {
        return Err(texts::too_many_closed_paths(&CLOSED_PATHS_MAX));
    }

    match patterns().find(|pattern| compile(pattern).is_err()) {
        Some(pattern) => Err(texts::not_regular_expression(&format!("{pattern:?}"))),
        None => Ok(()),
    }
}

fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern).dot_matches_new_line(true).size_limit(PATTERN_BYTES_MAX).build()
}

/// Converts a regular expression of PCRE. A negative lookahead, as in `/\.(?!well-known)`, becomes the exception.
pub(crate) fn from_pcre(pattern: &str) -> ClosedPath {
    if let Some((before, rest)) = pattern.split_once("(?!")
        && let Some((excluded, after)) = rest.split_once(')')
        && !excluded.contains('(')
        && !before.contains('|')
    {
        return ClosedPath {
            patterns: vec![format!("{before}{after}")],
            except: Some(format!("{before}(?:{excluded})")),
        };
    }
    matching(pattern.to_owned())
}

pub(crate) fn matching(pattern: String) -> ClosedPath {
    ClosedPath { patterns: vec![pattern], except: None }
}

/// Adds exceptions. One that is not understood is left out, which closes more.
fn with_exceptions(closed: ClosedPath, exceptions: impl IntoIterator<Item = String>) -> ClosedPath {
    // The names of groups must be unique in the joined pattern.
    let group_name = crate::detect::index::pattern(r"\(\?P?<\w+>");
    let valid = exceptions.into_iter().filter(|exception| compile(exception).is_ok());
    let all = closed.except.into_iter().chain(valid);
    let groups: Vec<String> =
        all.map(|exception| format!("(?:{})", group_name.replace_all(&exception, "("))).collect();
    ClosedPath { patterns: closed.patterns, except: (!groups.is_empty()).then(|| groups.join("|")) }
}

/// Finds the restrictions in a package's files. `read` returns a file's text, which is empty if it is missing.
pub(crate) fn find(
    files: &BTreeSet<String>,
    read: &dyn Fn(&str) -> String,
    document_root: &str,
) -> Vec<Restriction> {
    let mut found = Vec::new();
    let mut of_nginx = Vec::new();
    for file in files.iter().filter(|file| !is_in_library(file)) {
        let lower = file.to_ascii_lowercase();
        let name = path::file_name(&lower);
        let is_sample = is_foreign(file) || SAMPLE_WORDS.iter().any(|word| name.contains(word));
        let is_conf = name.contains(".conf");

        let rules = if name == "web.config" {
            iis::read(file, read, document_root)
        } else if is_sample {
            continue;
        } else if (lower.contains("nginx") && is_conf) || path::extension(name) == "nginx" {
            of_nginx.push(file.as_str());
            continue;
        } else if APACHE_FILES.contains(&name) || (lower.starts_with(".bp-config/httpd/") && is_conf) {
            apache::read(&read(file))
        } else if file == "static.json" && has_basic_auth(&read(file)) {
            vec![(None, Scope::Site)]
        } else {
            continue;
        };
        found.extend(rules.into_iter().map(|(line, scope)| Restriction { file: file.clone(), line, scope }));
    }

    found.extend(nginx::read(&of_nginx, files, read));
    found
}

fn has_basic_auth(static_json: &str) -> bool {
    serde_json::from_str::<serde_json::Value>(static_json)
        .is_ok_and(|settings| settings["basic_auth"] == true)
}

/// The paths that the rules in an unpacked package deny to everybody. A release that was pushed before such rules were
/// read loses only these, because clients may use the paths that need a login or an address.
pub fn unused_paths(package: &Path, document_root: &str) -> Vec<ClosedPath> {
    let mut walk = ignore::WalkBuilder::new(package);
    walk.standard_filters(false).filter_entry(|entry| !is_in_library(&entry.file_name().to_string_lossy()));
    let entries = walk.build().flatten().filter(|entry| entry.file_type().is_some_and(|kind| kind.is_file()));
    let files: BTreeSet<String> = entries
        .filter_map(|entry| Some(entry.path().strip_prefix(package).ok()?.to_str()?.to_owned()))
        .collect();

    let read = |name: &str| {
        let mut bytes = Vec::new();
        if files.contains(name)
            && let Ok(file) = File::open(package.join(name))
        {
            // After an error, use the part that was read.
            let _ = file.take(FILE_BYTES_MAX).read_to_end(&mut bytes);
        }
        decode_lossy(&bytes).into_owned()
    };
    let unused = |restriction: Restriction| match restriction.scope {
        Scope::Path { unused, .. } => unused,
        Scope::Site | Scope::Unknown | Scope::Missing(_) => None,
    };
    find(&files, &read, document_root).into_iter().filter_map(unused).take(CLOSED_PATHS_MAX).collect()
}
