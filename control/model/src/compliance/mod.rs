//! What data protection requires: where data is and may be, its erasure, and the two-person rule.

pub mod approval;
pub mod erasure;
pub mod holding;
pub mod outside;
pub mod residency;
