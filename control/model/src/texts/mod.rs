//! The catalogues of this crate's texts, and of those that several crates use.

mod common;
mod frozen;
mod joins;
mod model;
mod terms;

pub use common::*;
pub use frozen::*;
pub use joins::*;
pub use model::*;
pub use terms::*;
