//! Recognises data and secrets in a package: they are not served, and are removed before the package is published.
//!
//! Files are recognised by [their names](Private::by_name) and their first bytes. A password in source code is not recognised.

use std::{collections::BTreeSet, io::Read};

use scp_model::app::{Program, Runtime, serving::Private};

use crate::{
    Error, Kind, Package, Result, path, read,
    tree::{Entry, FileEntry},
};

pub(crate) const HEAD_BYTES: u64 = 2048;
/// Markers that dump programs write in their first lines.
const DUMP_MARKS: [&str; 6] = [
    "-- MySQL dump",
    "-- MariaDB dump",
    "-- phpMyAdmin SQL Dump",
    "-- Adminer ",
    "-- PostgreSQL database dump",
    "-- PostgreSQL database cluster dump",
];
const DUMP_ENDINGS: [&str; 4] = [".sql", ".sql.gz", ".dump", ".pgdump"];
const DUMPS_MAX: usize = 20;
/// Extensions of files whose content is not inspected. Scripts and pages may quote a key or a dump, and media
/// files are too many to open.
const PUBLIC_EXTENSIONS: &str =
    "php phtml jsp html htm js mjs css svg png jpg jpeg gif webp ico woff woff2 ttf pdf";
/// Files of development tools. They are blocked from being served like other private files, but are not reported to the user.
const UNREMARKABLE: &str =
    ".htaccess .gitignore .gitkeep .keep .gitattributes .editorconfig web.config Staticfile Dockerfile";
/// Maximum number of exposed files listed, which bounds the memory for a stored package.
const EXPOSED_MAX: usize = 1000;
const TEMPLATE_ENDINGS: [&str; 4] = ["example", "sample", "dist", "template"];
/// In a shared directory, these files protect the uploads, and are not uploads themselves.
const GUARD_FILES: [&str; 4] = [".htaccess", "index.html", "index.php", "web.config"];
/// Directories of libraries, whose test keys and data files belong to their code.
const LIBRARIES: [&str; 3] = ["vendor", "node_modules", "site-packages"];

/// The facts about a release, and its publisher's choices, that determine which files are private.
#[derive(Debug, Clone, Default)]
pub struct Privacy {
    pub overlays: BTreeSet<String>,
    pub shared: Vec<String>,
    /// Further files and directories to leave out.
    pub omit: Vec<String>,
    /// Files and directories to publish although they look private.
    pub keep: Vec<String>,
}

/// A file that is not published.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Omitted {
    pub path: String,
    pub reason: &'static str,
}

fn covers<'a>(paths: impl IntoIterator<Item = &'a String>, name: &str) -> bool {
    paths.into_iter().filter_map(|it| path::normalise(it).ok()).any(|it| path::is_within(name, &it))
}

impl Privacy {
    fn reason(&self, name: &str, file: &FileEntry) -> Result<Option<&'static str>> {
        let own = path::file_name(name);
        let is_env = own == ".env" || own.starts_with(".env.");
        Ok(Some(match () {
            () if covers(&self.omit, name) => "named by --omit",
            () if covers(&self.keep, name) => return Ok(None),
            () if covers(&self.overlays, name) => "a local file that was laid over the package",
            () if covers(&self.shared, name) && !GUARD_FILES.contains(&own) => "in a shared directory",
            () if is_in_library(name) => return Ok(None),
            () if is_env && !TEMPLATE_ENDINGS.contains(&&*path::extension(own)) => "environment variables",
            () if Private::by_name(own) == Some(Private::Logins) => Private::Logins.description(),
            // Only compressed SQL dumps are omitted because of their extension alone. The application may
            // need other files that look private, such as its schema or its settings.
            () if own.contains(".sql.")
                && ["gz", "xz", "zst", "bz2", "zip"].contains(&&*path::extension(own)) =>
            {
                Private::Dump.description()
            }
            () => {
                let head = file.content.head(HEAD_BYTES);
                let head = head.map_err(|error| Error::io(format!("cannot read {name:?}: {error}")))?;
                return Ok(by_content(&head).map(Private::description));
            }
        }))
    }
}

impl Package {
    /// The files whose names suggest a database dump, those closest to the package's root first.
    pub fn dumps(&self) -> Vec<String> {
        let mut dumps: Vec<String> = (self.tree().files().map(|(name, _)| name))
            .filter(|name| DUMP_ENDINGS.iter().any(|it| name.to_ascii_lowercase().ends_with(it)))
            .filter(|name| self.kind() == Kind::Files && !is_in_library(name))
            .map(str::to_owned)
            .collect();
        dumps.sort_by_key(|name| name.matches('/').count());
        dumps.truncate(DUMPS_MAX);
        dumps
    }

    /// Removes a dump from the package, and returns its content.
    pub fn take_dump(&mut self, name: &str) -> Result<Box<dyn Read>> {
        let missing =
            || Error::settings(format!("the dump {name:?} is not in the archive. Upload it separately"));
        let content = self.tree().file(name).ok_or_else(missing)?.content.open().map_err(Error::temporary)?;
        self.remove_file(name);
        Ok(Box::new(content))
    }
}

fn is_in_library(name: &str) -> bool {
    name.split('/').any(|part| LIBRARIES.contains(&part))
}

fn by_content(head: &[u8]) -> Option<Private> {
    let head = String::from_utf8_lossy(head);
    let has_line = |is_it: fn(&str) -> bool| head.lines().any(is_it);
    match () {
        () if head.starts_with("SQLite format 3\0") => Some(Private::Database),
        () if head.starts_with("PGDMP") => Some(Private::Dump),
        () if has_line(|line| DUMP_MARKS.iter().any(|mark| line.starts_with(mark))) => Some(Private::Dump),
        () if has_line(|line| line.starts_with("-----BEGIN ") && line.contains("PRIVATE KEY")) => {
            Some(Private::Key)
        }
        () => None,
    }
}

/// The directories whose files Apache or an instance's front server serves.
pub fn served_directories(program: &Program) -> Vec<&str> {
    let has_apache = matches!(program.runtime, Runtime::Php | Runtime::Static) && program.command.is_none();
    let root = has_apache.then_some(&program.document_root);
    program.static_dirs.values().chain(root).map(String::as_str).collect()
}

/// If `file` is private and lies in one of the served `directories`, returns its kind, and whether it was
/// recognised by its name rather than its content.
pub(crate) fn when_served(
    directories: &[&str],
    file: &str,
    head: impl FnOnce() -> Vec<u8>,
) -> Option<(Private, bool)> {
    let directory = directories.iter().filter(|it| path::is_within(file, it)).max_by_key(|it| it.len())?;
    if let Some(kind) = Private::by_name(file[directory.len()..].trim_start_matches('/')) {
        return Some((kind, true));
    }
    let extension = path::extension(file);
    if is_in_library(file) || PUBLIC_EXTENSIONS.split(' ').any(|it| it == extension) {
        return None;
    }
    let head = head();
    by_content(&head).or_else(|| has_rows(&head).then_some(Private::Dump)).map(|kind| (kind, false))
}

/// Whether a file is SQL with rows but without a dump program's header. Code may need such a file, so it
/// stays in a published package, but is not served.
fn has_rows(head: &[u8]) -> bool {
    let head = String::from_utf8_lossy(head).to_ascii_uppercase();
    let begins = |start: &&str| head.lines().any(|line| line.starts_with(start));
    ["CREATE TABLE ", "INSERT INTO "].iter().any(begins) && head.contains("INSERT INTO ")
}

pub(crate) fn is_worth_naming(file: &str) -> bool {
    !is_in_library(file) && !UNREMARKABLE.split(' ').any(|it| it == path::file_name(file))
}

/// Lists the private files of a stored package that visitors can download if the release has no rules to
/// block them, as in release 0.3. The most sensitive come first.
pub fn exposed_in_archive(archive: impl Read, program: &Program) -> Result<Vec<String>> {
    // Apache denies these names even without serving rules, so they are not exposed.
    let is_denied = |part: &str| {
        [".ht", ".scp", ".env."].iter().any(|start| part.starts_with(start))
            || [".env", ".user.ini", ".git", ".svn"].contains(&part)
    };
    let (directories, mut found) = (served_directories(program), BTreeSet::new());
    read::visit_stored(archive, |file, content| {
        let head = || {
            let mut head = Vec::new();
            // Ignore a read error: the archive's reader reports it again at the next entry.
            content.take(HEAD_BYTES).read_to_end(&mut head).map(|_| head).unwrap_or_default()
        };
        if is_worth_naming(file)
            && !file.split('/').any(is_denied)
            && let Some((kind, _)) = when_served(&directories, file, head)
            // The instance's static file server skips dot files even without serving rules, so they are not exposed.
            && (program.command.is_none() || !file.split('/').any(|part| part.starts_with('.')))
        {
            found.insert((kind, file.to_owned()));
            if found.len() > EXPOSED_MAX {
                found.pop_last();
            }
        }
    })?;
    Ok(found.into_iter().map(|(_, file)| file).collect())
}

impl Package {
    /// Removes the files that hold data or secrets, and returns them. Directories stay.
    pub fn remove_private(&mut self, privacy: &Privacy) -> Result<Vec<Omitted>> {
        let tree = self.tree();
        let is_unused = |it: &&String| !tree.entries.keys().any(|name| covers([*it], name));
        if let Some(unused) = privacy.omit.iter().chain(&privacy.keep).find(is_unused) {
            return Err(Error::settings(format!(
                "the package has no {unused:?}. Paths start at the package's root, as in config/db.php"
            )));
        }
        let mut omitted = Vec::new();
        // Skip an OCI image: its files are inside its layers, where they cannot be removed individually.
        for (name, entry) in tree.entries.iter().filter(|_| self.kind() != Kind::Oci) {
            if let Entry::File(file) = entry
                && let Some(reason) = privacy.reason(name, file)?
            {
                omitted.push(Omitted { path: name.clone(), reason });
            }
        }
        omitted.iter().for_each(|it| self.remove_file(&it.path));
        Ok(omitted)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const FILES: [(&str, &str); 12] = [
        (".env", "KEY=1"),
        (".env.example", "KEY="),
        ("backup/old.txt", "-- MariaDB dump 10.19\n"),
        ("config/db.php", "<?php"),
        ("index.php", "<?php // -- MySQL dump"),
        ("notes/a.txt", "a"),
        ("schema.sql", "CREATE TABLE t (n int);"),
        ("seed.sql", "--\n-- PostgreSQL database dump\n"),
        ("tls.pem", "-----BEGIN EC PRIVATE KEY-----\n"),
        ("uploads/.htaccess", "Require all denied"),
        ("uploads/2024/scan.pdf", "%PDF"),
        ("vendor/lib/test.pem", "-----BEGIN PRIVATE KEY-----\n"),
    ];

    #[test]
    fn data_and_secrets_are_not_written_and_code_is() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in FILES {
            let file = dir.path().join("shop").join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        let privacy = Privacy {
            overlays: ["config/db.php".to_owned()].into(),
            shared: vec!["uploads".into(), "/var/data".into()],
            omit: vec!["notes/".into()],
            keep: vec!["./seed.sql".into()],
        };
        let mut package = Package::open(dir.path().join("shop")).unwrap();
        let misspelt = Privacy { omit: vec!["note".into()], ..privacy.clone() };
        assert!(package.remove_private(&misspelt).unwrap_err().message.contains("has no \"note\""));
        assert_eq!(package.remove_private(&privacy).unwrap().len(), 6);
        let archive = dir.path().join("published.tar.zst");
        package.write(&[], fs::File::create(&archive).unwrap()).unwrap();
        let published = Package::open(archive).unwrap();
        let names: Vec<&str> = published.tree().files().map(|(name, _)| name).collect();
        let expected = [
            ".env.example",
            "index.php",
            "schema.sql",
            "seed.sql",
            "uploads/.htaccess",
            "vendor/lib/test.pem",
        ];
        assert_eq!(names, expected);
    }
}
