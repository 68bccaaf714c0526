//! Script commands for resources: `create KIND NAME …`, `change KIND NAME …`, `delete KIND NAME`.

use std::collections::BTreeSet;

use scp_model::{
    CityId, Command, Digest, ImageId, Kind, ProjectId, ResourceId, ResourceKey, Resources, Timestamp, VmId,
    backup::schedule::{BackupRun, BackupSchedule, Every, VolumeBackup, VolumeBackups},
    command::{
        AcceptReplica, AllowDatabaseExtension, AssignMember, AssignReplica, ChangeResource, CreateResource,
        CreateVm, DeleteResource, RecordVmSnapshot, ReplacePrimary, RevertVm, SetResourceQuota,
        VmAttachments,
    },
    compliance::residency::DataClass,
    database::{Database, Durability, Engine, RESOURCES_MIN},
    health::alert::{Alert, AlertStage, Told},
    network::{
        IpRange,
        node::{ForwardProtocol, Protocol, Rule, Source},
        spec::{
            ExternalNetwork, FloatingIp, NewPort, Port, PortForward, Public, Router, Subnet, VmNetwork,
            protocol,
        },
        verdict::Payload,
    },
    resource::Spec,
    treaty::{Question, Treaty},
    vm::snapshot::{SnapshotConsistency, SourceVolume},
    volume::{Share, VmDisk, Volume},
};

use scp_state::resources::trace::End;

use super::{Line, World, apps, networks, versions, vm_control, words};

pub fn command(world: &mut World, line: &Line<'_>) -> Option<Command> {
    Some(match line.verb {
        "create" => {
            let kind = kind(line);
            let (id, name) =
                (id(world, kind, line.subject(1)), line.setting("name").unwrap_or(line.subject(1)));
            let is_of_city = kind.about().is_of_city || line.setting("owner") == Some("city");
            let project = (!is_of_city || line.setting("project").is_some()).then(|| project(world, line));
            let spec = spec(world, line);
            Command::CreateResource(Box::new(CreateResource { id, name: words::name(name), project, spec }))
        }
        "change" => {
            let kind = kind(line);
            let id = id(world, kind, line.subject(1));
            let known = world.state.resources.get(&ResourceKey { kind, id }).map_or(0, |it| it.generation);
            let (basis, spec) = (line.number("basis").unwrap_or(known), spec(world, line));
            Command::ChangeResource(Box::new(ChangeResource { id, basis, spec }))
        }
        "delete" => {
            let kind = kind(line);
            Command::DeleteResource(DeleteResource {
                key: ResourceKey { kind, id: id(world, kind, line.subject(1)) },
            })
        }
        "quota-of" => {
            let limit = line.number("limit").expect("limit=…");
            Command::SetResourceQuota(SetResourceQuota {
                project: project(world, line),
                kind: kind(line),
                limit,
            })
        }
        "create-connected" => {
            let id = VmId::from_u128(world.number("vm", line.subject(0)));
            let spec = words::spec(world, line);
            let disk =
                vm_control::volumes(world, line, "boot").pop().map_or_else(|| disk(line), VmDisk::Existing);
            let volumes = vm_control::volumes(world, line, "volumes");
            let attachments = Some(VmAttachments { network: vm_network(world, line), disk });
            Command::CreateVm(Box::new(CreateVm { id, spec, attachments, volumes }))
        }
        // `copy VOLUME NODE` assigns a replica of the volume to the node; with `wanted=no` it removes the replica.
        "copy" => {
            let volume = id(world, Kind::Volume, line.subject(0));
            let known = world.state.storage.volumes.get(&volume).map_or(0, |status| status.revision);
            let (node, wanted) = (world.node(line.subject(1)), line.setting("wanted") != Some("no"));
            Command::AssignReplica(AssignReplica {
                volume,
                node,
                wanted,
                basis: line.number("basis").unwrap_or(known),
            })
        }
        // `member DATABASE NODE` assigns a member of the database to the node; with `wanted=no` it removes the member.
        "member" => {
            let (database, basis) = database(world, line, 0);
            let (node, wanted) = (world.node(line.subject(1)), line.setting("wanted") != Some("no"));
            Command::AssignMember(AssignMember { database, node, wanted, basis })
        }
        "allow-extension" | "disallow-extension" => Command::AllowDatabaseExtension(AllowDatabaseExtension {
            extension: words::name(line.subject(0)),
            is_allowed: line.verb == "allow-extension",
        }),
        // `replace-primary DATABASE` starts a failover, or with `planned=yes` a switchover.
        "replace-primary" => {
            let (database, basis) = database(world, line, 0);
            let is_planned = line.setting("planned") == Some("yes");
            Command::ReplacePrimary(ReplacePrimary { database, is_planned, basis })
        }
        "step-database" => versions::step(database(world, line, 0).0, world, line),
        _ => return recovery(world, line),
    })
}

/// Parses the commands for VM snapshots and damaged replicas.
fn recovery(world: &mut World, line: &Line<'_>) -> Option<Command> {
    Some(match line.verb {
        // Script syntax: `snapshot VM NAME disks=VOLUME:IMAGE,VOLUME:IMAGE`.
        "snapshot" => {
            let (vm, name) =
                (VmId::from_u128(world.number("vm", line.subject(0))), words::name(line.subject(1)));
            let images = list(line, "disks").into_iter().map(|disk| {
                let (volume, image) = disk.split_once(':').expect("VOLUME:IMAGE");
                let id = id(world, Kind::Volume, volume);
                let source = SourceVolume {
                    id,
                    name: words::name(volume),
                    is_root: world.state.root_of(vm) == Some(id),
                };
                (ImageId::from_u128(world.number("image", image)), source)
            });

            let (images, taken_at, consistency) =
                (images.collect(), world.state.time, SnapshotConsistency::FileSystem);
            Command::RecordVmSnapshot(Box::new(RecordVmSnapshot { vm, name, taken_at, consistency, images }))
        }
        "revert" => {
            let vm = VmId::from_u128(world.number("vm", line.subject(0)));
            Command::RevertVm(RevertVm { vm, snapshot: words::name(line.subject(1)) })
        }
        "accept" => {
            let volume = id(world, Kind::Volume, line.subject(0));
            Command::AcceptReplica(AcceptReplica { volume, node: world.node(line.subject(1)) })
        }
        "control" => vm_control::command(world, line),
        _ => return None,
    })
}

/// Returns a database's id, and the revision given by `basis=` or else its current one.
pub fn database(world: &mut World, line: &Line<'_>, at: usize) -> (ResourceId, u64) {
    let database = id(world, Kind::Database, line.subject(at));
    let known = world.state.storage.databases.get(&database).map_or(0, |status| status.revision);
    (database, line.number("basis").unwrap_or(known))
}

fn kind(line: &Line<'_>) -> Kind {
    Kind::from_word(line.subject(0)).unwrap_or_else(|| panic!("{} is no kind", line.subject(0)))
}

/// Resolves a resource's name to its id. Looks in the state first, which itself creates resources such as `default`.
pub fn id(world: &mut World, kind: Kind, name: &str) -> ResourceId {
    let project = ProjectId::from_u128(world.number("project", "default"));
    match world.state.find_resource(kind, (kind != Kind::AppSettings).then_some(project), name) {
        Some(known) => {
            let id = known.id;
            world.call(&id.to_string(), name);
            id
        }
        None => ResourceId::from_u128(world.number(kind.word(), name)),
    }
}

fn project(world: &mut World, line: &Line<'_>) -> ProjectId {
    ProjectId::from_u128(world.number("project", line.setting("project").unwrap_or("default")))
}

pub fn list<'a>(line: &Line<'a>, key: &str) -> Vec<&'a str> {
    line.setting(key).unwrap_or("").split(',').filter(|part| !part.is_empty()).collect()
}

pub fn source(world: &mut World, text: Option<&str>) -> Source {
    let text = text.unwrap_or("0.0.0.0/0");
    match text.parse::<IpRange>() {
        Ok(range) => Source::Range(range),
        Err(_) => Source::Group(id(world, Kind::SecurityGroup, text)),
    }
}

/// Parses `allow=tcp:22,icmp from=10.0.0.0/8` or `from=GROUP`.
pub fn rules(world: &mut World, line: &Line<'_>) -> BTreeSet<Rule> {
    let from = source(world, line.setting("from"));
    list(line, "allow")
        .into_iter()
        .map(|text| Rule { protocol: protocol(text).expect("a rule"), from })
        .collect()
}

fn told(id: &str) -> Told {
    Told::new(format!("{id} is so"), Timestamp(1000))
}

/// Builds an alert. With `cause=ID`, its warnings were sent in that warning's notice, and are over.
fn alert(world: &mut World, line: &Line<'_>) -> Alert {
    let record = |id: &str| match line.setting("cause") {
        Some(cause) => Told { cause: Some(cause.to_owned()), stage: AlertStage::Over, ..told(id) },
        None => told(id),
    };

    Alert {
        address: line.setting("address").unwrap_or("mailto:ops@town.example").to_owned(),
        relay: line.setting("relay").map(str::to_owned),
        told: list(line, "told").into_iter().map(|id| (id.to_owned(), record(id))).collect(),
        added_by: line
            .setting("added-by")
            .map(|user| scp_model::UserId::from_u128(world.number("user", user))),
    }
}

/// Builds a PostgreSQL database's spec from the line's settings.
fn database_spec(world: &mut World, line: &Line<'_>) -> Database {
    let members = line.number("members").map_or(3, |count| u8::try_from(count).expect("a few"));
    let resources = Resources {
        disk_mib: line.number("size").unwrap_or(1024),
        memory_mib: line.number("memory").unwrap_or(RESOURCES_MIN.memory_mib),
        ..RESOURCES_MIN
    };

    let secret = Digest([if line.setting("encrypted") == Some("wrapped") { 0 } else { 7 }; 32]);
    Database {
        durability: match line.setting("durability") {
            Some("local") => Durability::Local,
            Some("degrading") => Durability::Degrading,
            _ => Durability::Replicated,
        },
        extensions: list(line, "extensions").into_iter().map(words::name).collect(),
        from: versions::fetched(world, line).map(|files| files.source()),
        locale: line.setting("locale").map(str::to_owned),
        defaults: scp_model::settings::region::RegionSettings::of_country(
            line.setting("region").unwrap_or_default(),
        ),
        sort_orders: line
            .setting("order")
            .map(|order| (words::name("main"), order.into()))
            .into_iter()
            .collect(),
        encryption: super::keys::encryption(line),
        settings: line.setting("work_mem").map(|it| ("work_mem".into(), it.into())).into_iter().collect(),
        kept_moments: line.number("kept").map(Timestamp).into_iter().collect(),
        users: list(line, "readers").into_iter().map(|user| (words::name(user), String::new())).collect(),
        read_only_users: list(line, "readers").into_iter().map(words::name).collect(),
        ..Database::new(engine(line), members, resources, secret)
    }
}

/// Parses a port forward such as `tcp:2222:db:22`: protocol, external port, destination, and its port.
fn forward(world: &mut World, text: &str) -> PortForward {
    let parts: Vec<&str> = text.split(':').collect();
    let [protocol, own, port, to_number] = parts[..] else { panic!("{text}: PROTOCOL:NUMBER:PORT:NUMBER") };
    let number = |text: &str| text.parse().expect("a number");
    let protocol = if protocol == "udp" { ForwardProtocol::Udp } else { ForwardProtocol::Tcp };
    let (number, to_number) = (number(own), number(to_number));
    PortForward { protocol, number, port: id(world, Kind::Port, port), to_number }
}

fn spec(world: &mut World, line: &Line<'_>) -> Spec {
    let own = |world: &mut World, key: &str, kind| line.setting(key).map(|name| id(world, kind, name));
    let address = |key: &str| line.setting(key).map(|text| text.parse().expect("an address"));
    match kind(line) {
        Kind::ExternalNetwork => {
            let range = line.setting("range").unwrap_or("192.0.2.0/29").parse().expect("a range");
            Spec::ExternalNetwork(ExternalNetwork {
                excluded: list(line, "excluded")
                    .into_iter()
                    .map(|text| text.parse().expect("a range"))
                    .collect(),
                gateway: line.setting("gateway").map(|text| text.parse().expect("an address")),
                vlan: line.number("vlan").map(|vlan| u16::try_from(vlan).expect("a VLAN")),
                ..ExternalNetwork::new(range)
            })
        }
        Kind::Network => Spec::Network(networks::network(world, line)),
        Kind::Subnet => Spec::Subnet(Subnet {
            network: own(world, "network", Kind::Network).expect("network=…"),
            range: line.setting("range").expect("range=…").parse().expect("a range"),
            gateway: address("gateway"),
            options: networks::subnet(line),
        }),
        Kind::Router => Spec::Router(Router {
            number: None,
            networks: list(line, "networks").into_iter().map(|name| id(world, Kind::Network, name)).collect(),
            has_way_out: line.setting("way-out") != Some("no"),
            options: networks::router(world, line),
        }),
        Kind::SecurityGroup => Spec::SecurityGroup(networks::security_group(world, line)),
        Kind::Port => Spec::Port(Port {
            options: networks::port(world, line),
            network: own(world, "network", Kind::Network)
                .unwrap_or_else(|| id(world, Kind::Network, "default")),
            vm: line.setting("vm").map(|vm| VmId::from_u128(world.number("vm", vm))),
            mac: (line.setting("mac") == Some("group")).then_some([1; 6]),
            addresses: list(line, "addresses")
                .into_iter()
                .map(|text| text.parse().expect("an address"))
                .collect(),
            groups: list(line, "groups")
                .into_iter()
                .map(|name| id(world, Kind::SecurityGroup, name))
                .collect(),
        }),
        Kind::FloatingIp => Spec::FloatingIp(FloatingIp {
            external: own(world, "external", Kind::ExternalNetwork).expect("external=…"),
            address: line.setting("address").map(|text| text.parse().expect("an address")),
            port: own(world, "port", Kind::Port),
            forwards: list(line, "forwards").into_iter().map(|text| forward(world, text)).collect(),
            fixed_address: line.setting("fixed").map(|text| text.parse().expect("an address")),
        }),
        Kind::Database => Spec::Database(database_spec(world, line)),
        Kind::Treaty => Spec::Treaty(treaty(line)),
        Kind::Alert => Spec::Alert(alert(world, line)),
        Kind::BackupSchedule => Spec::BackupSchedule(backup_schedule(world, line)),
        Kind::Volume => Spec::Volume(volume(world, line)),
        Kind::App => Spec::App(apps::app(world, line)),
        Kind::LoadBalancer => Spec::LoadBalancer(apps::load_balancer(world, line)),
        Kind::Certificate => Spec::Certificate(apps::certificate(line)),
        Kind::AppSettings => Spec::AppSettings(apps::settings(world, line)),
        Kind::ServerGroup => Spec::ServerGroup(vm_control::group(line)),
        Kind::IscsiExport => Spec::IscsiExport(iscsi_export(world, line)),
    }
}

/// Parses `volume=archive allow=198.51.100.0/24 address=192.0.2.5`.
fn iscsi_export(world: &mut World, line: &Line<'_>) -> scp_model::volume::iscsi::IscsiExport {
    let volume = id(world, Kind::Volume, line.setting("volume").expect("volume=…"));
    let allow = list(line, "allow").into_iter().map(|text| text.parse().expect("a range")).collect();
    let address = line.setting("address").map(|text| text.parse().expect("an address"));
    scp_model::volume::iscsi::IscsiExport {
        address,
        ..scp_model::volume::iscsi::IscsiExport::new(volume, allow)
    }
}

fn volume(world: &mut World, line: &Line<'_>) -> Volume {
    Volume {
        image: line.setting("image").map(|name| ImageId::from_u128(world.number("image", name))),
        vm: line.setting("vm").map(|vm| VmId::from_u128(world.number("vm", vm))),
        is_root: line.setting("root") == Some("yes"),
        reverts: line.number("reverts").unwrap_or(0),
        checks: line.number("checks").unwrap_or(0),
        limits: scp_model::volume::IoLimits { iops: line.number("iops").unwrap_or(0) as u32, mib_per_s: 0 },
        share: line.setting("share").map(|kind| Share {
            is_private: kind == "private",
            grows: kind == "growing",
            ..Share::default()
        }),
        is_encrypted: line.setting("encrypted").is_some(),
        flattening: match line.setting("flatten") {
            None => scp_model::volume::Flattening::Off,
            Some("done") => scp_model::volume::Flattening::Done,
            Some(_) => scp_model::volume::Flattening::InProgress,
        },
        ..Volume::new(line.number("size").unwrap_or(1024), replicas(line).unwrap_or(2))
    }
}

/// Parses `volume=archive keep=7 saved=archive on=b run=b`.
fn backup_schedule(world: &mut World, line: &Line<'_>) -> BackupSchedule {
    let mut volume = |key: &str| line.setting(key).map(|name| id(world, Kind::Volume, name));
    let (of, saved) = (volume("volume"), volume("saved"));
    let mut node = |key: &str| line.setting(key).map(|name| world.node(name));
    let (on, run) = (node("on"), node("run"));
    let at = world.state.time;
    let last = on.map(|node| VolumeBackup { at, node, size_bytes: 1 << 30, added_bytes: 1 << 20 });
    let saved = saved.map(|volume| (volume, VolumeBackups { last, ..VolumeBackups::default() }));

    BackupSchedule {
        volume: of,
        every: Every::Day,
        at_minute: u16::try_from(line.number("minute").unwrap_or(120)).expect("a minute of the day"),
        keep: u16::try_from(line.number("keep").unwrap_or(7)).expect("a few"),
        folder: line.setting("folder").unwrap_or("/mnt/backup").into(),
        repository: Digest([8; 32]),
        key: if line.setting("wrapped").is_some() { String::new() } else { "key".into() },
        wrapped_key: line.setting("wrapped").map(|_| scp_model::encryption::keys::Wrapped(vec![7; 60])),
        asked_at: None,
        run: run.map(|node| BackupRun { node, since: at }),
        volumes: saved.into_iter().collect(),
        has_all_disks: line.setting("all-disks") == Some("yes"),
    }
}

/// Parses `city=7 key=a until=9999999`, `questions=status,images`, `suspended=yes`.
fn treaty(line: &Line<'_>) -> Treaty {
    let question = |word: String| Question::from_word(&word).expect("a question");
    Treaty {
        city: CityId::from_u128(line.number("city").unwrap_or(7).into()),
        country: "ES".parse().expect("a country"),
        controller: "Ayuntamiento".into(),
        authority: line.setting("key").unwrap_or("a").into(),
        key: Digest([7; 32]),
        addresses: vec!["192.0.2.1:7600".parse().expect("an address")],
        questions: list(line, "questions").into_iter().map(|word| question(word.to_string())).collect(),
        data: DataClass::Internal,
        questions_a_minute: 600,
        until: Timestamp(line.number("until").unwrap_or(u64::MAX)),
        is_suspended: line.setting("suspended") == Some("yes"),
        document: "Treaty".into(),
        has_new_authority: false,
    }
}

fn replicas(line: &Line<'_>) -> Option<u8> {
    line.number("replicas").map(|count| u8::try_from(count).expect("a few"))
}

/// Parses `replicas=2`. Without that setting, the VM's disk is ephemeral.
fn disk(line: &Line<'_>) -> VmDisk {
    replicas(line).map_or(VmDisk::Ephemeral, |replicas| VmDisk::Volume { replicas })
}

fn vm_network(world: &mut World, line: &Line<'_>) -> VmNetwork {
    let networks = list(line, "networks").into_iter();
    let port = |network| NewPort { network: Some(network), ..NewPort::default() };
    let mut ports: Vec<NewPort> = networks.map(|name| port(id(world, Kind::Network, name))).collect();
    ports.extend(line.setting("port").map(|_| vm_control::port(world, line)));

    VmNetwork {
        ports,
        allow: rules(world, line),
        public: match line.setting("public") {
            None => None,
            Some("any") => Some(Public::Any),
            Some(name) => Some(Public::Of(id(world, Kind::ExternalNetwork, name))),
        },
    }
}

/// Prints the verdict for `trace FROM TO PACKET`. FROM and TO are VMs or addresses.
pub fn trace(world: &mut World, line: &Line<'_>) -> String {
    let [from, to] = [0, 1].map(|at| match line.subject(at).parse() {
        Ok(address) => End::Outside(address),
        Err(_) => End::Vm(VmId::from_u128(world.number("vm", line.subject(at)))),
    });

    let payload = match protocol(line.subject(2)).expect("a packet") {
        Protocol::Tcp { first, .. } => Payload::Tcp(first),
        Protocol::Udp { first, .. } => Payload::Udp(first),
        Protocol::Icmp => Payload::Icmp,
        Protocol::Any | Protocol::IcmpType { .. } | Protocol::Number(_) => Payload::Other,
    };
    let told = format!("{:?}\n", world.state.trace(from, to, payload));
    world.short(told)
}

pub fn engine(line: &Line<'_>) -> Engine {
    line.setting("engine").and_then(Engine::from_word).unwrap_or(Engine::Postgres)
}
