//! VMs.

use scp_api_core::view::{Names, labels_of, node_reference, project_reference};
use scp_backend::VmStats;
use scp_model::{
    Subject,
    network::spec::FloatingIp,
    resource::Of,
    unit::{
        explain::{Explanation, NodeVerdict, Obstacle},
        sandbox::{Power, RestartPolicy},
    },
    vm::{Vm, VmPhase, migration::MigrationPhase},
};
use scp_state::State;

use super::{annotations_of, hardware, resources};
use crate::v1;

pub(crate) fn vm_phase(phase: VmPhase) -> v1::VmPhase {
    match phase {
        VmPhase::Pending => v1::VmPhase::Pending,
        VmPhase::Bound => v1::VmPhase::Bound,
        VmPhase::Starting => v1::VmPhase::Starting,
        VmPhase::Running => v1::VmPhase::Running,
        VmPhase::Stopping => v1::VmPhase::Stopping,
        VmPhase::Stopped => v1::VmPhase::Stopped,
        VmPhase::Crashed => v1::VmPhase::Crashed,
        VmPhase::Deleting => v1::VmPhase::Deleting,
    }
}

/// The data disks that are deleted with a VM.
fn deleted_with(state: &State, vm: &Vm) -> Vec<v1::Reference> {
    let own =
        state.volumes_of(vm.id).filter(|(disk, volume)| disk.made_for == Some(vm.id) && !volume.is_root);
    own.map(|(disk, _)| v1::Reference { id: disk.id.to_string(), name: disk.name.to_string() }).collect()
}

pub(crate) fn vm(state: &State, vm: &Vm) -> v1::Vm {
    let spec = &vm.spec;
    let blank = || v1::Reference { id: String::new(), name: String::new() };
    let node = vm.placement.and_then(|placement| state.nodes.get(&placement.node));
    let own_group = state.own_group_of(vm.id);

    v1::Vm {
        id: vm.id.to_string(),
        name: spec.name.to_string(),
        project: project_reference(state, spec.project),
        phase: vm_phase(vm.status.phase),
        since: vm.status.since.into(),
        message: vm.status.message.clone(),
        failures: vm.status.failures,
        power: match spec.power {
            Power::Running => v1::Power::Running,
            Power::Stopped => v1::Power::Stopped,
        },
        node: vm.placement.map(|placement| node_reference(state, placement.node)),
        node_down: node.is_some_and(|node| !node.is_up()),
        blocked: None,
        verdict: None,
        epoch: vm.placement.map(|placement| placement.epoch.0),
        placed_at: vm.placement.map(|placement| placement.since.into()),
        flavor: spec.flavor.to_string(),
        resources: resources(spec.resources),
        resources_until_start: state.compute.sizes.get(&vm.id).copied().map(resources),
        image: spec.base_image().map_or_else(blank, |image| hardware::image_reference(state, image)),
        hardware: hardware::hardware(state, vm),
        ssh_keys: spec.ssh_keys.clone(),
        user_data_bytes: scp_model::encryption::secret::plain_len(&spec.user_data) as u64,
        mac: first_mac(state, vm).map(|byte| format!("{byte:02x}")).join(":"),
        addresses: addresses(state, vm),
        floating_ip: floating_ip(state, vm),
        forwards: forwards(state, vm),
        own_security_group: own_group
            .map(|group| v1::Reference { id: group.id.to_string(), name: group.name.to_string() }),
        volumes: volumes(state, vm),
        zone: spec.zone.as_ref().map(ToString::to_string),
        anti_affinity: spec.anti_affinity.as_ref().map(ToString::to_string),
        restart: match spec.restart {
            RestartPolicy::Always => v1::RestartPolicy::Always,
            RestartPolicy::OnFailure => v1::RestartPolicy::OnFailure,
            RestartPolicy::Never => v1::RestartPolicy::Never,
        },
        reboots: spec.reboots,
        affinity: spec.affinity.as_ref().map(ToString::to_string),
        paused: vm.control.is_paused,
        locked: vm.control.is_locked,
        shutdown_timeout_s: Some(state.shutdown_timeout_s(vm.id)),
        has_boot_volume: state.boot_volume_of(vm.id).is_some(),
        deleted_with_it: deleted_with(state, vm),
        resized_from: vm.control.resize.as_ref().map(|resize| resize.previous.flavor.to_string()),
        migration: vm
            .control
            .migration
            .as_ref()
            .filter(|migration| migration.phase != MigrationPhase::Done || vm.node() == Some(migration.to))
            .map(|migration| Box::new(super::vm_control::migration(state, migration))),
        protected: vm.is_protected,
        quiet: state.is_quiet(Subject::Vm(vm.id)),
        labels: labels_of(state, Subject::Vm(vm.id)),
        annotations: annotations_of(state, Subject::Vm(vm.id)),
        generation: vm.generation,
        observed_generation: vm.status.observed_generation,
        created_at: vm.created_at.into(),
    }
}

fn volumes(state: &State, vm: &Vm) -> Vec<v1::Reference> {
    let volumes = state.volumes_of(vm.id);
    volumes
        .map(|(volume, _)| v1::Reference { id: volume.id.to_string(), name: volume.name.to_string() })
        .collect()
}

/// Returns the MAC of the VM's first NIC. A port may have been given its own MAC, as in an import.
fn first_mac(state: &State, vm: &Vm) -> [u8; 6] {
    let ports = state.ports_of(vm.id);
    let first = ports.min_by_key(|(port, spec)| (spec.mac != Some(vm.spec.mac), port.created_at, port.id));
    first.and_then(|(_, port)| port.mac).unwrap_or(vm.spec.mac)
}

/// The VM's addresses. Those of the NIC that it was created with come first, and IPv4 before IPv6.
fn addresses(state: &State, vm: &Vm) -> Vec<String> {
    let mut ports: Vec<_> = state.ports_of(vm.id).collect();
    ports.sort_by_key(|(port, spec)| (spec.mac != Some(vm.spec.mac), port.created_at, port.id));
    ports.iter().flat_map(|(_, port)| &port.addresses).map(ToString::to_string).collect()
}

fn floating_ip(state: &State, vm: &Vm) -> Option<String> {
    let floating = &state.derived.resources.floating_of;
    let mut ids = state.ports_of(vm.id).filter_map(|(port, _)| floating.get(&port.id));
    Some(state.spec_of::<FloatingIp>(*ids.next()?)?.address?.to_string())
}

fn forwards(state: &State, vm: &Vm) -> Vec<v1::VmForward> {
    let forwarded = state.ports_of(vm.id).flat_map(|(port, _)| state.forwarded_by(port.id));
    let shown = forwarded.filter_map(|(floating, forward)| {
        let address = FloatingIp::of(&floating.spec)?.address?.to_string();
        let port = format!("{}:{}", forward.protocol.word(), forward.number);
        Some(v1::VmForward { address, port, to: forward.to_number })
    });
    shown.collect()
}

fn obstacle_code(obstacle: &Obstacle) -> &'static str {
    match obstacle {
        Obstacle::Down => "down",
        Obstacle::Cordoned => "cordoned",
        Obstacle::Draining => "draining",
        Obstacle::NoCompute { .. } => "no_compute",
        Obstacle::Zone { .. } => "zone",
        Obstacle::AntiAffinity { .. } => "anti_affinity",
        Obstacle::Affinity { .. } => "affinity",
        Obstacle::Vcpus { .. } => "vcpus",
        Obstacle::Memory { .. } | Obstacle::ShareUsed { .. } => "memory",
        Obstacle::Disk { .. } | Obstacle::OneDisk { .. } | Obstacle::SystemDisk { .. } => "disk",
        Obstacle::NoEngine { .. } | Obstacle::NoRoot { .. } => "no_engine",
        Obstacle::OtherVersion { .. } => "other_version",
        Obstacle::Residency { .. } => "residency",
    }
}

pub(crate) fn verdicts(from: &[NodeVerdict], names: Names) -> Vec<v1::NodeVerdict> {
    let why = |obstacle: &Obstacle| match (obstacle, names) {
        (Obstacle::AntiAffinity { .. }, Names::Withheld) => {
            "holds another VM of the same anti-affinity group".to_owned()
        }
        (Obstacle::Affinity { .. }, Names::Withheld) => "does not hold the VM's affinity group".to_owned(),
        (told, _) => told.to_string(),
    };

    let nodes = from.iter().map(|verdict| v1::NodeVerdict {
        node: v1::Reference { id: verdict.node.to_string(), name: verdict.name.to_string() },
        feasible: verdict.obstacle.is_none(),
        obstacle: verdict.obstacle.as_ref().map(|obstacle| obstacle_code(obstacle).to_owned()),
        why: verdict.obstacle.as_ref().map(why),
    });
    nodes.collect()
}

pub(crate) fn explanation(from: &Explanation, names: Names) -> v1::Explanation {
    // Withhold the summary and remedy from callers who may not see names, because these free texts may contain some.
    let (summary, remedy) = match names {
        Names::Told => (from.summary.clone(), from.remedy.clone()),
        Names::Withheld => (format!("VM {}: see the nodes", from.vm), None),
    };
    v1::Explanation { vm: from.vm.to_string(), summary, nodes: verdicts(&from.nodes, names), remedy }
}

pub(crate) fn stats(from: VmStats) -> v1::VmStats {
    let VmStats {
        cpu_time_ms,
        memory_rss_kib,
        disk_read_bytes,
        disk_write_bytes,
        net_rx_bytes,
        net_tx_bytes,
    } = from;
    v1::VmStats { cpu_time_ms, memory_rss_kib, disk_read_bytes, disk_write_bytes, net_rx_bytes, net_tx_bytes }
}
