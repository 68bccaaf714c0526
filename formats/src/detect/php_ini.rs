//! PHP's settings in a package: `.user.ini`, which PHP in Apache does not read, and the files for Cloud Foundry's buildpack.

use std::collections::BTreeMap;

use scp_model::app::{CODE_DIR, WEB_PREPEND};

use super::{Detection, Topic, index::Index};
use crate::{
    path,
    restrictions::{Restriction, Scope},
    texts,
};

const USER_FILE: &str = ".user.ini";
const BUILDPACK_DIRECTORY: &str = ".bp-config/php";
const PREPEND: &str = "auto_prepend_file";
/// The settings that describe the former server, which the platform replaces with its own.
const OF_THE_SERVER: [&str; 10] = [
    "extension",
    "zend_extension",
    "memory_limit",
    "display_errors",
    "display_startup_errors",
    "error_log",
    "session.save_handler",
    "session.save_path",
    "sendmail_path",
    "variables_order",
];

/// `root` is the document root.
pub(super) fn inspect(index: &Index<'_>, root: &str, found: &mut Detection) {
    for file in index.below(BUILDPACK_DIRECTORY).filter(|file| path::extension(file) == "ini") {
        adopt(index, file, found);
    }

    let served = index.own_named(USER_FILE).into_iter().filter(|file| path::is_within(file, root));
    for file in served {
        match path::parent(file)[root.len()..].trim_start_matches('/') {
            "" => adopt(index, file, found),
            directory => adopt_for_directory(index, file, directory, found),
        }
    }
}

fn adopt(index: &Index<'_>, file: &str, found: &mut Detection) {
    let mut adopted = read_settings(index, file, Scope::Site, found);
    if let Some(script) = adopted.remove(PREPEND).filter(|script| !is_off(script)) {
        adopted.insert(WEB_PREPEND.to_owned(), script);
    }
    found.settings.php.extend(adopted);
}

fn adopt_for_directory(index: &Index<'_>, file: &str, directory: &str, found: &mut Detection) {
    let adopted = read_settings(index, file, Scope::of_directory(&format!("/{directory}")), found);
    if !adopted.is_empty() {
        found.serving.php_directories.insert(directory.to_owned(), adopted);
    }
}

/// The settings of a file that have a meaning here. A prepended script is often a login or a firewall, so `guarded` is
/// closed if the package lacks it.
fn read_settings(
    index: &Index<'_>,
    file: &str,
    guarded: Scope,
    found: &mut Detection,
) -> BTreeMap<String, String> {
    let text = index.text(file);
    let mut adopted = BTreeMap::new();

    for (line, name, value) in settings(&text).filter(|(_, name, _)| !OF_THE_SERVER.contains(name)) {
        if name == PREPEND {
            match prepended_script(index, file, value) {
                Some(script) => _ = adopted.insert(name.to_owned(), script),
                None => found.restrictions.push(Restriction {
                    file: file.to_owned(),
                    line: Some(line),
                    scope: guarded.clone(),
                }),
            }
        } else if has_path(name, value) {
            let reason = texts::has_no_effect_here(&name).then(&texts::put_settings_under_php_in());
            found.note_at(Topic::Warning, file, line, reason);
        } else if !value.is_empty() {
            adopted.insert(name.to_owned(), value.to_owned());
        }
    }
    adopted
}

/// The value of `auto_prepend_file` on the platform; `None` if the package lacks the script.
fn prepended_script(index: &Index<'_>, file: &str, script: &str) -> Option<String> {
    if is_off(script) {
        return Some("none".to_owned());
    }

    // An absolute path starts with the directories of the former server.
    let mut endings = script.match_indices('/').map(|(at, _)| script[at + 1..].to_owned());
    let beside = path::normalise(&path::join(path::parent(file), script)).ok();
    let own =
        beside.filter(|beside| index.has(beside)).or_else(|| endings.find(|ending| index.has(ending)))?;
    Some(format!("{CODE_DIR}/{own}"))
}

fn is_off(script: &str) -> bool {
    script.is_empty() || script.eq_ignore_ascii_case("none")
}

/// Whether a value names a file of the former server, or a variable of its buildpack.
fn has_path(name: &str, value: &str) -> bool {
    value.contains(['{', '\\'])
        || value.contains('/') && !["date.timezone", "default_mimetype"].contains(&name)
}

/// Each setting's line number, name and value.
fn settings(text: &str) -> impl Iterator<Item = (usize, &str, &str)> {
    (1..).zip(text.lines()).filter_map(|(number, line)| {
        let (name, value) = line.split_once('=')?;
        let name = name.trim();
        let value = bare_value(value.trim())?;

        let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "._".contains(c));
        (is_name && !value.contains(char::is_control)).then_some((number, name, value))
    })
}

/// A value without its quotes, or without the comment that follows it.
fn bare_value(value: &str) -> Option<&str> {
    match value.strip_prefix(['"', '\'']) {
        Some(quoted) => {
            let quote = &value[..1];
            quoted.split(quote).next()
        }
        None => value.split(';').next().map(str::trim_end),
    }
}
