//! Operations on VMs.

pub(crate) mod import;
pub(crate) mod snapshot;
