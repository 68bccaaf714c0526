//! Script commands for the two-person rule and for erasure.

use scp_model::{Actor, Command, Kind, ProjectId, UserId, command::*};

use super::{Line, World, resources};

fn project(world: &mut World, name: &str) -> ProjectId {
    ProjectId::from_u128(world.number("project", name))
}

pub fn command(world: &mut World, line: &Line<'_>, root: Actor) -> Option<(Command, Actor)> {
    let reason = line.setting("reason").unwrap_or_default().to_owned();
    let command = match line.verb {
        // `two-people SCOPE USER…` sets the approvers of the two-person rule. SCOPE is a project, or `city`.
        "two-people" => Command::SetTwoPersonRule(SetTwoPersonRule {
            project: Some(line.subject(0)).filter(|it| *it != "city").map(|it| project(world, it)),
            approvers: line.subjects[1..]
                .iter()
                .map(|it| UserId::from_u128(world.number("user", it)))
                .collect(),
        }),
        // Requests approval for the last refused command.
        "request" => {
            let need = world.refused_need.clone().expect("a command was refused");
            Command::RequestApproval(Box::new(RequestApproval { need, reason }))
        }
        // Approves or closes the newest request.
        "approve" | "close" => {
            let newest = world.state.tenancy.approvals.get_max();
            let (number, project) = newest.map_or((0, None), |(number, it)| (*number, it.need.project));
            Command::DecideApproval(DecideApproval { number, project, agrees: line.verb == "approve" })
        }
        // Records that a user was mailed about the newest request.
        "mail-approver" => {
            let number = world.state.tenancy.approvals.get_max().map_or(0, |(number, _)| *number);
            let approver = UserId::from_u128(world.number("user", line.subject(0)));
            Command::NoteApprovalMail(NoteApprovalMail { number, approver })
        }
        "emergency" => Command::OpenEmergencyAccess(OpenEmergencyAccess {
            project: project(world, line.subject(0)),
            reason,
            duration_s: line.number("s").unwrap_or(3600),
        }),
        "erase" => Command::EraseProject(EraseProject { id: project(world, line.subject(0)) }),
        "folder-erased" => {
            let (schedule, node) =
                (resources::id(world, Kind::BackupSchedule, line.subject(0)), world.node(line.subject(1)));
            return Some((
                Command::ConfirmFolderErasure(ConfirmFolderErasure { schedule, node }),
                Actor::Node(node),
            ));
        }
        _ => return None,
    };

    Some((command, root))
}

/// Prints the erasures and the number of project keys.
pub fn erasures(world: &World) -> String {
    let records = world.state.residency.erasures.values().map(|it| {
        let (name, by, approvers) = (&it.name, &it.requested_by, &it.approved_by);
        let folders: Vec<_> = it.folders.keys().collect();
        let end = if it.removed_at.is_some() { "removed" } else { "not removed" };
        format!(
            "{name} by {by}, approved by {approvers:?}: {end}, had a key: {}, folders {folders:?}\n",
            it.had_key
        )
    });
    records.chain([format!("{} project keys\n", world.state.keys.projects.len())]).collect()
}
