//! Operations that read a backup target.

pub(crate) mod proof;
pub(crate) mod restore;
