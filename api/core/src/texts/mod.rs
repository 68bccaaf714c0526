//! The sentences of this crate that reach users, by subject.

mod requests;
mod services;
mod system;

pub use requests::*;
pub use services::*;
pub use system::*;
