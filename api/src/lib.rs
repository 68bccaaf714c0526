//! A node's whole API: the server of `/v1` with OpenStack's API on the same listener.
//!
//! ```text
//! scp-api ─▶ scp-openstack ─▶ scp-server ─▶ scp-cluster ─▶ scp-client
//! ```
//! The server validates requests and converts them to commands; `control/state/` decides the effect of a command.

pub mod server;

pub use scp_client::{client, health, input, local, signed, v1};
pub use scp_cluster::{self as cluster, audit, full_disks, history, probe, requests, server_health, vault};
