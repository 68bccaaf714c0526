//! Operations on the city and its servers.

pub(crate) mod node_restart;
pub mod recovery;
pub mod upgrade;
