//! Which version of PHP the code needs: what Composer's file states, and constructs that PHP 7 or 8 removed.

use std::{collections::BTreeSet, sync::LazyLock};

use regex::Regex;
use scp_model::Text;

use crate::{
    detect::{
        constraint::{self, Version},
        index::{Index, pattern},
        source::{Source, Syntax, before},
    },
    path, texts,
};

pub(crate) const CURRENT: Version = [8, 2, 99];
pub(crate) const OLD: Version = [7, 4, 33];
const REMOVED_IN_7: &str = "mysql_p?connect|mssql_p?connect|eregi?|eregi?_replace|spliti?|set_magic_quotes_runtime|\
    session_(?:un|is_)?register(?:ed)?|call_user_method(?:_array)?|mcrypt_(?:encrypt|decrypt|module_open)";
const REMOVED_IN_8: &str = "each|create_function|get_magic_quotes_(?:gpc|runtime)|money_format|fgetss|\
    restore_include_path|convert_cyr_string|hebrevc";
/// A version test within this many bytes before a construct is assumed to guard it.
const GUARD_BYTES: usize = 400;
/// A package needs PHP 5 if more than one in this many files uses removed constructs. Rarer uses are probably
/// dead code.
const FILES_FOR_EACH_LEFTOVER: usize = 20;
/// In a package with more PHP files than this, one file with a removed construct is probably dead code.
const SMALL_FILES_MAX: usize = 150;
/// Directories, in lower case, in which applications bundle the code of others.
const BUNDLES: [&str; 6] = ["pear", "extlib", "external", "externals", "thirdparty", "vendors"];
/// Directories, in lower case, whose subdirectories are libraries. Their own files may be the application's.
const LIBRARY_PARENTS: [&str; 4] = ["lib", "libs", "library", "libraries"];
/// Files that mark a directory as a project of its own.
const PROJECT_FILES: [&str; 6] =
    ["composer.json", "LICENSE", "LICENSE.txt", "LICENSE.md", "license.txt", "COPYING"];

static CLASS: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?i-u)\b(?:class|trait)\s+(\w+)[\w\s\\,]*\{"));
static FUNCTION: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?i-u)\b(static\s+(?:public\s+)?)?function\s+&?(\w+)\s*\("));
static NAMESPACE: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?i-u)\bnamespace\s+[\w\\]+\s*[;{]"));
static REMOVED: LazyLock<Regex> =
    LazyLock::new(|| pattern(&format!(r"\b(?:({REMOVED_IN_7})|({REMOVED_IN_8}))\s*\(")));
static SYNTAX: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(=\s*&\s*new\s)|(\$\w+\{(?:\$\w+|[0-9]+)\})|(function\s+__autoload\s*\()"));
static VERSION_TEST: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"PHP_(?:MAJOR_)?VERSION|phpversion\s*\(|is_php\s*\("));
static KNOWS_8: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"#\[\\?(?:ReturnTypeWillChange|AllowDynamicProperties)|\?->|PHP_VERSION_ID\s*[<>=]+\s*8[0-9]{4}")
});
static MAJOR_8: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?:^|[^.0-9<])8"));
static NEWER_DRIVER: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"mysqli_(?:real_connect|connect|query)|new\s+\\?(?:mysqli|PDO)\b"));

/// Code that fails from some version of PHP on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Construct {
    pub file: String,
    pub line: Option<usize>,
    /// The major version that removed the construct: 7 or 8.
    pub removed_in: u8,
    pub description: Text,
    /// Whether it is a constructor that is named like its class.
    pub is_constructor: bool,
    /// The called function, or empty if the construct is not a call.
    function: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Need {
    /// PHP 7.0 or older, which no runtime has.
    Older,
    Php74,
    /// The current version probably works: only bundled libraries, or one file of many, have what PHP 8 removed.
    Doubtful,
    #[default]
    Current,
    Later,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Versions {
    pub need: Need,
    /// The version constraint in `composer.json`.
    pub constraint: Option<String>,
    pub constructs: Vec<Construct>,
    /// A construct that shows beyond doubt that the code needs PHP 7.4.
    pub proof_of_7: Option<Construct>,
}

/// Collects evidence from one file after another.
#[derive(Default)]
pub(super) struct Evidence {
    constructs: Vec<Construct>,
    /// Removed functions that the package defines itself.
    defined: BTreeSet<String>,
    files: usize,
    files_for_8: usize,
    has_newer_driver: bool,
}

impl Evidence {
    pub fn add(&mut self, file: &str, text: &str) {
        self.files += 1;
        self.files_for_8 += usize::from(KNOWS_8.is_match(text));
        self.has_newer_driver |= NEWER_DRIVER.is_match(text);

        // Look for a suspect pattern first, because separating code from comments is more expensive.
        if REMOVED.is_match(text) || SYNTAX.is_match(text) || may_have_old_constructor(text) {
            let source = Source::new(file, Syntax::Php, text.to_owned());
            self.add_constructors(&source);
            self.add_calls(&source);
            self.add_syntax(&source);
        }
    }

    fn push(&mut self, source: &Source<'_>, offset: usize, removed_in: u8, description: Text) {
        self.constructs.push(Construct {
            file: source.file.to_owned(),
            line: source.line(offset),
            removed_in,
            description,
            is_constructor: false,
            function: String::new(),
        });
    }

    fn add_constructors(&mut self, source: &Source<'_>) {
        if NAMESPACE.is_match(&source.code) {
            return;
        }

        for class in CLASS.captures_iter(&source.code) {
            let body = source.rest_of_block(class.get_match().end());
            let methods: Vec<_> = FUNCTION.captures_iter(&source.code[body.clone()]).collect();
            let named = |wanted: &str| methods.iter().find(|method| method[2].eq_ignore_ascii_case(wanted));
            let Some(old) = named(&class[1]) else { continue };

            let is_static = old.get(1).is_some();
            if !is_static && named("__construct").is_none() {
                self.constructs.push(Construct {
                    file: source.file.to_owned(),
                    line: source.line(body.start + old.get_match().start()),
                    removed_in: 8,
                    description: texts::php_does_not_call_constructor(&&class[1]),
                    is_constructor: true,
                    function: String::new(),
                });
            }
        }
    }

    fn add_calls(&mut self, source: &Source<'_>) {
        let mut seen = BTreeSet::new();
        for call in REMOVED.captures_iter(&source.code) {
            let Some(name) = call.get(1).or(call.get(2)) else { continue };
            let offset = name.start();
            let function = name.as_str();
            if !source.is_global_call(offset) {
                if is_global_definition(source, offset) {
                    self.defined.insert(function.to_owned());
                }
            } else if !is_guarded(source, offset, function) && seen.insert(function) {
                let removed_in = if call.get(1).is_some() { 7 } else { 8 };
                let version = if removed_in == 7 { "7.4 or 8" } else { "8" };
                self.constructs.push(Construct {
                    file: source.file.to_owned(),
                    line: source.line(offset),
                    removed_in,
                    description: texts::does_not_exist_in_php(&function, &version),
                    is_constructor: false,
                    function: function.to_owned(),
                });
            }
        }
    }

    fn add_syntax(&mut self, source: &Source<'_>) {
        let kinds = [
            (7, texts::new_syntax_error_in_php()),
            (8, texts::offset_in_braces_as_in(&"{0}")),
            (8, texts::php_refuses_autoload()),
        ];

        for (group, (removed_in, description)) in (1..).zip(kinds) {
            if let Some(found) = SYNTAX.captures_iter(&source.code).find_map(|found| found.get(group)) {
                self.push(source, found.start(), removed_in, description);
            }
        }
    }

    pub fn conclude(mut self, index: &Index<'_>, root: &str, constraint: Option<&str>) -> Versions {
        if self.constructs.iter().any(|construct| !construct.function.is_empty()) {
            self.add_polyfills(index);
        }

        // Ignore calls to an old database driver if the code also supports a newer one: it uses whichever
        // exists.
        let is_old_driver = |construct: &Construct| {
            construct.function.starts_with("mysql_") || construct.function.starts_with("mssql_")
        };
        self.constructs.retain(|construct| {
            !(self.defined.contains(&construct.function)
                || (self.has_newer_driver && is_old_driver(construct)))
        });

        // An application uses only a part of a library that it bundles, so only its own code decides.
        let all: Vec<&Construct> = self.constructs.iter().collect();
        let own: Vec<&Construct> =
            self.constructs.iter().filter(|construct| !is_bundled(index, root, &construct.file)).collect();
        let is_for_5 = files_with(&own, 7) * FILES_FOR_EACH_LEFTOVER > self.files
            || own.iter().any(|construct| construct.function.starts_with("mysql_"));
        let leftovers = usize::from(self.files > SMALL_FILES_MAX);
        let is_for_7 = files_with(&own, 8) > self.files_for_8.max(leftovers);

        let names_8 = constraint
            .is_some_and(|constraint| !constraint::admits(constraint, OLD) || MAJOR_8.is_match(constraint));
        let need = match constraint {
            Some(required) if constraint::needs_later(required, CURRENT) => Need::Later,
            Some(required) if !constraint::admits(required, CURRENT) && constraint::admits(required, OLD) => {
                Need::Php74
            }
            Some(required) if !constraint::admits(required, CURRENT) && !MAJOR_8.is_match(required) => {
                Need::Older
            }
            _ if names_8 => Need::Current,
            _ if is_for_5 && self.files_for_8 == 0 => Need::Older,
            _ if is_for_7 => Need::Php74,
            _ if files_with(&all, 8) > self.files_for_8 => Need::Doubtful,
            _ => Need::Current,
        };

        // PHP 7.4 gets no security updates, so a few pages that may be unused are not enough to select it.
        let old_files = files_with(&own, 8);
        let is_widespread = old_files > 1 && old_files * FILES_FOR_EACH_LEFTOVER > self.files;
        let first_page = path::join(root, "index.php");
        let proof = own
            .into_iter()
            .find(|construct| construct.removed_in == 8 && (is_widespread || construct.file == first_page));

        // Composer's check ends every request on a version that the installed libraries do not accept.
        let knows_8 =
            self.files_for_8 > 0 || KNOWS_8.is_match(&index.text("vendor/composer/platform_check.php"));
        let proof_of_7 = if need == Need::Php74 && !knows_8 { proof.cloned() } else { None };

        Versions { need, constraint: constraint.map(str::to_owned), constructs: self.constructs, proof_of_7 }
    }

    /// Records the removed functions that the package's polyfill libraries provide.
    fn add_polyfills(&mut self, index: &Index<'_>) {
        let is_polyfill = |file: &&str| {
            path::extension(file) == "php"
                && ["polyfill", "shim", "compat"].iter().any(|word| file.contains(word))
        };

        for file in index.below("vendor").filter(is_polyfill) {
            let source = Source::read(index, file, Syntax::Php);
            let calls =
                REMOVED.find_iter(&source.code).filter(|found| is_global_definition(&source, found.start()));
            self.defined.extend(calls.map(|call| call.as_str().trim_end_matches('(').trim_end().to_owned()));
        }
    }
}

/// The number of files with a construct that this major version removed.
fn files_with(constructs: &[&Construct], version: u8) -> usize {
    let removed = constructs.iter().filter(|construct| construct.removed_in == version);
    removed.map(|construct| &construct.file).collect::<BTreeSet<_>>().len()
}

/// Whether a file belongs to a library that the package bundles outside `vendor/`. `root` is the document root.
pub(super) fn is_bundled(index: &Index<'_>, root: &str, file: &str) -> bool {
    let is_library = |directory: &str| {
        let name = path::file_name(directory).to_lowercase();
        let parent = path::file_name(path::parent(directory)).to_lowercase();
        BUNDLES.contains(&name.as_str())
            || LIBRARY_PARENTS.contains(&parent.as_str())
            || PROJECT_FILES.iter().any(|marker| index.has(&path::join(directory, marker)))
    };

    let directories = file.match_indices('/').map(|(end, _)| &file[..end]);
    directories.filter(|directory| !path::is_within(root, directory)).any(is_library)
}

/// Whether a file without a namespace has a function that is named like one of its classes.
fn may_have_old_constructor(text: &str) -> bool {
    if NAMESPACE.is_match(text) {
        return false;
    }

    let classes: Vec<String> =
        CLASS.captures_iter(text).map(|captures| captures[1].to_ascii_lowercase()).collect();
    let is_named_like_class = |function: &str| {
        let name = function.trim_end_matches('(').trim_end().rsplit([' ', '\t', '&']).next();
        name.is_some_and(|name| classes.iter().any(|class| class.eq_ignore_ascii_case(name)))
    };
    !classes.is_empty() && FUNCTION.find_iter(text).any(|function| is_named_like_class(function.as_str()))
}

fn is_global_definition(source: &Source<'_>, offset: usize) -> bool {
    source.code[..offset].trim_end_matches([' ', '\t', '&']).ends_with("function")
        && !CLASS.find_iter(&source.code).any(|class| source.rest_of_block(class.end()).contains(&offset))
}

fn is_guarded(source: &Source<'_>, offset: usize, function: &str) -> bool {
    let extension = function.split('_').next().unwrap_or(function);
    let is_feature_test = |(start, string): (usize, &str)| {
        let test = before(&source.code, start, 30);
        string.split('_').next() == Some(extension)
            && ["function_exists", "is_callable", "extension_loaded"].iter().any(|name| test.contains(name))
    };

    source.is_fallback(offset)
        || source.strings_from(0).any(is_feature_test)
        || VERSION_TEST.is_match(before(&source.code, offset, GUARD_BYTES))
}
