//! Operations that read or write a volume.

pub(crate) mod copy_image;
pub mod restore;
pub(crate) mod vault_restore;
