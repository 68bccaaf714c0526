//! Operations that move a project to another city.

pub(crate) mod download;
pub(crate) mod export;
pub(crate) mod import;
