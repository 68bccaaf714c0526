//! Script commands for the actions on VMs: `control VM ACTION …`.

use scp_model::{
    Command, Epoch, ImageId, Kind, Report, VmId,
    command::{ControlVm, VmSize},
    encryption::keys::Wrapped,
    network::spec::{NewPort, NewPortId},
    node::processor::Processor,
    vm::{
        control::{GroupPolicy, ServerGroup, VmAction},
        hardware::{FirmwareStore, FirmwareStores, StoreContents},
        migration::{MigrateVm, MigrationReport, MigrationStep},
    },
    volume::AttachedVolume,
};

use super::{Line, World, resources::id, words};

pub fn command(world: &mut World, line: &Line<'_>) -> Command {
    let action = match line.subject(1) {
        "pause" => VmAction::Pause,
        "unpause" => VmAction::Unpause,
        "hard-reboot" => VmAction::HardReboot,
        "power-off" => VmAction::PowerOff,
        "slow-shutdown" => VmAction::SetShutdownTimeout(Some(3600)),
        "restore-tpm" => {
            let (contents, passphrase) = (StoreContents(vec![1_u8; 8].into()), Some(Wrapped(vec![2; 60])));
            let tpm = FirmwareStore { contents, passphrase, ..Default::default() };
            VmAction::RestoreFirmware(Box::new(FirmwareStores { tpm, ..Default::default() }))
        }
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
        "add-group" => {
            let vm = VmId::from_u128(world.number("vm", line.subject(0)));
            let ports = world.state.ports_of(vm).map(|(port, _)| port.id).collect();
            let own = scp_model::vm::control::OwnGroup { group: Default::default(), ports, replaces: None };
            VmAction::AddOwnGroup(Box::new(own))
        }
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

/// Parses the list of volumes in the setting `key`, such as `kept,scratch!`. A trailing `!` means that the
/// volume is deleted with the VM.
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

fn last_migration(world: &World, vm: VmId) -> Epoch {
    let migration = world.state.compute.vms.get(&vm).and_then(|vm| vm.control.migration.as_ref());
    migration.map_or(Epoch(0), |migration| migration.epoch)
}

/// `migrate VM to=NODE` begins a live migration, and `migrate VM` cancels it.
pub fn migrate(world: &mut World, line: &Line<'_>) -> Command {
    let vm = VmId::from_u128(world.number("vm", line.subject(0)));
    let step = match line.setting("to") {
        Some(node) => MigrationStep::Begin { to: world.node(node) },
        None => MigrationStep::Cancel { epoch: last_migration(world, vm), why: "it was cancelled".into() },
    };
    Command::MigrateVm(MigrateVm::new(vm, step))
}

/// Parses `report NODE processor model=NAME`, and `report NODE cpu|ready|hand-over|arrived VM`.
pub fn migration_report(world: &World, line: &Line<'_>, vm: VmId) -> Report {
    let processor =
        Processor { model: line.setting("model").unwrap_or_default().into(), ..Processor::default() };

    let placement = world.state.compute.vms.get(&vm).and_then(|vm| vm.placement);
    let (epoch, placed) = (last_migration(world, vm), placement.map_or(Epoch(0), |it| it.epoch));
    let closed = world.state.volumes_of(vm).map(|(volume, _)| volume.id).collect();
    match line.subject(1) {
        "processor" => Report::Processor(processor),
        "cpu" => Report::GuestCpu { vm, epoch: placed, cpu: Some(processor.host()) },
        "ready" => Report::Migration { vm, epoch, report: MigrationReport::Ready },
        "hand-over" => Report::Migration { vm, epoch, report: MigrationReport::HandOver { closed } },
        _ => Report::Arrived { vm, epoch, is_same_guest: true },
    }
}
