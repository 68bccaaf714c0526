//! Why the files of an exported VM cannot be used.

use std::{io, path::Path};

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub struct Error {
    pub kind: ErrorKind,
    pub what: String,
    pub why: Option<String>,
    pub remedy: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The export is incomplete, damaged or of an unsupported format.
    Invalid,
    /// A compressed disk cannot be unpacked.
    Unpacking,
    /// A file cannot be read.
    File(io::ErrorKind),
}

impl Error {
    pub(super) fn new(kind: ErrorKind, what: String) -> Self {
        Self { kind, what, why: None, remedy: None }
    }

    pub(super) fn invalid(what: String) -> Self {
        Self::new(ErrorKind::Invalid, what)
    }

    pub(super) fn file(path: &Path, error: &io::Error) -> Self {
        Self::new(ErrorKind::File(error.kind()), format!("{}: {error}", path.display()))
    }

    pub(super) fn because(self, why: &str) -> Self {
        Self { why: Some(why.into()), ..self }
    }

    pub(super) fn remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: Some(remedy.into()), ..self }
    }
}
