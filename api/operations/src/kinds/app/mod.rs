//! Operations on applications.

pub(crate) mod push;
pub mod rollback;
