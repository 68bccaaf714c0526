//! What the platform's web servers serve of an application's files, and the one list of private file names.
//!
//! The list has two forms with the same meaning: [`Private::by_name`], and [`name_pattern`] for Apache and Tomcat.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Text, texts};

/// The only directory starting with a dot that is served to clients.
const WELL_KNOWN: &str = ".well-known";
/// Suffixes that may follow a private file's extension, as in `shop.sql.gz`, `debug.log.1` and `shop.db-wal`.
/// Numeric suffixes count too.
const ENDINGS: &str = "gz xz zst bz2 zip 7z tar wal shm journal";
/// Suffixes of copies of PHP files, as in `config.php.bak`. Apache would send such a file's source code
/// instead of running it. Numeric suffixes count too.
const COPIES_OF_CODE: &str = "txt dist sample example default new copy old bak";

/// The rules that decide which of a release's files are served over HTTP.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serving {
    /// Files, directories and patterns such as `*.log` that are served although they look private. `.` is the
    /// entire package.
    pub allowed: BTreeSet<String>,
    /// Files that must not be served because their content is private, although their names look harmless.
    pub denied: BTreeSet<String>,
    /// A file in the format of `htpasswd`. Every request needs one of its logins.
    pub login_file: Option<String>,
    /// The page in the document root that is served when the requested path is not a file.
    pub fallback_page: Option<String>,
    /// PHP's settings for directories below the document root, which their subdirectories inherit.
    #[serde(default, with = "crate::Since::<5>")]
    pub php_directories: BTreeMap<String, BTreeMap<String, String>>,
}

/// URL paths that no visitor may request. The patterns are regular expressions, which are searched in the decoded path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedPath {
    /// A path is closed if all of these match.
    pub patterns: Vec<String>,
    pub except: Option<String>,
}

/// The kinds of private files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Private {
    Dump,
    Database,
    Key,
    Logins,
    Archive,
    UnreadableArchive,
    Password,
    Script,
    Backup,
    Configuration,
    Log,
    Hidden,
}

/// Each kind of private file, with the extensions and the exact file names that identify it, in lower case.
const LIST: [(Private, &str, &str); 7] = [
    (Private::Dump, "sql dump dmp pgdump", ""),
    (Private::Database, "sqlite sqlite3 db db3 s3db mdb accdb frm ibd myd myi rdb", ""),
    (Private::Key, "key pem p12 pfx jks keystore ppk kdbx", "id_rsa id_dsa id_ecdsa id_ed25519"),
    (Private::Logins, "htpasswd", "htpasswd staticfile.auth .netrc .pgpass .my.cnf .npmrc .pypirc"),
    (Private::Backup, "bak backup old orig rej save swp swo wpress jpa daf", ""),
    (
        Private::Configuration,
        "inc ini cnf conf cfg env",
        "web.config auth.json credentials.json secrets.json config.yml config.yaml config.toml parameters.yml \
         parameters.yaml database.yml secrets.yml secrets.yaml docker-compose.yml docker-compose.yaml compose.yml \
         compose.yaml dockerfile staticfile",
    ),
    (Private::Log, "log", "error_log"),
];

fn words(list: &str) -> impl Iterator<Item = &str> {
    list.split_whitespace()
}

fn is_listed(list: &str, word: &str) -> bool {
    words(list).any(|listed| listed == word)
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Strips the last suffix from a file name if it is one of [`ENDINGS`].
fn without_ending(name: &str) -> Option<&str> {
    let (start, ending) = name.rsplit_once(['.', '-'])?;
    (is_digits(ending) || is_listed(ENDINGS, ending)).then_some(start)
}

fn is_copy_of_code(name: &str) -> bool {
    let ending = name.rsplit_once(".php").and_then(|(_, rest)| rest.strip_prefix(['.', '_', '-']));
    ending.is_some_and(|ending| is_digits(ending) || is_listed(COPIES_OF_CODE, ending))
}

impl Private {
    /// Classifies a file as private by its name. `path` is relative to the directory that is served.
    pub fn by_name(path: &str) -> Option<Self> {
        let path = path.to_ascii_lowercase();
        let name = path.rsplit('/').next().unwrap_or_default();
        let has_extension = |list: &str| {
            let mut forms = std::iter::successors(Some(name), |name| without_ending(name));
            forms.any(|form| form.rsplit_once('.').is_some_and(|(_, own)| is_listed(list, own)))
        };

        let listed =
            LIST.iter().find(|(_, extensions, names)| is_listed(names, name) || has_extension(extensions));
        let is_backup = name.ends_with(['~', '#']) || is_copy_of_code(name);
        let is_hidden = path.split('/').any(|part| part.starts_with('.') && part != WELL_KNOWN);
        if let Some((kind, _, _)) = listed {
            Some(*kind)
        } else if is_backup {
            Some(Self::Backup)
        } else if is_hidden {
            Some(Self::Hidden)
        } else {
            None
        }
    }

    pub fn description(self) -> Text {
        match self {
            Self::Dump => texts::database_dump(),
            Self::Database => texts::database_term(),
            Self::Key => texts::private_key(),
            Self::Logins => "logins".into(),
            Self::Archive => texts::archive_with_code(),
            Self::UnreadableArchive => texts::archive_cannot_be_checked(),
            Self::Password => texts::settings_file_with_password(),
            Self::Script => texts::script_nothing_runs(),
            Self::Backup => texts::backup_copy(),
            Self::Configuration => "configuration".into(),
            Self::Log => texts::log_term(),
            Self::Hidden => texts::dot_file(),
        }
    }
}

/// A regular expression for PCRE and Java that matches an entire path exactly when [`Private::by_name`]
/// classifies it as private. It contains no blank, quotation mark or `#`.
pub fn name_pattern() -> String {
    fn alternatives<'a>(lists: impl IntoIterator<Item = &'a str>) -> String {
        lists.into_iter().flat_map(words).collect::<Vec<_>>().join("|").replace('.', r"\.")
    }

    let extensions = alternatives(LIST.map(|(_, extensions, _)| extensions));
    let names = alternatives(LIST.map(|(_, _, names)| names));
    let endings = alternatives([ENDINGS]);
    let copies = alternatives([COPIES_OF_CODE]);
    let public = alternatives([WELL_KNOWN]);

    // A private extension with its endings, a copy of a PHP file, or an editor's `~` or `#` (`\x23`).
    let by_end =
        format!(r"\.(?:{extensions})(?:[.-](?:{endings}|[0-9]+))*|\.php[._-](?:{copies}|[0-9]+)|[~\x23]");
    // After any directories: a hidden name and all below it, a listed name, or a name with such an end.
    format!(r"(?is:(?:.*/)?(?:(?!{public}(?:/|$))\..*|{names}|[^/]*(?:{by_end})))")
}

impl Serving {
    /// Whether the application's owner has explicitly allowed serving this file. `path` is relative to the package, or absolute.
    pub fn allows(&self, path: &str) -> bool {
        let covers = |allowed: &String| match allowed.strip_prefix('*') {
            Some(end) => path.ends_with(end),
            None if allowed == "." => !path.starts_with('/'),
            None => path.strip_prefix(allowed).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
        };
        self.allowed.iter().any(covers) && self.login_file.as_deref() != Some(path)
    }

    /// Whether a file must not be served. `directory` is the one that is served, and `file` is relative to it.
    pub fn denies(&self, directory: &str, file: &str) -> bool {
        let path = if directory.is_empty() { file.to_owned() } else { format!("{directory}/{file}") };
        let is_private = Private::by_name(file).is_some()
            || self.denied.contains(&path)
            || self.login_file.as_ref() == Some(&path);
        is_private && !self.allows(&path)
    }
}
