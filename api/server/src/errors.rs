//! Problems that several routes share.

pub use scp_backend::internal;
