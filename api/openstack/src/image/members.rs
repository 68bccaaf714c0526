//! The projects with which an image is shared. The owner adds and removes them; each accepts or rejects the image.

use axum::http::StatusCode;
use scp_api_core::authorize::{Action, Scope};
use scp_model::{
    Command, ImageId, ProjectId, Subject,
    command::{ChangeImage, ImageChange},
    image::{Image, Membership},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{find, find_own, visibility};
use crate::{Envelope, Fault, Id, Ids, Os, Reply, Result, empty, hex, input::typed, ok, time};

pub(super) fn status_name(membership: Membership) -> &'static str {
    match membership {
        Membership::Pending => "pending",
        Membership::Accepted => "accepted",
        Membership::Rejected => "rejected",
    }
}

/// Lists the image's members. A member sees only itself.
fn members<'a>(os: &'a Os, image: &'a Image) -> impl Iterator<Item = ProjectId> + 'a {
    let is_owner = os.allowed(Action::ImageRead, Scope::Project(image.project));
    let existing =
        image.settings.members.keys().filter(|project| os.state.tenancy.projects.contains_key(*project));
    existing.copied().filter(move |member| is_owner || *member == os.project)
}

fn find_member(os: &Os, image: &Image, text: &str) -> Result<ProjectId> {
    let found =
        members(os, image).find(|member| text.parse::<ProjectId>().is_ok_and(|project| project == *member));
    found.ok_or_else(|| Fault::not_found("Member", text))
}

/// Builds a membership's view. It uses the image's times, because a membership has none on record.
fn view(os: &Os, image: &Image, member: ProjectId) -> Value {
    json!({
        "image_id": image.id.to_string(),
        "member_id": hex(member.0),
        "status": image.settings.members.get(&member).copied().map(status_name),
        "created_at": time::seconds(image.created_at),
        "updated_at": time::seconds(os.updated_at(Subject::Image(image.id), image.created_at)),
        "schema": "/v2/schemas/member",
    })
}

fn must_be_shared(os: &Os, image: &Image) -> Result<()> {
    match visibility(os, image) {
        "shared" => Ok(()),
        _ => Err(Fault::forbidden("Only an image with the visibility shared has members.")),
    }
}

async fn set(os: &mut Os, id: ImageId, member: ProjectId, membership: Option<Membership>) -> Result<()> {
    let changes = vec![ImageChange::Member(member, membership)];
    os.commit(Command::ChangeImage(ChangeImage { id, changes }), None).await
}

pub(super) async fn list(os: Os, Id(id): Id) -> Reply {
    let image = find(&os, &id)?;
    must_be_shared(&os, image)?;
    let views: Vec<_> = members(&os, image).map(|member| view(&os, image, member)).collect();
    ok(&json!({ "members": views, "schema": "/v2/schemas/members" }))
}

pub(super) async fn show(os: Os, Ids(id, text): Ids) -> Reply {
    let image = find(&os, &id)?;
    ok(&view(&os, image, find_member(&os, image, &text)?))
}

pub(super) async fn add(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let image = find_own(&os, &id)?;
    must_be_shared(&os, image)?;

    let text: String = body.open("member")?;
    let project =
        text.parse().ok().filter(|project: &ProjectId| os.state.tenancy.projects.contains_key(project));
    let project = project.ok_or_else(|| Fault::not_found("Project", &text).with_status(400))?;
    if image.settings.members.contains_key(&project) {
        return Err(Fault::conflict(format!(
            "Project {} is a member of image {id} already.",
            hex(project.0)
        )));
    }

    let image = image.id;
    set(&mut os, image, project, Some(Membership::Pending)).await?;
    ok(&view(&os, find(&os, &id)?, project))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Answer {
    status: String,
    /// Accepted because openstacksdk repeats the member from the URL in the body.
    member: Option<String>,
}

pub(super) async fn answer(mut os: Os, Ids(id, text): Ids, Envelope(body): Envelope) -> Reply {
    let image = find(&os, &id)?;
    let project = find_member(&os, image, &text)?;
    let image = image.id;
    os.may(Action::ImageManage, Scope::Project(project))?;

    let body: Answer = typed("member", body.into())?;
    let memberships = [Membership::Pending, Membership::Accepted, Membership::Rejected];
    let membership = memberships.into_iter().find(|membership| status_name(*membership) == body.status);
    let is_same_member = body.member.as_ref().is_none_or(|member| *member == text);
    if membership.is_none() || !is_same_member {
        return Err(Fault::bad_request("A member's status is pending, accepted or rejected."));
    }

    set(&mut os, image, project, membership).await?;
    ok(&view(&os, find(&os, &id)?, project))
}

pub(super) async fn remove(mut os: Os, Ids(id, text): Ids) -> Reply {
    let image = find_own(&os, &id)?;
    let project = find_member(&os, image, &text)?;
    let image = image.id;
    set(&mut os, image, project, None).await?;
    empty(StatusCode::NO_CONTENT)
}
