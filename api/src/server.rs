//! The HTTP server as a node runs it.

use std::sync::Arc;

use axum::Router;
use scp_cluster::Cluster;
pub use scp_server::{
    Action, Bundle, Claims, Code, Denial, FromCity, Identity, Options, PasswordCost, Scope, TOKEN_CHARACTERS,
    Visitor, WithToken, authorize, exchange_audit_hashes, listen, password, reader, seen_here, slots,
    staff::StaffLogins,
    view::{
        device as device_view,
        drain::{RemovalAdvice, advise_leaving},
    },
};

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
