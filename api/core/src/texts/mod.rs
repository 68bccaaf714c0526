//! The sentences of this crate that reach users, by subject.

mod requests;
mod services;

pub use requests::*;
pub use services::*;
