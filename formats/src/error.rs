//! The crate's one error type.

use std::{fmt::Display, io, path::Path};

pub type Result<T> = std::result::Result<T, Error>;

/// An error whose message is complete, and can be shown to a user as it is.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// A local file could not be read or written.
    Io,
    /// A local file could not be written, because its disk is full.
    DiskFull,
    /// The package is damaged, unsafe, of an unsupported format, or has too many entries.
    Package,
    /// The unpacked package exceeds the [limit on its size](crate::Limits::bytes).
    TooLarge,
    /// A configuration file or a flag is invalid.
    Settings,
    /// The package does not show how to run it.
    Detection,
}

impl Error {
    pub(crate) fn io(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Io, message: message.into() }
    }

    /// An error of writing a file, whose kind tells whether the disk is full.
    pub(crate) fn unwritten(cause: &io::Error, message: String) -> Self {
        let is_full = cause.kind() == io::ErrorKind::StorageFull;
        Self { kind: if is_full { ErrorKind::DiskFull } else { ErrorKind::Io }, message }
    }

    pub(crate) fn too_large(message: String) -> Self {
        Self { kind: ErrorKind::TooLarge, message }
    }

    pub(crate) fn package(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Package, message: message.into() }
    }

    pub(crate) fn settings(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Settings, message: message.into() }
    }

    pub(crate) fn detection(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Detection, message: message.into() }
    }

    pub(crate) fn unreadable(path: &Path, error: &io::Error) -> Self {
        Self::io(format!("cannot read {}: {error}", path.display()))
    }

    pub(crate) fn temporary(error: io::Error) -> Self {
        let directory = std::env::temp_dir();
        let message = format!(
            "cannot use a temporary file in {}: {error}. Set TMPDIR to a directory with free space",
            directory.display()
        );
        Self::unwritten(&error, message)
    }

    pub(crate) fn damaged(place: impl Display, cause: impl Display) -> Self {
        // Sanitise and shorten the cause, because libraries quote the damaged bytes.
        let cause: String = cause.to_string().chars().filter(|c| !c.is_control()).take(120).collect();
        Self::package(format!(
            "the archive is truncated or damaged {place} ({cause}). Copy or create it again"
        ))
    }
}
