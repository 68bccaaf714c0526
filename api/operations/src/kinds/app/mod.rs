//! Operations on applications.

pub mod checkout;
pub(crate) mod failed_update;
pub mod point;
pub(crate) mod push;
pub(crate) mod rehearsal;
pub mod rollback;
mod stand_ins;
