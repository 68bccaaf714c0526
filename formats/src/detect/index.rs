//! Look-ups in a package's list of files.

use std::collections::BTreeSet;

use regex::Regex;
use scp_client::input::text::decode_lossy;

use super::Files;
use crate::{path, private::ReadSeek};

/// Directories that hold third-party code, or code that does not run in production.
const FOREIGN: [&str; 20] = [
    "vendor",
    "node_modules",
    "bower_components",
    "site-packages",
    "third_party",
    "third-party",
    "3rdparty",
    "3rdParty",
    "test",
    "tests",
    "Tests",
    "_test",
    "testdata",
    "__tests__",
    "fixtures",
    "doc",
    "docs",
    "example",
    "examples",
    ".github",
];

pub(crate) struct Index<'a> {
    source: &'a dyn Files,
    pub files: BTreeSet<String>,
    pub directories: BTreeSet<String>,
}

impl<'a> Index<'a> {
    pub fn new(source: &'a dyn Files) -> Self {
        let mut index = Self { source, files: BTreeSet::new(), directories: BTreeSet::new() };
        for name in source.list() {
            // The parent of "a/b/" is "a/b".
            let mut directory = path::parent(&name);
            while !directory.is_empty() {
                let is_new = index.directories.insert(directory.to_owned());
                if !is_new {
                    // Its ancestors were added with it.
                    break;
                }
                directory = path::parent(directory);
            }
            if !name.ends_with('/') {
                index.files.insert(name);
            }
        }
        index
    }

    pub fn has(&self, file: &str) -> bool {
        self.files.contains(file)
    }

    pub fn first_of<'n>(&self, files: &[&'n str]) -> Option<&'n str> {
        files.iter().copied().find(|file| self.has(file))
    }

    /// Returns a file's bytes, or nothing if it is missing.
    pub fn bytes(&self, file: &str) -> Vec<u8> {
        self.source.read(file).unwrap_or_default()
    }

    /// Whether a file is a compiled program or library for Linux.
    pub fn is_elf(&self, file: &str) -> bool {
        self.source.head(file, 4).is_some_and(|head| head.starts_with(b"\x7fELF"))
    }

    pub fn reader(&self, file: &str) -> Option<Box<dyn ReadSeek>> {
        self.source.reader(file)
    }

    /// Returns a file's text, or an empty string if it is missing.
    pub fn text(&self, file: &str) -> String {
        let text = decode_lossy(&self.bytes(file)).into_owned();
        if text.contains('\n') { text } else { text.replace('\r', "\n") }
    }

    /// The files below a directory other than the root.
    pub fn below(&self, directory: &str) -> impl Iterator<Item = &str> {
        // `0` is the character after `/`, so this range covers everything below the directory.
        self.files.range(format!("{directory}/")..format!("{directory}0")).map(String::as_str)
    }

    /// The application's own files that match, the shallowest first.
    pub fn own(&self, matches: impl Fn(&str) -> bool) -> Vec<&str> {
        let mut files: Vec<&str> =
            self.files.iter().map(String::as_str).filter(|file| matches(file) && !is_foreign(file)).collect();
        files.sort_by_cached_key(|file| depth(file));
        files
    }

    pub fn own_named(&self, name: &str) -> Vec<&str> {
        self.own(|file| path::file_name(file) == name)
    }

    pub fn own_with_extension(&self, extensions: &[&str]) -> Vec<&str> {
        self.own(|file| extensions.contains(&&*path::extension(file)))
    }
}

pub(crate) fn is_foreign(name: &str) -> bool {
    name.split('/').any(|part| FOREIGN.contains(&part))
}

/// The depth of a path; 0 in the root.
pub(crate) fn depth(name: &str) -> usize {
    name.matches('/').count()
}

pub(crate) fn pattern(text: &str) -> Regex {
    // Use ASCII word boundaries, because Unicode's are many times slower.
    Regex::new(&text.replace(r"\b", r"(?-u:\b)").replace(r"\w", "[0-9A-Za-z_]"))
        .expect("the pattern is valid")
}
