//! The sentences of this crate that reach users, by subject.

mod input;
mod problems;

pub use input::*;
pub use problems::*;
