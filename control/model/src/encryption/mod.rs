//! Encryption at rest: the wrapped keys, and the secrets that they seal.

pub mod keys;
pub mod secret;
