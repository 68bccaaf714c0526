//! Integration tests of the mesh with real QUIC over loopback: several nodes in one process, on free ports.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests, which clippy cannot know")]

mod city;
mod gossip;
mod identity;
mod join;
mod links;
mod observe;
mod standing;
