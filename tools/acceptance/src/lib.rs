//! Acceptance scenarios: they use the built `scpd` and `scpctl` from outside, as operators and tenants do.
//!
//! `cargo xtask` dispatches to them. The crate depends on no product crate, so a scenario compiles only the programs that it runs.
//! Progress goes to stderr, with the seconds since the start; stdout is for data.

// The scenarios, and their options.
pub mod args;
pub mod bench;
pub mod debian;
pub mod demo;
pub mod fixture;
pub mod openapi;
pub mod openstack;
pub mod tunnels;

// The programs, images and tools that the scenarios need.
mod background;
pub mod cargo;
mod console;
pub mod guest;
mod logged;
pub mod packages;
pub mod progress;
pub mod python;
pub mod released;
pub mod web;
