//! The server of the v1 API over HTTPS, with its OpenAPI description, and the native lane for programs that ask a lot.
//! It checks requests and makes commands of them; what a command does is decided in `control/state/`.

pub mod audit;
pub mod cluster;
mod folders;
pub mod full_disks;
pub mod native;
pub mod requests;
pub mod server;

pub use scp_client::{client, health, input, local, signed, v1};
