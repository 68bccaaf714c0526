//! Checks that routes and operations share: an operation repeats them with its actor's current roles.

pub(crate) mod backup;
pub(crate) mod image;
pub(crate) mod import;
pub(crate) mod resource;

use scp_model::ProjectId;

use crate::{
    authorize::{Action, Scope},
    call::Call,
    v1::Problem,
};

pub(crate) fn may_snapshot(call: &Call, project: ProjectId) -> Result<(), Problem> {
    let actions = [Action::VmManage, Action::ImageManage, Action::ResourceManage];
    actions.into_iter().try_for_each(|action| call.may(action, Scope::Project(project)))
}

/// Checks the permission to use a file system from elsewhere as a share. A server's kernel mounts it, and a
/// crafted file system can attack the kernel.
pub(crate) fn may_mount_foreign(call: &Call) -> Result<(), Problem> {
    call.may(Action::CityResourceManage, Scope::City).map_err(|problem| {
        problem.remedy("Ask an operator: a share's contents come from an image or a backup only with an operator's consent.")
    })
}
