//! Script commands for images without data, and for image settings.

use scp_model::{
    Command, ImageId, ProjectId, Timestamp,
    command::{ChangeImage, CreateImage, FillImage, ImageChange, RegisterImage, RetireImage},
    image::{Checksums, Membership, Pending, Visibility},
};

use super::{Line, World, words};

pub fn command(world: &mut World, line: &Line<'_>) -> Option<Command> {
    let id = |world: &mut World| ImageId::from_u128(world.number("image", line.subject(0)));
    Some(match line.verb {
        "register-image" => {
            let CreateImage { id, project, name, visibility, .. } = words::create_image(world, line);
            let (pending, changes) = (Pending::Queued, changes(world, line));
            Command::RegisterImage(Box::new(RegisterImage {
                id,
                project,
                name,
                visibility,
                pending,
                changes,
            }))
        }
        "fill-image" => {
            let CreateImage { id, content, held_by, firmware, .. } = words::create_image(world, line);
            let basis = Pending::Saving { node: held_by, since: Timestamp(1) };
            let checksums = Some(Checksums { md5: "5".repeat(32), sha512: "2".repeat(128) });
            Command::FillImage(Box::new(FillImage { id, basis, content, held_by, firmware, checksums }))
        }
        "change-image" => Command::ChangeImage(ChangeImage { id: id(world), changes: changes(world, line) }),
        "retire-image" => Command::RetireImage(RetireImage { id: id(world) }),
        _ => return None,
    })
}

/// Prints a project's use of its disk quota, for `disk-quota PROJECT`.
pub fn disk_quota(world: &mut World, line: &Line<'_>) -> String {
    let project = ProjectId::from_u128(world.number("project", line.subject(0)));
    let state = &world.state;
    let limit = state.tenancy.projects[&project].quota.disk_mib;
    let used = state.usage_of(project).resources.disk_mib;
    format!("{used} of {limit} MiB, {} of them for files\n", state.stored_mib(project))
}

fn changes(world: &mut World, line: &Line<'_>) -> Vec<ImageChange> {
    let flag = |key| line.setting(key).map(|value| value == "yes");
    let mut project = |key| line.setting(key).map(|name| ProjectId::from_u128(world.number("project", name)));
    let (shared, unshared) = (project("share"), project("unshare"));
    let saving =
        line.setting("saving").map(|node| Pending::Saving { node: world.node(node), since: Timestamp(1) });
    let changes = [
        flag("public")
            .map(|it| ImageChange::Visibility(if it { Visibility::Public } else { Visibility::Private })),
        flag("protected").map(ImageChange::Protected),
        flag("deactivated").map(ImageChange::Deactivated),
        line.number("expires").map(|at| ImageChange::ExpiresAt(Timestamp(at))),
        line.number("min-disk").map(ImageChange::MinDiskMib),
        line.number("min-memory").map(ImageChange::MinMemoryMib),
        shared.map(|project| ImageChange::Member(project, Some(Membership::Pending))),
        unshared.map(|project| ImageChange::Member(project, None)),
        saving.map(|to| ImageChange::Progress { from: Pending::Queued, to }),
    ];

    changes.into_iter().flatten().collect()
}
