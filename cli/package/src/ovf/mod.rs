//! The texts of a VM that another hypervisor exported in the Open Virtualization Format (DSP0243, versions 1 and 2).
//!
//! `scpctl` reads them itself, and the API reads them for the console. Finding the files that they name is the client's job.

pub mod descriptor;
pub mod manifest;
mod xml;

/// Marks an image that was uploaded for an import. Its value identifies the source file.
pub const IMPORT_SOURCE_LABEL: &str = "import-source";
