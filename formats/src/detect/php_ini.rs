//! PHP's settings in a package: `.user.ini`, which PHP in Apache does not read, and the files for Cloud Foundry's buildpack.

use scp_model::app::{CODE_DIR, WEB_PREPEND};

use super::{Detection, Topic, index::Index};
use crate::{
    path,
    restrictions::{Restriction, Scope},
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
            directory => close_if_guarded(index, file, directory, found),
        }
    }
}

fn adopt(index: &Index<'_>, file: &str, found: &mut Detection) {
    let text = index.text(file);
    let stated =
        settings(&text).filter(|(_, name, value)| !value.is_empty() && !OF_THE_SERVER.contains(name));
    for (line, name, value) in stated {
        if name == PREPEND {
            prepend(index, file, line, value, found);
        } else if has_path(name, value) {
            let reason = format!("{name} has no effect here. Put its settings under [php] in scp.toml");
            found.note_at(Topic::Warning, file, line, reason);
        } else {
            found.settings.php.insert(name.to_owned(), value.to_owned());
        }
    }
}

/// A prepended script is often the site's login or firewall, so the site does not run without it.
fn prepend(index: &Index<'_>, file: &str, line: usize, script: &str, found: &mut Detection) {
    if is_off(script) {
        return;
    }

    // An absolute path starts with the directories of the former server.
    let mut endings = script.match_indices('/').map(|(at, _)| script[at + 1..].to_owned());
    let beside = path::normalise(&path::join(path::parent(file), script)).ok();
    let own = beside.filter(|beside| index.has(beside)).or_else(|| endings.find(|ending| index.has(ending)));
    match own {
        Some(own) => _ = found.settings.php.insert(WEB_PREPEND.to_owned(), format!("{CODE_DIR}/{own}")),
        None => found.restrictions.push(Restriction {
            file: file.to_owned(),
            line: Some(line),
            scope: Scope::Site,
        }),
    }
}

/// Settings apply to the whole site here, so a directory with a prepended script of its own is closed.
fn close_if_guarded(index: &Index<'_>, file: &str, directory: &str, found: &mut Detection) {
    let text = index.text(file);
    if let Some((line, ..)) = settings(&text).find(|(_, name, value)| *name == PREPEND && !is_off(value)) {
        let scope = Scope::of_directory(&format!("/{directory}"));
        found.restrictions.push(Restriction { file: file.to_owned(), line: Some(line), scope });
    }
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
        let value = value.trim();
        let value = match value.strip_prefix(['"', '\'']) {
            Some(quoted) => quoted.split(&value[..1]).next()?,
            None => value.split(';').next()?.trim_end(),
        };

        let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "._".contains(c));
        (is_name && !value.contains(char::is_control)).then_some((number, name, value))
    })
}
