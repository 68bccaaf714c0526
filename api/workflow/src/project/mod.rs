//! The steps of a project's export and import. `scpctl` reads and writes the export's directory.

pub mod description;
pub mod export;
pub mod import;
