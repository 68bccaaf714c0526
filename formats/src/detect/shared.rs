//! Directories that an application probably writes to, and that its instances should therefore share.
//!
//! A share is seeded once and then hides what later releases bring. So a directory with code is never shared, and a
//! name that is as often used for shipped files counts only while the directory is empty.

use std::sync::LazyLock;

use regex::Regex;
use scp_model::Text;

use super::{
    Cause, Detection, Finding, Topic,
    index::{Index, depth, is_foreign, pattern},
};
use crate::{SharedDirectory, config, path, texts};

const USUAL: [&str; 14] = [
    "uploads",
    "upload",
    "uploaded",
    "uploaded_files",
    "user_uploads",
    "userfiles",
    "attachments",
    "avatars",
    "media",
    "files",
    "cache",
    "thumbs",
    "thumbnails",
    "subidas",
];
const USUAL_IF_EMPTY: [&str; 8] =
    ["data", "storage", "documents", "photos", "images", "downloads", "exports", "sessions"];
/// Source code directories. A folder below one of them is treated as code, even if its name is typical of upload folders.
const CODE_DIRECTORIES: [&str; 16] = [
    "src",
    "lib",
    "libs",
    "libraries",
    "system",
    "core",
    "themes",
    "templates",
    "views",
    "plugins",
    "static",
    "dist",
    "js",
    "css",
    "wp-admin",
    "wp-includes",
];
/// Directories in which frameworks keep compiled code, which belongs to one release.
const COMPILED: [&str; 5] = ["var/cache", "app/cache", "bootstrap/cache", "storage/framework", "tmp/cache"];
const CODE: [&str; 18] = [
    "php", "phtml", "inc", "py", "js", "mjs", "cjs", "ts", "jsx", "tsx", "vue", "css", "twig", "tpl", "ejs",
    "sh", "class", "jar",
];
const DEPTH_MAX: usize = 3;
/// Maximum size of an `index.php` that only prevents a directory listing.
const GUARD_BYTES_MAX: usize = 2000;

/// Matches the setting of an upload directory. Group 2 is the quoted path, and group 1 the code before it.
static UPLOAD_SETTING: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"(?i)(?:upload_?(?:folder|dir|directory|path)['"\]\s]*=|multer\(\{\s*dest\s*:)([^\n'"]*)['"]([\w./-]+)['"]\s*(?:[;)}\n]|$)"#,
    )
});
/// Matches a line of PHP that is no comment, and has a variable, an include or a definition.
static PHP_CODE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?m)^[^*/#\n]*(\$|\b(include|require|function|class))"));

/// A directory that the application's code writes to. It need not exist in the package.
pub(super) struct Written {
    pub directory: String,
    pub file: String,
    pub line: Option<usize>,
    pub evidence: Text,
    pub cause: Option<Cause>,
    /// The directory is for uploads by definition, so scripts in it are not the application's code.
    pub is_certain: bool,
}

pub(super) fn inspect(index: &Index<'_>, mut written: Vec<Written>, detection: &mut Detection) {
    written.extend(index.directories.iter().filter_map(|directory| by_name(index, directory)));
    written.retain(|candidate| config::shared_directory(&candidate.directory).is_ok());
    // Sort outer directories first. Among duplicates, the first one's evidence is kept.
    written.sort_by(|a, b| a.directory.cmp(&b.directory));
    written.dedup_by(|later, earlier| later.directory == earlier.directory);

    let mut shared: Vec<SharedDirectory> = Vec::new();
    for Written { directory, file, line, evidence, cause, is_certain } in written {
        let is_compiled = COMPILED.iter().any(|compiled| path::is_within(&directory, compiled));
        let is_covered = shared.iter().any(|outer| path::is_within(&directory, &outer.path));
        if is_compiled || is_covered || index.has(&directory) {
            continue;
        }

        if !is_certain && let Some(code) = code_in(index, &directory) {
            if holds_uploads(index, &directory) {
                let reason = texts::not_shared_because_file_code(&directory);
                detection.note(Topic::DisposableWarning, code, reason);
            }
            continue;
        }

        let reason = texts::shared_between_instances(&directory, &evidence).into();
        detection.findings.push(Finding { topic: Topic::Shared, file, line, reason, cause });

        let is_sqlite = |file: &&str| ["sqlite", "sqlite3", "db"].contains(&&*path::extension(file));
        if let Some(database) = index.below(&directory).find(is_sqlite) {
            let reason = "SQLite is slow on a share, and in WAL mode serves one server at a time. Use --instances 1, or a managed database";
            let warning = Finding::new(Topic::DisposableWarning, database, reason);
            detection.findings.push(Finding { cause: Some(Cause::Sqlite), ..warning });
        }
        shared.push(SharedDirectory { path: directory, share: None });
    }
    detection.settings.shared = Some(shared).filter(|shared| !shared.is_empty());
}

/// The directories whose names suggest that the application writes to them.
pub(crate) fn usual_directories(index: &Index<'_>) -> Vec<String> {
    let written = index.directories.iter().filter_map(|directory| by_name(index, directory));
    written.map(|candidate| candidate.directory).collect()
}

fn by_name(index: &Index<'_>, directory: &str) -> Option<Written> {
    let name = path::file_name(directory).to_lowercase();
    let is_empty = || index.below(directory).all(|file| is_placeholder(index, file));
    let holds_compiled = || index.directories.contains(&format!("{directory}/framework"));
    let is_usual =
        USUAL.contains(&&*name) || (USUAL_IF_EMPTY.contains(&&*name) && is_empty() && !holds_compiled());
    let is_in_code = path::parent(directory).split('/').any(|part| CODE_DIRECTORIES.contains(&part));

    // Accept a deeply nested directory only if it is empty or has "upload" in its name, because a nested
    // "media" or "files" is usually part of a module.
    let is_near = depth(directory) <= 1 || name.contains("upload") || is_empty();
    if !is_usual || !is_near || depth(directory) > DEPTH_MAX || is_in_code || is_foreign(directory) {
        return None;
    }

    Some(Written {
        directory: directory.to_owned(),
        file: format!("{directory}/"),
        line: None,
        evidence: texts::name_suggests_application_writes(),
        cause: Some(Cause::DirectoryName),
        is_certain: false,
    })
}

fn is_placeholder(index: &Index<'_>, file: &str) -> bool {
    let name = path::file_name(file).to_lowercase();
    match &*name {
        "index.php" => {
            let text = index.text(file);
            text.len() <= GUARD_BYTES_MAX && !PHP_CODE.is_match(&text)
        }
        "index.html" | "index.htm" | "web.config" | "empty" | "_dummy" => true,
        _ => name.starts_with('.') || name.starts_with("readme"),
    }
}

pub(crate) fn code_in<'a>(index: &'a Index<'_>, directory: &str) -> Option<&'a str> {
    index
        .below(directory)
        .find(|file| CODE.contains(&&*path::extension(file)) && !is_placeholder(index, file))
}

/// Whether a directory holds uploads. A stray script in it must not make it count as code, or the uploads
/// would be lost silently.
fn holds_uploads(index: &Index<'_>, directory: &str) -> bool {
    let is_document = |file: &str| ["jpg", "jpeg", "png", "pdf"].contains(&&*path::extension(file));
    path::file_name(directory).to_lowercase().contains("upload") && index.below(directory).any(is_document)
}

/// Finds upload directories in settings such as Flask's `UPLOAD_FOLDER` and multer's `dest`.
pub(super) fn upload_settings(index: &Index<'_>, extensions: &[&str]) -> Vec<Written> {
    index
        .own_with_extension(extensions)
        .into_iter()
        .filter_map(|file| find_upload_setting(index, file))
        .collect()
}

fn find_upload_setting(index: &Index<'_>, file: &str) -> Option<Written> {
    let text = index.text(file);
    let setting = UPLOAD_SETTING.captures(&text)?;
    let is_beside = ["__dirname", "__file__", "root_path"].iter().any(|word| setting[1].contains(word));
    let directory = if is_beside {
        path::normalise(&format!("./{}/{}", path::parent(file), &setting[2])).ok()?
    } else {
        config::shared_directory(&setting[2]).ok()?
    };
    if directory == "/tmp" {
        return None;
    }

    Some(Written {
        directory,
        file: file.to_owned(),
        line: Some(config::line_at(&text, setting.get(0)?.start())),
        evidence: texts::line_sets_as_directory_for(),
        cause: None,
        is_certain: false,
    })
}
