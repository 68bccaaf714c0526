//! Script commands for nodes and joining.

use scp_model::{
    Command, Digest, DiskId, JoinTokenId, ProjectId, Report,
    command::*,
    network::{
        egress::Allowance,
        spec::protocol,
        tunnel::{NodeTunnels, WireGuardKey},
    },
    node::{Compute, NodeProfile, disk::DiskSeen},
};
use sha2::{Digest as _, Sha256};

use super::{
    Line, World,
    words::{name, resources, text},
};

pub fn command(world: &mut World, line: &Line<'_>) -> Option<Command> {
    Some(match line.verb {
        "token" => Command::CreateJoinToken(CreateJoinToken {
            id: JoinTokenId::from_u128(world.number("token", line.subject(0))),
            secret_digest: secret(line),
            expires_at: world.now().plus_ms(line.number("for-ms").unwrap_or(3_600_000)),
        }),
        "revoke-token" => {
            let id = JoinTokenId::from_u128(world.number("token", line.subject(0)));
            Command::RevokeJoinToken(RevokeJoinToken { id })
        }
        "admit" => Command::AdmitNode(Box::new(admit(world, line, line.subject(0)))),
        "request-join" => {
            Command::RequestJoin(Box::new(RequestJoin { admission: admit(world, line, line.subject(0)) }))
        }
        // Script syntax: `approve-join NODE TOKEN`.
        "approve-join" => Command::ApproveJoin(ApproveJoin {
            token: JoinTokenId::from_u128(world.number("token", line.subject(1))),
            node: world.node(line.subject(0)),
        }),
        "join-approval" => Command::SetJoinApproval(SetJoinApproval { is_required: line.subject(0) == "on" }),
        "tunnel-encryption" => {
            Command::SetTunnelEncryption(SetTunnelEncryption { is_on: line.subject(0) == "on" })
        }
        // Script syntax: `allow-egress PROJECT RANGE PROTOCOL`, and likewise for `revoke-egress`.
        "allow-egress" | "revoke-egress" => {
            let project = ProjectId::from_u128(world.number("project", line.subject(0)));
            let to = line.subject(1).parse().expect("a range");
            let rules = [Allowance { to, protocol: protocol(line.subject(2)).expect("a protocol") }].into();
            let none = Default::default();
            let (allow, revoke) = if line.verb == "allow-egress" { (rules, none) } else { (none, rules) };
            Command::ChangeEgress(Box::new(ChangeEgress { project, allow, revoke }))
        }
        "update-node" => {
            let node = world.node(line.subject(0));
            let profile = profile(world, line, line.subject(0));
            Command::UpdateNode(Box::new(UpdateNode { node, profile }))
        }
        "cordon" | "uncordon" => Command::SetNodeSchedulable(SetNodeSchedulable {
            node: world.node(line.subject(0)),
            schedulable: line.verb == "uncordon",
        }),
        "drain" => Command::DrainNode(DrainNode {
            node: world.node(line.subject(0)),
            keeps_data: line.subjects.get(1) == Some(&"keep-data"),
        }),
        "remove-node" => Command::RemoveNode(RemoveNode {
            node: world.node(line.subject(0)),
            force: line.subjects.get(1) == Some(&"force"),
        }),
        // Script syntax: `add-disk NODE DISK size=MIB`.
        "add-disk" => {
            let (node, disk) = (world.node(line.subject(0)), disk(world, line.subject(1)));
            let size_mib = line.number("size").unwrap_or(20_480);
            let seen = DiskSeen { name: line.subject(1).into(), size_mib, fault: None };
            let san = line.setting("san").map(|name| name.parse().expect("a name"));
            Command::AddDisk(Box::new(AddDisk { node, disk, seen, san }))
        }
        "remove-disk" => {
            let (node, disk) = (world.node(line.subject(0)), disk(world, line.subject(1)));
            Command::RemoveDisk(RemoveDisk { node, disk })
        }
        _ => return failover(world, line),
    })
}

fn failover(world: &mut World, line: &Line<'_>) -> Option<Command> {
    let number = |key| line.number(key).map(|number| u32::try_from(number).expect("a setting is small"));
    Some(match line.verb {
        "city-settings" => Command::ChangeSettings(SettingsChange {
            evacuation_delay_s: number("evacuation"),
            rebuild_delay_s: number("rebuild"),
            background_mib_s: number("background"),
            shutdown_timeout_s: number("shutdown"),
            maintenance_s: number("maintenance"),
            requires_second_factor: line.setting("second-factor").map(|word| word == "required"),
            time_zone: line.setting("time-zone").map(str::to_owned),
            locale: line.setting("locale").map(str::to_owned),
            ..SettingsChange::default()
        }),
        "hold-evacuation" => Command::HoldEvacuation(HoldEvacuation {
            node: world.node(line.subject(0)),
            duration_ms: line.number("ms").unwrap_or(0),
        }),
        _ => return None,
    })
}

/// Parses `report NODE tunnels key=WORD`.
pub(super) fn tunnels(line: &Line<'_>) -> Report {
    let key = line.setting("key").map(|word| WireGuardKey(Sha256::digest(word).into()));
    Report::Tunnels(NodeTunnels { key, ..NodeTunnels::default() })
}

fn disk(world: &mut World, name: &str) -> DiskId {
    DiskId::from_u128(world.number("disk", name))
}

/// Parses `report NODE disks sdb:20480,sdc:missing`. An unlisted disk is unknown to the server.
pub fn disks(world: &mut World, text: &str) -> Report {
    let parts = text.split(',').filter_map(|part| part.split_once(':'));
    let seen = parts.map(|(name, size)| {
        let size_mib = size.parse().ok();
        let fault = size_mib.is_none().then(|| format!("it is {size}"));
        let name = name.to_owned();
        (disk(world, &name), DiskSeen { name, size_mib: size_mib.unwrap_or(20_480), fault })
    });
    Report::Disks(seen.collect())
}

fn secret(line: &Line<'_>) -> Digest {
    Digest(Sha256::digest(line.setting("secret").unwrap_or("secret")).into())
}

pub fn admit(world: &mut World, line: &Line<'_>, node: &str) -> AdmitNode {
    AdmitNode {
        token: JoinTokenId::from_u128(world.number("token", line.setting("token").unwrap_or("none"))),
        secret_digest: secret(line),
        node: world.node(node),
        public_key: world.key(line.setting("key").unwrap_or(node)),
        profile: profile(world, line, node),
    }
}

fn profile(world: &mut World, line: &Line<'_>, node: &str) -> NodeProfile {
    let new = NodeProfile {
        name: name(node),
        zone: name("default"),
        country: "PT".parse().expect("PT is a country"),
        mesh_address: "192.0.2.1:7400".parse().expect("an address"),
        api_address: "192.0.2.1:7443".parse().expect("an address"),
        software: "0.1.0".into(),
        protocol: 1,
        capacity: resources("8/16384/102400"),
        reserved: resources("0/1024/2400"),
        compute: Compute::Tcg,
    };

    let mut profile = world.profile(node).unwrap_or(new);
    let number = |key| line.number(key).map(|number| u32::try_from(number).expect("a protocol is small"));
    profile.protocol = number("protocol").unwrap_or(profile.protocol);

    for (key, value) in &line.settings {
        match *key {
            "name" => profile.name = name(value),
            "zone" => profile.zone = name(value),
            "country" => profile.country = value.parse().expect("a country"),
            "software" => profile.software = text(value),
            "capacity" => profile.capacity = resources(value),
            "reserved" => profile.reserved = resources(value),
            "no-compute" => profile.compute = Compute::None { reason: text(value) },
            "protocol" | "token" | "secret" | "key" | "as" | "node" | "flavors" | "roles" | "ca" => {}
            other => panic!("{other} is no setting of a node"),
        }
    }

    profile
}
