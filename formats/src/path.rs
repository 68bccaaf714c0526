//! Paths inside a package: relative, with `/` between components, without `.` and `..`. The root is the empty path.

use std::{ffi::OsString, os::unix::ffi::OsStringExt, path::PathBuf};

/// Maximum path length. It leaves space below Linux's 4,096 for the directory in which a server unpacks the
/// package.
pub const PATH_BYTES_MAX: usize = 1024;
/// Maximum length of a path component, which is the limit of Linux's file systems.
const COMPONENT_BYTES_MAX: usize = 255;
/// A file name's byte that is not valid UTF-8 is represented by the private-use code point `RAW_BYTE_BASE + byte`.
const RAW_BYTE_BASE: u32 = 0x10_ff00;

/// Why a text is not a valid path inside a package.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    #[error("is an absolute path, which leaves the package")]
    Absolute,
    #[error("leaves the package through \"..\"")]
    Parent,
    #[error("contains a NUL character")]
    Nul,
    #[error("is too long: the limits are {PATH_BYTES_MAX} bytes a path and {COMPONENT_BYTES_MAX} a name")]
    TooLong,
}

/// The normal form of a path that was written on Unix or Windows.
pub fn normalise(text: &str) -> Result<String, PathError> {
    if text.contains('\0') {
        return Err(PathError::Nul);
    }

    let mut components = Vec::new();
    for component in text.split(['/', '\\']) {
        match component {
            "" | "." => {}
            ".." => _ = components.pop().ok_or(PathError::Parent)?,
            name if name.len() > COMPONENT_BYTES_MAX => return Err(PathError::TooLong),
            name => components.push(name),
        }
    }

    let has_drive =
        components.first().is_some_and(|first| matches!(first.as_bytes(), [b'a'..=b'z' | b'A'..=b'Z', b':']));
    if text.starts_with(['/', '\\']) || has_drive {
        return Err(PathError::Absolute);
    }

    Some(components.join("/")).filter(|path| path.len() <= PATH_BYTES_MAX).ok_or(PathError::TooLong)
}

pub(crate) fn join(directory: &str, path: &str) -> String {
    match (directory, path) {
        ("", only) | (only, "") => only.to_owned(),
        _ => format!("{directory}/{path}"),
    }
}

pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// The file extension in lower case; empty if there is none.
pub(crate) fn extension(path: &str) -> String {
    file_name(path).rsplit_once('.').map_or(String::new(), |(_, extension)| extension.to_ascii_lowercase())
}

/// Whether `path` is `directory` or below it.
pub(crate) fn is_within(path: &str, directory: &str) -> bool {
    directory.is_empty()
        || path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Converts a Unix file name to text. Bytes that are not UTF-8 are escaped so that [`to_local`] can restore
/// them, because legacy applications open their files by those exact bytes.
pub(crate) fn from_bytes(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(
            chunk.invalid().iter().filter_map(|byte| char::from_u32(RAW_BYTE_BASE + u32::from(*byte))),
        );
    }
    text
}

pub(crate) fn to_local(path: &str) -> PathBuf {
    let mut bytes = Vec::with_capacity(path.len());
    for c in path.chars() {
        match u32::from(c).checked_sub(RAW_BYTE_BASE).and_then(|byte| u8::try_from(byte).ok()) {
            Some(byte @ 0x80..) => bytes.push(byte),
            _ => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }

    OsString::from_vec(bytes).into()
}
