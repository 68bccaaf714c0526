//! The texts of a VM that another hypervisor exported in the Open Virtualization Format (DSP0243, versions 1 and 2).
//!
//! `scpctl` reads them itself, and the API reads them for the console. Finding the files that they name is the client's job.

pub mod descriptor;
pub mod manifest;
mod xml;

use unicode_normalization::UnicodeNormalization;

/// Marks an image that was uploaded for an import. Its value identifies the source file.
pub const IMPORT_SOURCE_LABEL: &str = "import-source";

/// A file name in composed Unicode, in which names are compared.
pub fn composed(name: &str) -> String {
    name.nfc().collect()
}

/// A file name as macOS stores it, with accents as separate characters.
pub fn decomposed(name: &str) -> String {
    name.nfd().collect()
}
