//! Data protection: where data is and may be, its erasure, approvals and the audit log.

pub(super) mod approval;
pub(super) mod audit;
pub(super) mod erasure;
pub(super) mod processing;
pub(super) mod residency;
