//! The sentences of this crate that reach users, by subject.

mod advisor;
mod compose;
mod detect;
mod dockerfile;
mod packages;

pub use advisor::*;
pub use compose::*;
pub use detect::*;
pub use dockerfile::*;
pub use packages::*;
