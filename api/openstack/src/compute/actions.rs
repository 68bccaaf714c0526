//! `POST /servers/{id}/action`.

use axum::http::StatusCode;
use scp_api_core::{
    authorize::{Action, Scope},
    invalid::Invalid,
};
use scp_backend::internal;
use scp_client::{
    problem::shown,
    v1::{self, CONSOLE_LOG_BYTES_MAX, VmActionKind},
};
use scp_model::{
    Subject, VmId,
    resource::annotation::AnnotationChange,
    vm::{GuestSetup, PASSWORD_ATTRIBUTE, Vm, control::VmAction},
};
use scp_operations::admission::vm::password_hash;
use scp_server::routes::vm_control;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    block_devices::invalid,
    flavors, floating_ips, images, interfaces, metadata, screen, security_groups,
    servers::{self, Described},
    status::Status,
};
use crate::{Envelope, Fault, Id, Os, Reply, Result, V1, accepted, empty, image, input, ok};

const AT_REST: [&str; 4] = ["ACTIVE", "SHUTOFF", "PAUSED", "ERROR"];

fn action_request(vm: VmId, action: impl Into<v1::VmAction>) -> V1 {
    V1::post(format!("/v1/vms/{vm}/actions"), &action.into())
}

/// Maps a Nova action without arguments to its `/v1` request and the server statuses in which it is allowed.
/// An empty list allows every status.
fn action_without_arguments(vm: VmId, action: &str) -> Option<(V1, &'static [&'static str])> {
    let route = |verb: &str| V1::post(format!("/v1/vms/{vm}/{verb}"), &());
    Some(match action {
        "os-start" => (route("start"), &["SHUTOFF"]),
        "os-stop" => (route("stop"), &["ACTIVE", "ERROR"]),
        "pause" => (action_request(vm, VmActionKind::Pause), &["ACTIVE"]),
        "unpause" => (action_request(vm, VmActionKind::Unpause), &["PAUSED"]),
        "confirmResize" => (action_request(vm, VmActionKind::ConfirmResize), &["VERIFY_RESIZE"]),
        "lock" => (action_request(vm, VmActionKind::Lock), &[]),
        "unlock" => (action_request(vm, VmActionKind::Unlock), &[]),
        // A resize can also be reverted while the VM waits for a node with capacity for its new size.
        "revertResize" => (action_request(vm, VmActionKind::RevertResize), &[]),
        "forceDelete" => (V1::delete(format!("/v1/vms/{vm}?purge=true")), &[]),
        _ => return None,
    })
}

pub(super) async fn act(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let vm = os.vm(&id)?.clone();
    os.may(Action::VmManage, Scope::Project(vm.spec.project))?;

    let (action, arguments) = body.single()?;
    if let Some((request, statuses)) = action_without_arguments(vm.id, &action) {
        if arguments.as_object().is_some_and(|fields| !fields.is_empty()) {
            return Err(Fault::bad_request(format!("The action {action} takes no arguments.")));
        }
        if !statuses.is_empty() {
            Status::of(&os.state, &vm).allows(&action, statuses)?;
        }
        os.run(request).await?;
        return empty(if action == "confirmResize" { StatusCode::NO_CONTENT } else { StatusCode::ACCEPTED });
    }

    let os = &mut os;
    match action.as_str() {
        "rebuild" => return rebuild(os, &vm, arguments).await,
        "os-getConsoleOutput" => return console_output(os, &vm, input::typed(&action, arguments)?).await,
        "os-getVNCConsole" => return screen::url(os, &vm, &input::typed(&action, arguments)?),
        "createImage" => return images::create(os, &vm, input::typed(&action, arguments)?).await,
        "createBackup" => return images::back_up(os, &vm, input::typed(&action, arguments)?).await,
        "reboot" => reboot(os, &vm, input::typed(&action, arguments)?).await?,
        "resize" => resize(os, &vm, arguments).await?,
        "os-migrateLive" => migrate_live(os, &vm, input::typed(&action, arguments)?).await?,
        "addSecurityGroup" => security_groups::add(os, &vm, input::typed(&action, arguments)?).await?,
        "removeSecurityGroup" => security_groups::remove(os, &vm, input::typed(&action, arguments)?).await?,
        "addFloatingIp" => floating_ips::associate(os, &vm, input::typed(&action, arguments)?).await?,
        "removeFloatingIp" => floating_ips::disassociate(os, &vm, input::typed(&action, arguments)?).await?,
        "addFixedIp" => interfaces::add_address(os, &vm, input::typed(&action, arguments)?).await?,
        "removeFixedIp" => interfaces::remove_address(os, &vm, input::typed(&action, arguments)?).await?,
        _ => return Err(Fault::unsupported(&format!("The action {}", shown(&action)))),
    }

    empty(StatusCode::ACCEPTED)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Reboot {
    #[serde(rename = "type")]
    kind: String,
}

async fn reboot(os: &mut Os, vm: &Vm, body: Reboot) -> Result<()> {
    let status = Status::of(&os.state, vm);
    let request = match body.kind.to_ascii_uppercase().as_str() {
        "SOFT" => {
            status.allows("reboot", &["ACTIVE"])?;
            V1::post(format!("/v1/vms/{}/reboot", vm.id), &())
        }
        "HARD" => {
            if !matches!(status.status, "REBOOT" | "HARD_REBOOT") {
                status.allows("reboot", &AT_REST)?;
            }
            action_request(vm.id, VmActionKind::HardReboot)
        }
        _ => return Err(Fault::bad_request("Invalid input for reboot.type: use HARD or SOFT.")),
    };

    os.run(request).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MigrateLive {
    host: Option<String>,
    #[serde(default, deserialize_with = "input::boolean")]
    block_migration: Option<bool>,
    /// Ignored, because it applies only to a block migration.
    #[serde(rename = "disk_over_commit", default, deserialize_with = "input::boolean")]
    _disk_over_commit: Option<bool>,
}

async fn migrate_live(os: &mut Os, vm: &Vm, body: MigrateLive) -> Result<()> {
    os.may(Action::NodeManage, Scope::City)?;
    if body.block_migration == Some(true) {
        return Err(Fault::unsupported("block_migration"));
    }
    Status::of(&os.state, vm).allows("os-migrateLive", &["ACTIVE", "PAUSED"])?;
    os.run(V1::post(format!("/v1/vms/{}/migration", vm.id), &v1::VmMigrate { to: body.host })).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Resize {
    #[serde(rename = "flavorRef")]
    flavor: Value,
}

async fn resize(os: &mut Os, vm: &Vm, mut arguments: Value) -> Result<()> {
    let described = Described::take(&mut arguments, &["OS-DCF:diskConfig"])?;
    let body: Resize = input::typed("resize", arguments)?;
    let flavor = flavors::find(os, &super::reference_id(&body.flavor)).map_err(invalid)?;
    if flavor.name == vm.spec.flavor {
        return Err(Fault::bad_request("When resizing, instances must change flavor."));
    }

    Status::of(&os.state, vm).allows("resize", &["ACTIVE", "SHUTOFF"])?;
    images::is_not_being_saved(os, vm, "resize")?;

    let action = v1::VmAction { flavor: Some(flavor.id.to_string()), ..VmActionKind::Resize.into() };
    os.run(action_request(vm.id, action)).await?;
    described.set_up(os, vm.id).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rebuild {
    #[serde(rename = "imageRef")]
    image: String,
    metadata: Option<metadata::Metadata>,
    /// The guest's root password. If absent, none is set on the rebuilt disk.
    #[serde(rename = "adminPass")]
    admin_password: Option<String>,
    #[serde(default, deserialize_with = "input::boolean")]
    preserve_ephemeral: Option<bool>,
}

async fn rebuild(os: &mut Os, vm: &Vm, mut arguments: Value) -> Reply {
    let described = Described::take(&mut arguments, &Described::FIELDS)?;
    let body: Rebuild = input::typed("rebuild", arguments)?;
    if body.preserve_ephemeral == Some(true) {
        return Err(Fault::unsupported("preserve_ephemeral"));
    }

    let mut annotations = described.annotations()?.remove_attribute(PASSWORD_ATTRIBUTE);
    if let Some(metadata) = body.metadata {
        metadata::check(&metadata)?;
        annotations = annotations.replace_metadata(metadata);
    }

    let image = image::find(os, &body.image).map_err(invalid)?.id;
    Status::of(&os.state, vm).allows("rebuild", &["ACTIVE", "SHUTOFF", "ERROR"])?;
    images::is_not_being_saved(os, vm, "rebuild")?;

    let mut problems = Invalid::default();
    let password = body.admin_password.filter(|password| !password.is_empty());
    let setup = GuestSetup {
        root_password_hash: password_hash(vm.id, password.as_deref(), &mut problems),
        keeps_partitions: described.keeps_partitions().unwrap_or(vm.spec.setup.keeps_partitions),
    };

    problems.finish()?;
    os.commit(vm_control::command(vm.id, VmAction::Rebuild(image, setup)), Some(annotations)).await?;

    if let Some(name) = described.name.filter(|name| os.state.display_name(Subject::Vm(vm.id)) != name) {
        servers::rename(os, vm.id, &name, AnnotationChange::default()).await?;
    }

    accepted(&servers::basic(os, vm.id)?)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConsoleOutput {
    /// Number of lines; -1 for all.
    #[serde(default, deserialize_with = "input::number")]
    length: Option<i64>,
}

async fn console_output(os: &mut Os, vm: &Vm, body: Option<ConsoleOutput>) -> Reply {
    let log =
        os.send(V1::get(format!("/v1/vms/{}/console-log?bytes={CONSOLE_LOG_BYTES_MAX}", vm.id))).await?;
    let bytes = axum::body::to_bytes(log.into_body(), CONSOLE_LOG_BYTES_MAX as usize).await;
    let bytes = bytes.map_err(|error| internal(&error.to_string()))?;
    let lines = body.and_then(|body| usize::try_from(body.length?).ok());
    ok(&json!({ "output": tail(&String::from_utf8_lossy(&bytes), lines) }))
}

/// The last lines, without the control characters that would act on the reader's terminal.
fn tail(log: &str, count: Option<usize>) -> String {
    let lines: Vec<&str> = log.split('\n').collect();
    let first = count.map_or(0, |count| lines.len().saturating_sub(count));
    lines[first..].join("\n").replace(|c: char| c.is_control() && !matches!(c, '\n' | '\t' | '\r'), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn console_output_has_the_last_lines_and_no_escape_sequences() {
        assert_eq!(tail("a\nb\n\x1b[31mc\n", Some(3)), "b\n[31mc\n");
        assert_eq!((tail("a\nb", None), tail("a\nb", Some(0))), ("a\nb".into(), String::new()));
    }
}
