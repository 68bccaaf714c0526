//! Nova 2.1 on the platform's VMs, with the routes by which Nova shows images, volumes, security groups and floating IPs.
//!
//! A server that was created from an image has a replicated disk of its own, which is not shown as a volume.

mod actions;
mod attachments;
mod block_devices;
mod create;
pub(super) mod flavors;
mod floating_ips;
mod groups;
mod hardware;
mod history;
mod images;
mod interfaces;
mod keypairs;
mod limits;
mod screen;
mod security_groups;
mod servers;
mod snapshots;
mod status;
mod usage;
mod view;
mod volumes;

use axum::{
    Router,
    routing::{delete, get, post},
};
use scp_model::{
    ProjectId, Subject, VmId,
    resource::{Of, Resource},
    vm::{Vm, VmPhase},
};
use serde::Serialize;
use serde_json::{Value, json};

pub(super) use self::{create::Plan, images::rotate_backups};
use super::{Cloud, Fault, Id, Os, Reply, Result, image, input, metadata, ok, volume};

const MIB_PER_GIB: u64 = 1 << 10;
/// The statuses in which volumes and ports are attached and detached.
const ACCEPTS_DEVICES: [&str; 4] = ["ACTIVE", "SHUTOFF", "PAUSED", "VERIFY_RESIZE"];

/// The alias and the description of each extension that is implemented.
const EXTENSIONS: [(&str, &str); 14] = [
    ("os-attach-interfaces", "Attaching and detaching ports"),
    ("os-availability-zone", "Availability zones"),
    ("os-block-device-mapping-v2-boot", "Booting from volumes"),
    ("os-console-output", "The log of the serial console"),
    ("os-floating-ips", "Floating IPs"),
    ("os-instance-actions", "The history of a server"),
    ("os-keypairs", "Key pairs"),
    ("os-multiple-create", "Several servers in one request"),
    ("os-quota-sets", "Limits for each project"),
    ("os-security-groups", "Security groups"),
    ("os-server-groups", "Affinity and anti-affinity"),
    ("os-server-password", "The password that a guest has posted"),
    ("os-user-data", "User data for cloud-init"),
    ("os-volumes", "Volumes and their attachments"),
];
/// Time of the last change to `EXTENSIONS`.
const EXTENSIONS_UPDATED: &str = "2026-12-26T00:00:00Z";

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .merge(server_routes())
        .merge(proxy_routes())
        .route("/flavors", get(flavors::list).post(flavors::create))
        .route("/flavors/detail", get(flavors::list_details))
        .route("/flavors/{id}", get(flavors::show).delete(flavors::delete))
        .route("/flavors/{id}/os-extra_specs", get(flavors::extra_specs).post(flavors::set_extra_specs))
        .route("/flavors/{id}/os-extra_specs/{item}", get(flavors::extra_spec))
        .route("/os-keypairs", get(keypairs::list).post(keypairs::create))
        .route("/os-keypairs/{id}", get(keypairs::show).delete(keypairs::delete))
        .route("/os-server-groups", get(groups::list).post(groups::create))
        .route("/os-server-groups/{id}", get(groups::show).delete(groups::delete))
        .route("/os-availability-zone", get(limits::zones))
        .route("/os-availability-zone/detail", get(limits::zone_details))
        .route("/os-simple-tenant-usage", get(usage::list))
        .route("/os-simple-tenant-usage/{id}", get(usage::show))
        .route("/limits", get(limits::limits))
        .route("/os-quota-sets/{id}", get(limits::show).put(limits::update))
        .route("/os-quota-sets/{id}/detail", get(limits::detail))
        .route("/os-quota-sets/{id}/defaults", get(limits::defaults))
        .route("/extensions", get(list_extensions))
        .route("/extensions/{id}", get(show_extension))
}

fn server_routes() -> Router<Cloud> {
    Router::new()
        .route("/servers", get(servers::list).post(create::create))
        .route("/os-volumes_boot", post(create::create))
        .route("/servers/detail", get(servers::list_details))
        .route("/servers/{id}", get(servers::show).put(servers::update).delete(servers::delete))
        .route("/servers/{id}/action", post(actions::act))
        .route("/servers/{id}/ips", get(servers::addresses))
        .route("/servers/{id}/ips/{item}", get(servers::addresses_in))
        .route("/servers/{id}/os-server-password", get(servers::password).delete(servers::clear_password))
        .route("/servers/{id}/os-volume_attachments", get(attachments::list).post(attachments::attach))
        .route(
            "/servers/{id}/os-volume_attachments/{item}",
            get(attachments::show).delete(attachments::detach),
        )
        .route("/servers/{id}/os-interface", get(interfaces::list).post(interfaces::attach))
        .route("/servers/{id}/os-interface/{item}", get(interfaces::show).delete(interfaces::detach))
        .route("/servers/{id}/os-security-groups", get(security_groups::of_server))
        .route("/servers/{id}/os-instance-actions", get(history::list))
        .route("/servers/{id}/os-instance-actions/{item}", get(history::show))
        .merge(metadata::routes("servers", |os, id| Ok(Subject::Vm(os.vm(id)?.id))))
}

fn proxy_routes() -> Router<Cloud> {
    let group = get(security_groups::show).put(security_groups::update).delete(security_groups::delete);
    Router::new()
        .route("/images", get(images::list))
        .route("/images/detail", get(images::list_details))
        .route("/images/{id}", get(images::show).delete(images::delete))
        .merge(metadata::routes("images", |os, id| Ok(Subject::Image(image::find(os, id)?.id))))
        .route("/os-volumes", get(volumes::list).post(volumes::create))
        .route("/os-volumes/detail", get(volumes::list))
        .route("/os-volumes/{id}", get(volumes::show).delete(volume::delete))
        .route("/os-snapshots", get(snapshots::list).post(snapshots::create))
        .route("/os-snapshots/detail", get(snapshots::list))
        .route("/os-snapshots/{id}", get(snapshots::show).delete(volume::snapshots::delete))
        .route("/os-security-groups", get(security_groups::list).post(security_groups::create))
        .route("/os-security-groups/{id}", group)
        .route("/os-security-group-rules", post(security_groups::create_rule))
        .route("/os-security-group-rules/{id}", delete(security_groups::delete_rule))
        .route("/os-floating-ips", get(floating_ips::list).post(floating_ips::create))
        .route("/os-floating-ips/{id}", get(floating_ips::show).delete(floating_ips::delete))
        .route("/os-floating-ip-pools", get(floating_ips::list_pools))
        .route("/os-tenant-networks", get(interfaces::list_networks))
        .route("/os-tenant-networks/{id}", get(interfaces::show_network))
}

fn extensions() -> impl Iterator<Item = Value> {
    EXTENSIONS.into_iter().map(|(alias, description)| {
        json!({
            "alias": alias,
            "name": alias,
            "description": description,
            "namespace": "http://docs.openstack.org/compute/ext/fake_xml",
            "updated": EXTENSIONS_UPDATED,
            "links": [],
        })
    })
}

async fn list_extensions(_: Os) -> Reply {
    ok(&json!({ "extensions": extensions().collect::<Vec<_>>() }))
}

async fn show_extension(_: Os, Id(alias): Id) -> Reply {
    let found = extensions().find(|extension| extension["alias"] == alias);
    ok(&json!({ "extension": found.ok_or_else(|| Fault::not_found("Extension", &alias))? }))
}

#[derive(Serialize)]
struct Link {
    rel: &'static str,
    href: String,
}

/// Builds a `bookmark` link. Nova's bookmark URLs omit the API version and do not resolve, but the URL built here does.
fn bookmark(os: &Os, collection: &str, id: &str) -> Link {
    Link { rel: "bookmark", href: [os.origin.as_str(), "/compute/v2.1/", collection, "/", id].concat() }
}

fn links(os: &Os, collection: &str, id: &str) -> [Link; 2] {
    let bookmark = bookmark(os, collection, id);
    [Link { rel: "self", href: bookmark.href.clone() }, bookmark]
}

/// The id in a `flavorRef`, which is an id, a number or a URL.
fn reference_id(reference: &Value) -> String {
    let last = reference.as_str().and_then(|text| text.rsplit('/').next());
    match last {
        Some(id) => id.to_owned(),
        None => reference.to_string(),
    }
}

fn check_name(name: &str) -> Result<()> {
    if name.trim().is_empty() || name.chars().any(char::is_control) {
        return Err(Fault::bad_request("Invalid input for name: it needs printable characters."));
    }
    input::check_length("name", name)
}

/// Finds a resource that belongs to `project`. The check matters for administrators, who also see other
/// projects' resources, which a server cannot use.
fn own<'a, T: Of>(os: &'a Os, project: ProjectId, noun: &str, id: &str) -> Result<(&'a Resource, &'a T)> {
    let (resource, spec) = os.resource::<T>(noun, id)?;
    if resource.project == Some(project) { Ok((resource, spec)) } else { Err(Fault::not_found(noun, id)) }
}

/// Waits until a running guest's devices have been attached or detached, or until the request is near its
/// time limit. In the latter case the change completes in the background.
async fn wait_for_guest(os: &mut Os, id: VmId) -> Result<()> {
    let is_behind =
        |vm: &Vm| vm.status.phase == VmPhase::Running && vm.status.observed_generation < vm.generation;
    os.wait(|state| !state.compute.vms.get(&id).is_some_and(is_behind)).await.map(drop)
}
