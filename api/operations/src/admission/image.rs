//! Checks a new image before its data is read: permission, name, quota, residency and firmware.

use scp_api_core::{
    authorize::{Action, Scope},
    call::Call,
};
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Command, ImageId, Kind, ProjectId, ResourceId, Subject, Text, Unit,
    command::{CreateImage, ImageChange, RegisterImage},
    compliance::holding::Holding,
    image::{Firmware, ImageContent, Pending, Visibility},
    node::Node,
    resource::Resource,
    unit::explain::Obstacle,
};
use scp_state::{NameScope, feasibility};

/// An image's metadata, known before its data arrives.
pub struct About {
    pub id: ImageId,
    pub project: ProjectId,
    pub name: scp_model::Name,
    pub visibility: Visibility,
}

impl About {
    /// Returns the command that creates an image from a snapshot stored in a volume's replicas.
    pub fn claim(self, volume: ResourceId, snapshot: ImageId) -> Command {
        let Self { id, project, name, visibility } = self;
        let pending = Pending::InReplicas;
        let changes = vec![ImageChange::Snapshot { volume, id: snapshot }];
        Command::RegisterImage(Box::new(RegisterImage { id, project, name, visibility, pending, changes }))
    }

    pub fn create(self, content: ImageContent, held_by: scp_model::NodeId) -> CreateImage {
        let Self { id, project, name, visibility } = self;
        CreateImage {
            id,
            project,
            name,
            visibility,
            content,
            held_by,
            firmware: Default::default(),
            origin: None,
        }
    }
}

/// The permission needed to change or delete an image.
pub fn action_for(visibility: Visibility) -> Action {
    match visibility {
        Visibility::Public => Action::ImagePublish,
        Visibility::Private => Action::ImageManage,
    }
}

/// Chooses an image's firmware from the requested and the detected one. Also returns the reason if VMs would
/// not boot from the image.
pub fn firmware(
    asked: Option<Firmware>,
    found: Option<Result<Firmware, Text>>,
) -> (Firmware, Option<String>) {
    match (asked, found) {
        (Some(Firmware::Bios), Some(Ok(Firmware::Uefi))) => {
            (Firmware::Bios, Some("it starts by UEFI only, and not by BIOS".into()))
        }
        (asked, Some(Ok(found))) => (asked.unwrap_or(found), None),
        (asked, Some(Err(why))) => (asked.unwrap_or_default(), Some(why.into())),
        (asked, None) => (asked.unwrap_or_default(), None),
    }
}

/// Finds a volume that the caller may copy to this node.
pub fn readable_volume(call: &Call, name: &str, project: Option<&str>) -> Result<ResourceId, Problem> {
    let volume = call.find_resource(Kind::Volume, name, project)?;
    volume_may_be_here(call, volume)?;
    call.may(Action::ResourceManage, volume.project.map_or(Scope::City, Scope::Project))?;
    Ok(volume.id)
}

/// Checks an image's residency, name and quota early, to avoid transferring gigabytes for an image that would
/// be refused. The state machine makes the final decision.
pub fn worth_sending(call: &Call, about: &About, images: u64) -> Result<(), Problem> {
    let Some(project) = call.state.tenancy.projects.get(&about.project) else {
        return Err(Problem::not_found("project", &about.project.to_string()));
    };

    may_be_here(call, about)?;
    if call.state.derived.names.contains_key(&(NameScope::Images(project.id), about.name.clone())) {
        let kind = "image".to_owned();
        let name = about.name.to_string();
        return Err(scp_model::Rejection::NameTaken { kind, name }.into());
    }

    let used = call.state.usage_of(project.id).images;
    let limit = project.quota.images;
    if used + images > limit {
        let resource = scp_model::rejection::QuotaResource::Images;
        return Err(scp_model::Rejection::QuotaExceeded { resource, limit, used, asked: images }.into());
    }

    Ok(())
}

/// Checks that the data residency policy allows the image on this node, which receives its data first.
pub fn may_be_here(call: &Call, about: &About) -> Result<(), Problem> {
    let Some(node) = call.state.nodes.get(&call.cluster().node()) else { return Ok(()) };
    let ban = feasibility::ban_of_new_image(&call.state, about.project, about.visibility, node);
    refuse_here(ban, scp_model::texts::named_image(&about.name).into(), node)
}

/// Checks that the data residency policy allows a volume's data on this node. This covers the volume's base
/// image too, whose data a copy includes.
pub fn volume_may_be_here(call: &Call, volume: &Resource) -> Result<(), Problem> {
    let Some(node) = call.state.nodes.get(&call.cluster().node()) else { return Ok(()) };
    let ban = feasibility::ban(&call.state, Holding::VolumeBackup(volume.id), node);
    refuse_here(ban, format!("a copy of volume {}", volume.name), node)
}

/// Refuses a snapshot or copy of a volume into `project` if the volume contains data of another project with
/// a stricter data policy. If the copy is allowed, records it for the projects that own the data.
pub async fn copy_keeps_policy(call: &Call, volume: ResourceId, project: ProjectId) -> Result<(), Problem> {
    let source = Unit::Replica(volume).subject();
    data_keeps_policy(call, source, project)?;
    call.list_copy(source, project).await
}

/// Refuses to copy data from `source`, an object or a project, into `project` if the data's owner has a
/// stricter policy. This is the check behind [`copy_keeps_policy`].
pub(crate) fn data_keeps_policy(call: &Call, source: Subject, project: ProjectId) -> Result<(), Problem> {
    let Some(owner) = call.state.stricter_owner(source, project) else { return Ok(()) };
    let detail =
        "the volume has data of another project, and a copy would not be under that project's policy";
    Err(Problem::new(Code::DataForbidden, detail).remedy(format!(
        "An administrator can give this project the same classes and clauses. To see them: scpctl project policy {owner}"
    )))
}

fn refuse_here(ban: Option<Obstacle>, what: String, node: &Node) -> Result<(), Problem> {
    let Some(Obstacle::Residency { country, forbidden }) = ban else { return Ok(()) };
    let node = node.profile.name.clone();
    let refused = Problem::from(scp_model::Rejection::DataForbidden { what, node, country, forbidden });
    Err(refused
        .remedy("Ask a node where it may be: repeat it with --node ADDRESS; for addresses: scpctl node list"))
}
