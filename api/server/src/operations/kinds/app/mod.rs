//! Operations on applications.

pub(crate) mod push;
pub(crate) mod rollback;
