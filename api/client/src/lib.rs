//! What a program needs to use a city's API: the types of v1, the problems that it answers with, a typed client, and what
//! makes one thing of what people write in many ways. The server is in `api/`, and is not compiled with a client.

pub mod client;
pub mod input;
pub mod local;
pub mod problem;
pub mod signed;
pub mod v1;

pub use scp_model::health;
