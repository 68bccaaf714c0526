//! The catalogues of this crate's texts, and of those that several crates use.

mod causes;
mod common;
mod frozen;
mod joins;
mod model;
mod terms;

pub use causes::*;
pub use common::*;
pub use frozen::*;
pub use joins::*;
pub use model::*;
pub use terms::*;
