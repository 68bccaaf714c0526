//! Code shared by several benchmarks.

pub mod probe_service;
pub mod process;
