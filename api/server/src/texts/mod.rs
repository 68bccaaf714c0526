//! The sentences of this crate that reach users, by subject.

mod events;
mod operations;
mod providers;
mod requests;
mod routes;
mod views;
mod warnings;

pub use events::*;
pub use operations::*;
pub use providers::*;
pub use requests::*;
pub use routes::*;
pub use views::*;
pub use warnings::*;
