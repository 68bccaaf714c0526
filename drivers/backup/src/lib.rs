//! Writes and reads backups: in a folder with restic ([`repository`], [`keys`]), and in a partner city ([`vault`]).
//!
//! The node's services choose what is saved, check the residency rules and record the result. This crate never reads the state.
//!
//! # Guarantees
//! - A backup is encrypted before it is stored, and is listed only when it is complete.
//! - A restore returns the bytes that were saved, or fails.
//!
//! # Failure paths
//! - A folder hangs: restic is killed after five minutes without progress.
//! - A backup is interrupted: it is never listed, and the next run starts over.

pub mod keys;
pub mod partner;
pub mod repository;
pub mod rest;
pub mod s3;
pub mod vault;
