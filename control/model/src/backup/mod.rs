//! Backups: targets, schedules of volumes, vaults in partner cities, and the settings that a backup contains.

pub mod saved;
pub mod schedule;
pub mod target;
pub mod vault;
