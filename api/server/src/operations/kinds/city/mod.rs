//! Operations on the city and its servers.

pub(crate) mod node_restart;
pub(crate) mod recovery;
pub(crate) mod upgrade;
