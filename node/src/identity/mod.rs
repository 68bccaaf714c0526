//! How a server becomes a member of a city, proves that it is one, and leaves.

pub mod admit;
pub mod birthplace;
pub mod encryption;
pub(crate) mod erase;
pub mod init_city;
pub mod issuer;
pub mod leave;
pub mod log_owner;
pub mod removal;
pub mod renewal;
pub mod second_server;
pub mod secrets;
pub(crate) mod succession;
mod wrapping;
