//! Routes for server disks and their use for volumes.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::Invalid,
};
use scp_backend::{
    ClusterError,
    requests::{AttachDisk, FormatDisk, ListDevices, QUICK, SLOW},
};
use scp_model::{
    Command, DiskId, Name, NodeId,
    command::{AddDisk, RemoveDisk},
    node::disk::{DEFAULT_SAN, DiskSource, SIZE_MIB_MIN},
    volume::iscsi::{Chap, Lun},
};

use super::node::find;
use crate::{
    body::Body,
    texts,
    v1::{self, Problem},
    view,
};

pub(crate) async fn list_disks(call: Call) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    let live = call.cluster().live_nodes();
    let nodes = call.state.nodes.values();
    let items = nodes.flat_map(|node| view::disks(&call.state, node, live.get(&node.id), call.names()));
    call.ok(&v1::List { items: items.collect(), next_page_token: None })
}

pub(crate) async fn list_devices(call: Call, Path(node): Path<String>) -> Answer {
    let node = find(&call, &node)?;
    let devices = call.cluster().call(node, ListDevices {}, QUICK).await?.map_err(ClusterError::refused)?;
    let items = devices.into_iter().map(view::device).collect();
    call.ok(&v1::List { items, next_page_token: None })
}

pub(crate) async fn add_disk(
    mut call: Call,
    Path(node): Path<String>,
    Body(body): Body<v1::DiskAdd>,
) -> Answer {
    let node = find(&call, &node)?;
    call.may(Action::NodeManage, Scope::City)?;

    let mut invalid = Invalid::default();
    let named_san = body.san.as_deref().and_then(|name| invalid.name("san", name));
    let source = parse_source(&body, &mut invalid);
    invalid.finish()?;

    let is_lun = matches!(source, Some(DiskSource::Lun { .. }));
    let disk = DiskId(call.made_id());
    let added = match source {
        Some(source) => call.cluster().call(node, AttachDisk { source, disk }, SLOW).await?,
        None => call.cluster().call(node, FormatDisk { device: body.device, disk }, SLOW).await?,
    };

    let (disk, seen) = added.map_err(ClusterError::refused)?;
    let has_san = call.state.storage.disks.get(&(node, disk)).is_some_and(|known| known.san.is_some());
    let san = if named_san.is_none() && is_lun && !has_san { Name::new(DEFAULT_SAN).ok() } else { named_san };
    let size_mib = seen.size_mib;
    call.commit(Command::AddDisk(Box::new(AddDisk { node, disk, seen, san }))).await?;

    // Report the new size now, because the state learns of a disk's growth only from the node's next report.
    call.created(&v1::Disk { size_mib, ..disk_view(&call, node, disk)? })
}

/// Returns the iSCSI LUN or LVM volume that the node must connect or create before formatting it. `None` for
/// an existing local device, or an invalid request.
fn parse_source(body: &v1::DiskAdd, invalid: &mut Invalid) -> Option<DiskSource> {
    let is_lun = body.device.starts_with(Lun::SCHEME);
    invalid.check(body.device.is_empty() == body.lvm.is_some(), "device", "or lvm is needed, and not both");
    invalid.check(is_lun || body.chap.is_none(), "chap", "is for a LUN");
    invalid.check(is_lun || !body.overwrite, "overwrite", "is for a LUN");

    if let Some(v1::LogicalVolume { group, size_mib }) = body.lvm.clone() {
        invalid.check(is_volume_group_name(&group), "lvm.group", "is not the name of a volume group");
        invalid.check(size_mib >= SIZE_MIB_MIN, "lvm.size_mib", texts::at_least_mib(&SIZE_MIB_MIN));
        return Some(DiskSource::LogicalVolume { group, size_mib });
    }

    if !is_lun {
        return None;
    }

    let chap = body.chap.clone().map(|v1::ChapCredentials { user, password }| Chap { user, password });
    let is_storable =
        chap.iter().all(|chap| Chap::is_storable(&chap.user) && Chap::is_storable(&chap.password));
    invalid.check(
        is_storable,
        "chap",
        "needs a user and a password of 1 to 255 ASCII characters, without spaces",
    );

    let lun = invalid.take("device", body.device.parse::<Lun>())?;
    Some(DiskSource::Lun { lun, chap, may_overwrite: body.overwrite })
}

fn is_volume_group_name(group: &str) -> bool {
    (1..=127).contains(&group.len())
        && !group.starts_with(['-', '.'])
        && group.bytes().all(|c| c.is_ascii_alphanumeric() || b"+_.-".contains(&c))
}

pub(crate) async fn remove_disk(mut call: Call, Path((node, word)): Path<(String, String)>) -> Answer {
    let node = find(&call, &node)?;
    call.may(Action::NodeManage, Scope::City)?;
    let named = call.state.disks_on(node).find(|(id, disk)| disk.seen.name == word || id.to_string() == word);
    let disk = named.map(|(id, _)| id).ok_or_else(|| Problem::not_found("disk", &word))?;
    call.commit(Command::RemoveDisk(RemoveDisk { node, disk })).await?;
    call.ok(&disk_view(&call, node, disk)?)
}

fn disk_view(call: &Call, node: NodeId, id: DiskId) -> Result<v1::Disk, Problem> {
    let disk = call.made(call.state.storage.disks.get(&(node, id)))?;
    let live = call.cluster().live_nodes();
    Ok(view::added_disk(&call.state, node, id, disk, live.get(&node), call.names()))
}
