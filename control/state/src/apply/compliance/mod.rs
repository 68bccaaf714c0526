//! Commands that data protection requires: the audit log, the two-person rule, residency and erasure.

mod access;
pub(super) mod approval;
pub(super) mod erasure;
pub(super) mod outside;
mod residency;
