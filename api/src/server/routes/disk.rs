//! Routes for server disks and their use for volumes.

use axum::extract::Path;
use scp_model::{
    Command, DiskId, NodeId,
    command::{AddDisk, RemoveDisk},
};

use super::node::find;
use crate::{
    cluster::ClusterError,
    requests::{FormatDisk, ListDevices, QUICK, SLOW},
    server::{
        authorize::{Action, Scope},
        body::Body,
        call::{Answer, Call},
        view,
    },
    v1::{self, Problem},
};

/// All disks that hold volumes, node by node; the system disk of each first.
#[utoipa::path(get, path = "/v1/disks", tag = "nodes",
    responses(
        (status = 200, body = v1::List<v1::Disk>),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn list_disks(call: Call) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    let live = call.cluster().live_nodes();
    let nodes = call.state.nodes.values();
    let items = nodes.flat_map(|node| view::disks(&call.state, node, live.get(&node.id), call.names()));
    call.ok(&v1::List { items: items.collect(), next_page_token: None })
}

/// The disks that a server has, with what is on them.
#[utoipa::path(get, path = "/v1/nodes/{node}/devices", tag = "nodes", params(("node", description = "id or name")),
    responses(
        (status = 200, body = v1::List<v1::Device>),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn list_devices(call: Call, Path(node): Path<String>) -> Answer {
    let node = find(&call, &node)?;
    let devices = call.cluster().call(node, ListDevices {}, QUICK).await?.map_err(ClusterError::refused)?;
    let items = devices.into_iter().map(view::device).collect();
    call.ok(&v1::List { items, next_page_token: None })
}

/// Format an unused disk of a server, and have volumes on it. One that holds volumes already stays as it is.
#[utoipa::path(post, path = "/v1/nodes/{node}/disks", tag = "nodes", params(("node", description = "id or name")),
    request_body = v1::DiskAdd,
    responses(
        (status = 201, body = v1::Disk),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn add_disk(
    mut call: Call,
    Path(node): Path<String>,
    Body(body): Body<v1::DiskAdd>,
) -> Answer {
    let node = find(&call, &node)?;
    call.may(Action::NodeManage, Scope::City)?;
    let request = FormatDisk { device: body.device, disk: DiskId(call.made_id()) };
    let (disk, seen) = call.cluster().call(node, request, SLOW).await?.map_err(ClusterError::refused)?;
    call.commit(Command::AddDisk(Box::new(AddDisk { node, disk, seen }))).await?;
    call.created(&shown(&call, node, disk)?)
}

/// Move what is on a disk elsewhere, and then let go of it. Refused when a volume would be lost.
#[utoipa::path(delete, path = "/v1/nodes/{node}/disks/{disk}", tag = "nodes",
    params(("node", description = "id or name"), ("disk", description = "id or name")),
    responses(
        (status = 200, body = v1::Disk),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn remove_disk(mut call: Call, Path((node, word)): Path<(String, String)>) -> Answer {
    let node = find(&call, &node)?;
    call.may(Action::NodeManage, Scope::City)?;
    let named = call.state.disks_on(node).find(|(id, disk)| disk.seen.name == word || id.to_string() == word);
    let disk = named.map(|(id, _)| id).ok_or_else(|| Problem::not_found("disk", &word))?;
    call.commit(Command::RemoveDisk(RemoveDisk { node, disk })).await?;
    call.ok(&shown(&call, node, disk)?)
}

fn shown(call: &Call, node: NodeId, id: DiskId) -> Result<v1::Disk, Problem> {
    let disk = call.made(call.state.storage.disks.get(&(node, id)))?;
    let live = call.cluster().live_nodes();
    Ok(view::added_disk(&call.state, node, id, disk, live.get(&node), call.names()))
}
