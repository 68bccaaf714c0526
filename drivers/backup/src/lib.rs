//! Writes and reads backups. The [`engine`] writes all of them: to a target, or to the folder of a schedule ([`repository`],
//! [`keys`]). [`vault`] reads and hosts the partner backups of release 0.3.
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

pub mod engine;
pub mod keys;
pub mod partner;
pub mod repository;
pub mod rest;
pub mod restic;
pub mod s3;
pub mod scratch;
pub mod texts;
pub mod vault;
