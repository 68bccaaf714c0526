//! The private files in the directories that a web server of the platform serves.

use std::collections::BTreeMap;

use scp_model::app::{
    Program, Runtime,
    serving::{Private, Serving},
};

use super::{Detection, Topic, index::Index};
use crate::{
    Error, Result, path,
    private::{HEAD_BYTES, is_worth_naming, served_directories, when_served},
};

/// The number of file names that a finding lists for each kind of private file.
const NAMES_MAX: usize = 10;
/// Maximum number of denied files. Each becomes a rule of the web server, and is stored with the release.
const DENIED_MAX: usize = 100;

/// Reports the files that must not be served. Those that are recognisable only by content, not by name, are
/// also added to the deny list.
pub(super) fn inspect(index: &Index<'_>, program: &Program, found: &mut Detection) -> Result<()> {
    let serving: Serving = program.serving.clone().unwrap_or_default();
    let mut directories = served_directories(program);
    let is_war = program.runtime == Runtime::Java && super::runtime::kind(index).0 == crate::Kind::War;
    directories.extend(is_war.then_some(""));
    let mut by_kind: BTreeMap<Private, Vec<&str>> = BTreeMap::new();
    for file in index.files.iter().filter(|file| !serving.allows(file)) {
        let is_internal = is_war && ["WEB-INF", "META-INF"].iter().any(|it| path::is_within(file, it));
        let head = || index.head(file, HEAD_BYTES);
        let Some((kind, is_by_name)) = when_served(&directories, file, head).filter(|_| !is_internal) else {
            continue;
        };
        if !is_by_name {
            found.serving.denied.insert(file.clone());
        }
        if is_worth_naming(file) {
            by_kind.entry(kind).or_default().push(file);
        }
    }
    if let Some(last) = found.serving.denied.last().filter(|_| found.serving.denied.len() > DENIED_MAX) {
        return Err(Error::detection(format!(
            "more than {DENIED_MAX} dumps, databases or keys with ordinary names would be served, such as {last:?}. \
             Remove them from the package, or allow their directory with --allow-private"
        )));
    }
    for (kind, files) in by_kind {
        let shown = &files[1..files.len().min(NAMES_MAX)];
        let mut others =
            if shown.is_empty() { String::new() } else { format!("; nor is {}", shown.join(", ")) };
        if files.len() > NAMES_MAX {
            others += &format!(", and {} more", files.len() - NAMES_MAX);
        }
        let reason = format!(
            "it looks like {}, and is not served{others}. To serve such a file, push with --allow-private PATH",
            kind.description()
        );
        found.note(Topic::Private, files[0], reason);
    }
    Ok(())
}
