//! The files in a package's root that exclude other files, with the patterns of `.gitignore`.

use std::{collections::BTreeSet, path::Path};

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use scp_client::v1;

use crate::{Error, Kind, Prepared, Result, config, path, tree::Entry};

/// The later file wins.
pub(crate) const IGNORE_FILES: [&str; 3] = [".slugignore", ".cfignore", ".scpignore"];
/// The key under which the city records that an application's archives obey these files.
pub(crate) const RECORD_KEY: &str = "ignore_files";

/// `read` returns the text of a file in the package's root, if it exists.
pub(crate) fn rules(read: impl Fn(&str) -> Option<Result<String>>) -> Result<Gitignore> {
    let mut rules = GitignoreBuilder::new(".");
    for name in IGNORE_FILES {
        let Some(text) = read(name).transpose()? else { continue };
        for (index, line) in text.lines().enumerate() {
            let invalid = |error| Error::settings(format!("{name}, line {}: {error}", index + 1));
            rules.add_line(None, line.trim_start()).map_err(invalid)?;
        }
    }

    rules.build().map_err(|error| Error::settings(format!("the ignore patterns are invalid: {error}")))
}

impl Prepared {
    /// Leaves out what an archive's ignore files exclude, except for overlays. An application whose first push did not do so
    /// keeps getting those files, because it may depend on them.
    pub(crate) fn omit_ignored(&mut self, before: Option<&v1::App>) -> Result<()> {
        let tree = self.package.tree();
        let has_rules =
            self.package.kind() == Kind::Files && IGNORE_FILES.iter().any(|name| tree.file(name).is_some());
        if !has_rules || before.is_some_and(|app| !app.stated.contains_key(RECORD_KEY)) {
            return Ok(());
        }

        let rules = rules(|name| {
            let bytes = tree.file(name)?.content.head(config::FILE_BYTES_MAX + 1);
            let bytes = bytes.map_err(|error| Error::unreadable(Path::new(name), &error));
            Some(bytes.and_then(|bytes| config::decode(name, &bytes)))
        })?;
        let mut omitted = Vec::new();
        let mut excluded_folders: BTreeSet<&str> = BTreeSet::new();
        for (name, entry) in &tree.entries {
            let is_folder = matches!(entry, Entry::Directory);
            let is_excluded = excluded_folders.contains(path::parent(name))
                || IGNORE_FILES.contains(&name.as_str())
                || rules.matched(name, is_folder).is_ignore();
            if is_excluded && is_folder {
                excluded_folders.insert(name.as_str());
            }
            if is_excluded && !self.stated.overlays.keys().any(|overlay| path::is_within(overlay, name)) {
                omitted.push(name.clone());
            }
        }

        omitted.iter().for_each(|name| self.package.remove_file(name));
        self.origins.insert(RECORD_KEY.to_owned(), String::new());
        Ok(())
    }
}
