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
    /// The package is damaged, unsafe, too large or of an unsupported format.
    Package,
    /// A configuration file or a flag is invalid.
    Settings,
    /// The package does not show how to run it.
    Detection,
}

impl Error {
    pub(crate) fn io(message: impl Into<String>) -> Self {
        Self { kind: ErrorKind::Io, message: message.into() }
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
        Self::io(format!(
            "cannot use a temporary file in {}: {error}. Set TMPDIR to a directory with free space",
            directory.display()
        ))
    }

    pub(crate) fn damaged(place: impl Display, cause: impl Display) -> Self {
        // Sanitise and shorten the cause, because libraries quote the damaged bytes.
        let cause: String = cause.to_string().chars().filter(|c| !c.is_control()).take(120).collect();
        Self::package(format!(
            "the archive is truncated or damaged {place} ({cause}). Copy or create it again"
        ))
    }
}
