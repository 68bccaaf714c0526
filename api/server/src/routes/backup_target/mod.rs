//! Routes for backup targets.

pub(crate) mod catalog;
pub(crate) mod files;
pub(crate) mod points;
pub(crate) mod recovery;
pub(crate) mod restore;
mod setup;

use std::time::Duration;

use axum::extract::Path;
use futures::future::join_all;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::new_name,
};
use scp_backend::{
    ClusterError,
    requests::{GetBackupPassword, GetBackupProgress, QUICK},
};
use scp_model::{
    Command, Name, Subject, Text,
    backup::target::{ChangeTarget, TargetChange},
};

use self::setup::Intent;
use crate::{
    Code,
    body::{Body, Params},
    texts,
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

pub(crate) async fn list_backup_targets(call: Call) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    let items = call.state.backups.targets.keys().map(|name| shown(&call, name)).collect::<Result<_, _>>()?;
    call.ok(&v1::BackupTargetList { items })
}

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

    call.settings_of(Subject::City, &target)
}

pub(crate) async fn add_backup_target(
    call: Call,
    Path(name): Path<String>,
    Body(body): Body<v1::BackupTargetSet>,
) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let name = new_name(&name)?;
    setup::set_up(call, name, body, Intent::Add).await
}

pub(crate) async fn change_backup_target(
    call: Call,
    Path(name): Path<String>,
    Body(body): Body<v1::BackupTargetSet>,
) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let name = find(&call, &name)?;
    setup::set_up(call, name, body, Intent::Change).await
}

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
        losses.push(texts::backups_still_being_deleted_stay().into());
    }

    if !query.force && !losses.is_empty() {
        return Err(Problem::new(Code::InUse, texts::backup_target_still_needed(&name))
            .reason(texts::after_removal(&Text::clauses(&losses)))
            .remedy(texts::accept_term().colon(&format!("scpctl backup target remove {name} --force"))));
    }

    call.commit(command(&name, TargetChange::Remove)).await?;
    call.no_content()
}

pub(crate) async fn run_backup_target(mut call: Call, Path(name): Path<String>) -> Answer {
    call.may(Action::CityResourceManage, Scope::City)?;
    let name = find(&call, &name)?;
    call.commit(command(&name, TargetChange::Run)).await?;
    call.ok(&shown(&call, &name)?)
}

pub(crate) async fn undelete_backups(mut call: Call, Path(name): Path<String>) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let name = find(&call, &name)?;
    call.commit(command(&name, TargetChange::Undelete)).await?;
    call.ok(&shown(&call, &name)?)
}

pub(crate) async fn end_recovery(mut call: Call, Path(name): Path<String>) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let name = find(&call, &name)?;
    call.commit(command(&name, TargetChange::EndRecovery)).await?;
    call.ok(&shown(&call, &name)?)
}

pub(crate) async fn take_over_targets(mut call: Call) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let first = call.state.backups.targets.keys().next().cloned();
    if let Some(name) = first {
        call.commit(command(&name, TargetChange::TakeOver)).await?;
    }

    let items = call.state.backups.targets.keys().map(|name| shown(&call, name)).collect::<Result<_, _>>()?;
    call.ok(&v1::BackupTargetList { items })
}

pub(crate) async fn reveal_backup_password(call: Call, Path(name): Path<String>) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let name = find(&call, &name)?;
    let password = password(&call, &name).await?;
    // Commit as a new request, so that a repeated `Idempotency-Key` cannot bypass the audit log.
    call.step().commit(command(&name, TargetChange::RevealPassword)).await?;
    call.ok(&v1::BackupPassword { password })
}
