//! Restores from backup targets.

pub mod data;
