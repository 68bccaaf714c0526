//! Reads VMs that other hypervisors exported in the Open Virtualization Format (DSP0243, versions 1 and 2).
//!
//! ```text
//! FILE.ova (tar), or FILE.ovf and its folder ─▶ Package ─┬─▶ descriptor ─▶ Machine
//!                                                        └─▶ ranges of files, checked against the manifest
//! ```
//! An archive is never unpacked: its disks are uploaded from where they are in it. A name in a descriptor resolves only to
//! a regular file directly beside the descriptor, so a package cannot make its reader open a file elsewhere, or a URL.
//! The console finds the files itself, and has the API read the descriptor and the manifest.

pub mod descriptor;
mod error;
pub mod manifest;
pub mod package;
pub mod vmdk;
pub(crate) mod xml;

use unicode_normalization::UnicodeNormalization;

pub use self::error::{Error, ErrorKind};

/// Marks an image that was uploaded for an import. Its value identifies the source file.
pub const IMPORT_SOURCE_LABEL: &str = "import-source";

/// Normalises a file name to composed Unicode (NFC), the form in which names are compared.
pub fn composed(name: &str) -> String {
    name.nfc().collect()
}

/// A file name as macOS stores it, with accents as separate characters.
pub fn decomposed(name: &str) -> String {
    name.nfd().collect()
}
