//! Requests between the nodes of a city, and what each node knows about the others.

pub mod contacts;
pub(crate) mod disk_capacity;
pub mod facts;
pub mod finder;
pub mod follow;
pub mod live;
pub mod profile;
pub mod server_checks;
pub mod service;
mod share_clients;
pub mod wire;
