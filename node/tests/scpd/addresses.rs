//! Tests of servers that restart with new addresses: one server, or all together.

use std::sync::Arc;

use scp_backend::Consistency;
use scp_node::startup::daemon::Daemon;
use serde_json::json;

use crate::site::{Server, Site, ask_locally, cluster, eventually};

/// Starts the server with its existing data, at the address for `number`.
async fn moves(site: &Site, server: &mut Server, number: u8) {
    let elsewhere = site.config(number, &tempfile::tempdir().expect("a temporary directory"));
    server.config.mesh_address = elsewhere.mesh_address;
    server.config.api_address = elsewhere.api_address;
    server.daemon = Arc::new(Daemon::start(server.config.clone()).await.expect("it starts"));
}

/// Whether the city has a quorum and knows every server's current address.
async fn is_whole(servers: &[Server]) -> bool {
    let Ok(read) = cluster(&servers[0]).read(Consistency::Linearizable).await else { return false };
    let known = |server: &Server| {
        let mut nodes = read.state.nodes.values();
        nodes.any(|node| node.is_up() && node.profile.mesh_address == server.config.mesh_address)
    };
    servers.iter().all(known)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_a_new_address_is_found_again_by_itself() {
    let site = Site::new();
    let mut servers = site.city(3).await;
    servers[2].stop().await;
    moves(&site, &mut servers[2], 103).await;
    eventually("the city knows its new address", async || is_whole(&servers).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_that_all_have_new_addresses_need_to_be_told_of_one() {
    let site = Site::new();
    let mut servers = site.city(3).await;
    for server in &servers {
        server.stop().await;
    }

    for (server, number) in servers.iter_mut().zip(101..) {
        moves(&site, server, number).await;
    }

    let order = json!({ "node": "n1", "address": servers[0].config.mesh_address }).to_string();
    for server in &servers[1..] {
        let (status, _) = ask_locally::<serde_json::Value>(server, "/local/locate", &order).await;
        assert_eq!(status, 200);
    }
    eventually("the city agrees again", async || is_whole(&servers).await).await;
}
