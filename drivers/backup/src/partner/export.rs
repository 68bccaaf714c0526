//! Unpacks the file of `scpctl backup vault export`, which comes from another city and is not trusted.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read},
    path::Path,
};

use scp_host::file::{make_private_dir, names};
use scp_model::Timestamp;
pub use scp_model::backup::vault::protocol::repository::EXPORT_HEADER;

use crate::rest::{FileKind, RepositoryFile, RepositoryName};

/// Unpacks an export into a new or empty folder, which is then a folder target. It writes only regular files with restic's names, and
/// no more bytes than it reads. restic authenticates their contents. After an error, the caller removes the folder.
/// Files that reached the partner after `as_of` are skipped, except the configs, which cannot be replaced.
/// Returns the earlier of `as_of` and the export's `--to`, which is in the name of an entry `as-of-MILLISECONDS`.
pub fn unpack(
    mut export: impl Read,
    folder: &Path,
    as_of: Option<Timestamp>,
) -> io::Result<Option<Timestamp>> {
    let mut header = Vec::new();
    export.by_ref().take(EXPORT_HEADER.len() as u64).read_to_end(&mut header)?;
    if header != EXPORT_HEADER.as_bytes() {
        return Err(invalid("has an unknown format"));
    }
    if !names(folder)?.is_empty() {
        return Err(io::Error::new(
            ErrorKind::DirectoryNotEmpty,
            format!("{} is not empty", folder.display()),
        ));
    }
    make_private_dir(folder)?;
    let mut archive = tar::Archive::new(export);
    let mut limit = as_of;
    let mut repositories = vec![RepositoryName::Recovery];
    for entry in archive.entries()?.raw(true) {
        let mut entry = entry.map_err(|error| invalid(&format!("cannot be read ({error})")))?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        if let Some(to) = name.strip_prefix("as-of-").and_then(|time| time.parse().ok()).map(Timestamp) {
            limit = Some(limit.map_or(to, |limit| limit.min(to)));
            continue;
        }

        let file = RepositoryFile::parse(&name);
        let file =
            file.filter(|file| file.repository.project().is_none() && entry.header().entry_type().is_file());
        let file = file.ok_or_else(|| invalid("contains an unexpected file"))?;
        if !repositories.contains(&file.repository) {
            repositories.push(file.repository);
        }

        if let Some(as_of) = as_of
            && file.kind != FileKind::Config
            && entry.header().mtime()? > as_of.0 / 1000
        {
            continue;
        }

        let path = folder.join(file.to_string());
        fs::create_dir_all(path.parent().unwrap_or(folder))?;
        if io::copy(&mut entry, &mut File::create_new(&path)?)? != entry.size() {
            return Err(invalid("is truncated"));
        }
    }

    if repositories.len() < 2 {
        return Err(invalid("is truncated"));
    }
    for repository in repositories {
        if !folder.join(repository.config().to_string()).try_exists()? {
            return Err(invalid("is truncated"));
        }
        for kind in FileKind::DIRECTORIES {
            fs::create_dir_all(folder.join(repository.to_string()).join(kind.path()))?;
        }
    }
    Ok(limit)
}

fn invalid(fault: &str) -> io::Error {
    let remedy = "The partner's administrator writes a new one: scpctl backup vault export CITY FILE";
    io::Error::new(ErrorKind::InvalidData, format!("the export {fault}. {remedy}"))
}
