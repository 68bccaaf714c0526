//! Operations on VMs.

pub mod import;
pub(crate) mod snapshot;
