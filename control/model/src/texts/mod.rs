//! The catalogues of this crate's texts, and of those that several crates use.

mod joins;

pub use joins::*;
