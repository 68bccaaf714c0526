//! Script commands for the actions on VMs: `control VM ACTION …`.

use scp_model::{
    Command, ImageId, Kind, VmId,
    command::{ControlVm, VmSize},
    network::spec::{NewPort, NewPortId},
    vm_control::{GroupPolicy, ServerGroup, VmAction},
    volume::AttachedVolume,
};

use super::{Line, World, resources::id, words};

pub fn command(world: &mut World, line: &Line<'_>) -> Command {
    let action = match line.subject(1) {
        "pause" => VmAction::Pause,
        "unpause" => VmAction::Unpause,
        "hard-reboot" => VmAction::HardReboot,
        "lock" => VmAction::Lock,
        "unlock" => VmAction::Unlock,
        "rebuild" => {
            VmAction::Rebuild(ImageId::from_u128(world.number("image", line.subject(2))), Default::default())
        }
        "resize" => VmAction::Resize(VmSize {
            flavor: words::name("other"),
            resources: words::resources(line.setting("size").expect("size=…")),
        }),
        "confirm" => VmAction::ConfirmResize,
        "revert" => VmAction::RevertResize,
        "add-port" => VmAction::AddPort(port(world, line)),
        "remove-port" => VmAction::RemovePort(id(world, Kind::Port, line.subject(2))),
        other => panic!("{other} is no action"),
    };
    let vm = VmId::from_u128(world.number("vm", line.subject(0)));
    Command::ControlVm(Box::new(ControlVm { vm, action }))
}

/// `port=NAME` attaches an existing port; without it, a port is created in the project's network.
pub fn port(world: &mut World, line: &Line<'_>) -> NewPort {
    let existing = line.setting("port").map(|name| NewPortId::Existing(id(world, Kind::Port, name)));
    let mac = line.setting("mac").map(|_| [0, 0x50, 0x56, 0, 0, 1]);
    NewPort { id: existing.unwrap_or_default(), mac, ..NewPort::default() }
}

/// `KEY=kept,scratch!`: a volume with `!` is deleted with the VM.
pub fn volumes(world: &mut World, line: &Line<'_>, key: &str) -> Vec<AttachedVolume> {
    let names = line.setting(key).into_iter().flat_map(|names| names.split(','));
    let volume = |name: &str| AttachedVolume {
        id: id(world, Kind::Volume, name.trim_end_matches('!')),
        is_deleted_with_vm: name.ends_with('!'),
    };
    names.map(volume).collect()
}

pub fn group(line: &Line<'_>) -> ServerGroup {
    let is_affinity = line.setting("policy") == Some("affinity");
    ServerGroup { policy: if is_affinity { GroupPolicy::Affinity } else { GroupPolicy::AntiAffinity } }
}
