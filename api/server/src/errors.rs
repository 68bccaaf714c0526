//! Problems that several routes share.

pub use scp_cluster::internal;
