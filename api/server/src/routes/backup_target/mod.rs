//! Routes for backup targets.

pub(crate) mod catalog;
pub(crate) mod files;
pub(crate) mod recovery;
pub(crate) mod restore;
mod setup;

use std::time::Duration;

use axum::extract::Path;
use futures::future::join_all;
use scp_backend::{
    ClusterError,
    requests::{GetBackupPassword, GetBackupProgress, QUICK},
};
use scp_model::{
    Command, Name,
    backup::target::{ChangeTarget, TargetChange},
};

use self::setup::Intent;
use crate::{
    Code,
    authorize::{Action, Scope},
    body::{Body, Params},
    call::{Answer, Call},
    v1::{self, Problem},
    view::backup_targets as view,
};

/// Timeout for a node's progress report, after which it is omitted.
const PROGRESS_WITHIN: Duration = Duration::from_secs(2);

pub(crate) fn find(call: &Call, text: &str) -> Result<Name, Problem> {
    let name = Name::new(text).ok().filter(|name| call.state.backups.targets.contains_key(name));
    name.ok_or_else(|| {
        Problem::not_found("backup target", text).remedy("List them: scpctl backup target list")
    })
}

fn command(target: &Name, change: TargetChange) -> Command {
    Command::ChangeTarget(Box::new(ChangeTarget { target: target.clone(), change }))
}

fn shown(call: &Call, name: &Name) -> Result<v1::BackupTarget, Problem> {
    let target = call.made(call.state.backups.targets.get(name))?;
    Ok(view::target(&call.state, name, target, call.names(), call.cluster().now()))
}

async fn password(call: &Call, target: &Name) -> Result<String, Problem> {
    let request = GetBackupPassword { target: target.clone() };
    Ok(call.cluster().call(call.cluster().node(), request, QUICK).await?.map_err(ClusterError::refused)?)
}

/// The places that receive backups of the whole city.
#[utoipa::path(get, path = "/v1/backup-targets", tag = "resources",
    responses(
        (status = 200, body = v1::BackupTargetList),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn list_backup_targets(call: Call) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    let items = call.state.backups.targets.keys().map(|name| shown(&call, name)).collect::<Result<_, _>>()?;
    call.ok(&v1::BackupTargetList { items })
}

/// One backup target, with the progress of its backups.
#[utoipa::path(get, path = "/v1/backup-targets/{name}", tag = "resources",
    params(("name", description = "the target's name")),
    responses(
        (status = 200, body = v1::BackupTarget),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn show_backup_target(call: Call, Path(name): Path<String>) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    let name = find(&call, &name)?;
    let mut target = shown(&call, &name)?;
    let mut requests = Vec::new();
    if target.run.pending > 0 {
        for node in call.state.nodes_up() {
            requests.push(call.cluster().call(
                node.id,
                GetBackupProgress { target: name.clone() },
                PROGRESS_WITHIN,
            ));
        }
    }

    for progress in join_all(requests).await.into_iter().flatten().flatten() {
        let item = view::title(&call.state, progress.item, call.names());
        target.run.progress.push(v1::BackupItemProgress {
            item,
            done_bytes: progress.done_bytes,
            total_bytes: progress.total_bytes,
        });
    }

    call.ok(&target)
}

/// Test a location, make it a backup target, and start a run. A repeat with the same URL changes the settings.
#[utoipa::path(put, path = "/v1/backup-targets/{name}", tag = "resources", request_body = v1::BackupTargetSet,
    params(("name", description = "the target's name")),
    responses(
        (status = 200, body = v1::BackupTargetResult),
        (status = 202, description = "The location is being tested", body = v1::BackupTargetResult),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn add_backup_target(
    call: Call,
    Path(name): Path<String>,
    Body(body): Body<v1::BackupTargetSet>,
) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let name = Name::new(name).map_err(|error| Problem::invalid_field("name", error.to_string()))?;
    setup::set_up(call, name, body, Intent::Add).await
}

/// Change a backup target. A new address must lead to the same backups.
#[utoipa::path(patch, path = "/v1/backup-targets/{name}", tag = "resources", request_body = v1::BackupTargetSet,
    params(("name", description = "the target's name")),
    responses(
        (status = 200, body = v1::BackupTargetResult),
        (status = 202, description = "The location is being tested", body = v1::BackupTargetResult),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn change_backup_target(
    call: Call,
    Path(name): Path<String>,
    Body(body): Body<v1::BackupTargetSet>,
) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let name = find(&call, &name)?;
    setup::set_up(call, name, body, Intent::Change).await
}

/// Stop using a backup target. Its backups stay where they are.
#[utoipa::path(delete, path = "/v1/backup-targets/{name}", tag = "resources",
    params(("name", description = "the target's name"), v1::BackupTargetRemoveQuery),
    responses(
        (status = 204),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn remove_backup_target(
    mut call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::BackupTargetRemoveQuery>,
) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }

    let name = find(&call, &name)?;
    let v1::BackupTarget { deleting, removal_losses: mut losses, .. } = shown(&call, &name)?;
    if deleting > 0 {
        losses.push("backups that are still being deleted stay in the target".into());
    }

    if !query.force && !losses.is_empty() {
        return Err(Problem::new(Code::InUse, format!("the backup target {name} is still needed"))
            .reason(format!("after its removal, {}", losses.join("; ")))
            .remedy(format!("To accept that: scpctl backup target remove {name} --force")));
    }

    call.commit(command(&name, TargetChange::Remove)).await?;
    call.no_content()
}

/// Back up everything to a target now.
#[utoipa::path(post, path = "/v1/backup-targets/{name}/run", tag = "resources",
    params(("name", description = "the target's name")),
    responses(
        (status = 200, body = v1::BackupTarget),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn run_backup_target(mut call: Call, Path(name): Path<String>) -> Answer {
    call.may(Action::CityResourceManage, Scope::City)?;
    let name = find(&call, &name)?;
    call.commit(command(&name, TargetChange::Run)).await?;
    call.ok(&shown(&call, &name)?)
}

/// Recover the deleted backups that a locked bucket or a partner city still retains, and start a run.
#[utoipa::path(post, path = "/v1/backup-targets/{name}/undelete", tag = "resources",
    params(("name", description = "the target's name")),
    responses(
        (status = 200, body = v1::BackupTarget),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn undelete_backups(mut call: Call, Path(name): Path<String>) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let name = find(&call, &name)?;
    call.commit(command(&name, TargetChange::Undelete)).await?;
    call.ok(&shown(&call, &name)?)
}

/// Resume backups in a city that was rebuilt from this target. Objects that are still lost keep their backups.
#[utoipa::path(post, path = "/v1/backup-targets/{name}/end-recovery", tag = "resources",
    params(("name", description = "the target's name")),
    responses(
        (status = 200, body = v1::BackupTarget),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn end_recovery(mut call: Call, Path(name): Path<String>) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let name = find(&call, &name)?;
    call.commit(command(&name, TargetChange::EndRecovery)).await?;
    call.ok(&shown(&call, &name)?)
}

/// The password with which restic reads a target. Each request is an entry of the audit log.
#[utoipa::path(post, path = "/v1/backup-targets/{name}/password", tag = "resources",
    params(("name", description = "the target's name")),
    responses(
        (status = 200, body = v1::BackupPassword),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn reveal_backup_password(call: Call, Path(name): Path<String>) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let name = find(&call, &name)?;
    let password = password(&call, &name).await?;
    // Commit as a new request, so that a repeated `Idempotency-Key` cannot bypass the audit log.
    call.step().commit(command(&name, TargetChange::RevealPassword)).await?;
    call.ok(&v1::BackupPassword { password })
}
