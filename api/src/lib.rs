//! A node's whole API: the server of `/v1` with OpenStack's API on the same listener.
//!
//! ```text
//! scp-api ─▶ scp-openstack ─▶ scp-server ─▶ scp-operations ─▶ scp-api-core ─▶ scp-backend ─▶ scp-client
//! ```
//! The server validates requests and converts them to commands; `control/state/` decides the effect of a command.

use std::sync::Arc;

use axum::Router;
use scp_api_core::shared::Options;
use scp_backend::Cluster;

/// One node's API: a router for the network and one for the local socket, which share the same limits.
pub type Api = scp_server::Api<scp_openstack::OpenStack>;

/// The API of a node, for its HTTPS listener.
pub fn router(cluster: Arc<dyn Cluster>, options: Options) -> Router {
    Api::new(cluster, options).router()
}

/// The API of a node, for its local socket.
pub fn router_local(cluster: Arc<dyn Cluster>, options: Options) -> Router {
    Api::new(cluster, options).router_local()
}
