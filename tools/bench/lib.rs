//! What several benchmarks need.

pub mod probe_service;
