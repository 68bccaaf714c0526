//! Operations that move a project to another city.

pub mod download;
pub(crate) mod export;
pub(crate) mod import;
