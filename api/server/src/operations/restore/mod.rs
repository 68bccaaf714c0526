//! Restores from backup targets.

pub(super) mod city;
pub mod data;
