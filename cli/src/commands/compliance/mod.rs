//! Commands for data protection: where data is and may be, its erasure, approvals and the audit log.

pub mod approval;
pub mod audit;
pub mod data_rules;
pub mod erasure;
pub mod holdings;
pub mod processing;
