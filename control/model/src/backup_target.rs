//! Backup targets: places outside the city's servers that receive everything.

mod location;

pub use location::{TargetCredentials, TargetLocation};
