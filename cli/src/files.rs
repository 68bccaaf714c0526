//! Reads and writes files named on the command line. `-` means standard input wherever a file is read.

use std::{
    ffi::OsString,
    fs::{self, File, Permissions},
    io::{
        self,
        ErrorKind::{PermissionDenied, ResourceBusy},
        IsTerminal, Read, Write,
    },
    os::unix::{
        ffi::OsStringExt,
        fs::{MetadataExt, PermissionsExt, fchown},
    },
    path::{Path, PathBuf},
};

use scp_client::input::text::{self, TextError};
use tempfile::NamedTempFile;

use crate::error::{CliError, Result};

/// A file's name in messages.
pub fn shown(path: &Path) -> String {
    if is_stdin(path) { "standard input".into() } else { path.display().to_string() }
}

/// Encodes a path as a workflow's file reference. The path need not be UTF-8, so each of its bytes becomes
/// one character.
pub fn reference(path: &Path) -> String {
    path.as_os_str().as_encoded_bytes().iter().copied().map(char::from).collect()
}

/// Decodes a path that [`reference`] encoded.
pub fn path_of(reference: &str) -> PathBuf {
    OsString::from_vec(reference.chars().map(|c| c as u8).collect()).into()
}

pub fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

/// Reads a file of at most `limit` bytes.
pub fn bytes(path: &Path, limit: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let most = limit as u64 + 1;
    let read = if is_stdin(path) {
        io::stdin().lock().take(most).read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|file| file.take(most).read_to_end(&mut bytes))
    };

    read.map_err(|error| CliError::file(path, &error))?;
    if bytes.len() > limit {
        return Err(CliError::usage(format!(
            "{} holds more than {}: is it the right file?",
            shown(path),
            crate::output::bytes(limit as u64)
        )));
    }

    Ok(bytes)
}

/// Reads the text in a file, in whichever encoding it was saved.
pub fn text(path: &Path, limit: usize) -> Result<String> {
    decode(path, &bytes(path, limit)?)
}

/// The certificates in a file, as PEM. Windows exports a CA as DER by default.
pub fn certificates(path: &Path, limit: usize) -> Result<String> {
    let content = bytes(path, limit)?;
    // A DER certificate starts with two nested sequences with long lengths. Keys, PFX and PKCS #7 start
    // differently.
    if !matches!(content.as_slice(), [0x30, 0x82, _, _, 0x30, 0x81 | 0x82, ..]) {
        return decode(path, &content);
    }

    // 48 bytes fill the 64 characters of a PEM line.
    let lines: Vec<String> = content.chunks(48).map(|chunk| data_encoding::BASE64.encode(chunk)).collect();
    Ok(format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n")))
}

fn decode(path: &Path, content: &[u8]) -> Result<String> {
    text::decode(content).map_err(|error| {
        let name = shown(path);
        let why = match &error {
            TextError::Binary => error.to_string(),
            TextError::OtherEncoding { .. } => error.to_string().replace("FILE", &name),
        };
        CliError::usage(format!("{name} cannot be read as text: {why}"))
    })
}

/// Returns a file that can be read more than once and has a known length. Standard input is saved to a
/// temporary file, which exists until the guard is dropped.
pub fn whole(path: &Path) -> Result<(PathBuf, Option<NamedTempFile>)> {
    if !is_stdin(path) {
        return Ok((path.to_owned(), None));
    }

    let mut stdin = io::stdin().lock();
    if stdin.is_terminal() {
        return Err(CliError::usage("nothing comes in at standard input but what you type")
            .remedy("name a file, or give its contents through a pipe"));
    }

    let failed = |error: io::Error| {
        CliError::failed(format!("standard input cannot be kept in a file: {error}"))
            .remedy("choose a folder with room for it: TMPDIR=/var/tmp scpctl …")
    };
    let mut kept = NamedTempFile::new().map_err(failed)?;
    io::copy(&mut stdin, &mut kept).map_err(failed)?;
    Ok((kept.path().to_owned(), Some(kept)))
}

/// Whether a rename to `path` delivers the data. It would replace a device, or the link `/dev/stdout`, instead of writing to it.
pub fn is_replaceable(path: &Path) -> bool {
    if is_stdin(path) {
        return false;
    }
    let Ok(existing) = path.metadata() else { return true };

    // Descriptors 0 to 2 are the standard streams.
    let identity = |path: &Path| path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
    let is_stream = |fd: u8| identity(Path::new(&format!("/dev/fd/{fd}"))) == identity(path);
    existing.is_file() && !(path.is_symlink() && (0..=2).any(is_stream))
}

pub fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Writes a report durably. An earlier file keeps its content if that fails, and its owner and permissions otherwise.
pub fn write_report(path: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    let replace = || {
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let mut builder = tempfile::Builder::new();
        let mut new = builder.permissions(Permissions::from_mode(0o666)).tempfile_in(folder_of(&path))?;
        if let Ok(earlier) = path.metadata() {
            fchown(new.as_file(), Some(earlier.uid()), Some(earlier.gid()))?;
            new.as_file().set_permissions(earlier.permissions())?;
        }

        new.as_file_mut().write_all(content.as_ref())?;
        new.as_file().sync_all()?;
        new.persist(&path)?;
        File::open(folder_of(&path))?.sync_all()
    };

    let failed = |error: io::Error| CliError::file(path, &error);
    if is_replaceable(path) {
        match replace() {
            Err(error) if matches!(error.kind(), PermissionDenied | ResourceBusy) => {}
            replaced => return replaced.map_err(failed),
        }
    }

    // A device, a mounted file, or a file whose directory or owner is somebody else's, is written in place.
    fs::write(path, &content).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_replaces_the_earlier_file_without_writing_into_it() {
        let dir = tempfile::tempdir().unwrap();
        let [report, earlier, link] = ["report", "earlier", "link"].map(|name| dir.path().join(name));
        write_report(&report, "first").unwrap();

        fs::set_permissions(&report, Permissions::from_mode(0o640)).unwrap();
        fs::hard_link(&report, &earlier).unwrap();
        std::os::unix::fs::symlink(&report, &link).unwrap();
        write_report(&link, "second").unwrap();
        assert_eq!([&report, &earlier].map(|it| fs::read_to_string(it).unwrap()), ["second", "first"]);
        assert_eq!(report.metadata().unwrap().mode() & 0o777, 0o640);
        assert!(write_report(Path::new("/dev/full"), "third").is_err());
    }

    #[test]
    fn a_text_in_another_encoding_says_how_it_is_converted() {
        let file = NamedTempFile::new().unwrap();
        fs::write(file.path(), b"ol\xe1").unwrap();
        let error = text(file.path(), 10).unwrap_err();
        let command = format!("iconv -f WINDOWS-1252 -t UTF-8 {}", file.path().display());
        assert!(error.what.contains(&command), "{}", error.what);
        assert!(text(file.path(), 2).unwrap_err().what.contains("more than 2 B"));
    }
}
