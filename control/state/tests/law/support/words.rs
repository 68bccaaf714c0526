//! The script parser: converts each line to one command.

use scp_model::{
    Actor, ApiTokenId, CityId, Command, Country, DepartmentId, Digest, Epoch, FlavorId, ImageId, KeypairId,
    Name, ProjectId, Report, Resources, UserId, VmId,
    command::*,
    fact::ReportBatch,
    image::{Firmware, ImageContent, ImageFormat, Origin, Visibility},
    node::{Evidence, Orphan},
    resource::{
        annotation::AnnotationChange,
        label::{LabelChanges, LabelValue},
    },
    tenancy::Quota,
    unit::sandbox::{Power, RestartPolicy},
    units::Overcommit,
    vm::{
        VmPhase, VmSpec,
        hardware::{CdDrive, Clock, HardwareChange},
    },
};
use sha2::{Digest as _, Sha256};

use super::{
    Line, World, apps, nodes, residency, resources, storage_reports, tokens,
    users::{create_user, user},
};

pub fn name(text: &str) -> Name {
    Name::new(text).expect("a script's names are names")
}

/// The name of a new object: the `name=` setting, or else the line's first argument.
pub fn own_name(line: &Line<'_>) -> Name {
    name(line.setting("name").unwrap_or(line.subject(0)))
}

/// Parses `node:a`, `leader:a`, `local:a`, `user:root`, `program:token`.
pub fn actor(world: &mut World, text: &str) -> Actor {
    match text.split_once(':').expect("as=KIND:NAME") {
        ("node", name) => Actor::Node(world.node(name)),
        ("leader", name) => Actor::Leader(world.node(name)),
        ("local", name) => Actor::Local(world.node(name)),
        ("user", name) => Actor::User(UserId::from_u128(world.number("user", name)), None),
        ("program", name) => {
            let token = ApiTokenId::from_u128(world.number("api_token", name));
            let owner = world.state.tenancy.api_tokens.get(&token).map(|token| token.user);
            let user = owner.unwrap_or(UserId::from_u128(world.number("user", "root")));
            Actor::Program { user, token, address: None }
        }
        (kind, _) => panic!("as={kind}: node, leader, local, user or program"),
    }
}

/// Parses label changes such as `team:water,old:-`, where `-` removes the label.
fn labels(text: &str) -> LabelChanges {
    let parts = text.split(',').filter(|part| !part.is_empty());
    let changes = parts.map(|part| {
        let (key, value) = part.split_once(':').expect("key:value");
        let value = (value != "-").then(|| LabelValue::try_from(value.to_owned()).expect("a value"));
        (name(key), value)
    });
    changes.collect()
}

/// Parses `label KIND NAME labels=…`, and commands with `labels=`, `description=` or `tag=` (`read`: the current ETag).
fn amended(world: &mut World, line: &Line<'_>) -> Option<(Command, Actor)> {
    let labels = labels(line.setting("labels").unwrap_or_default());
    let description = line.setting("description").map(str::to_owned);
    let annotations = description.map(|text| Box::new(AnnotationChange::default().description(Some(text))));
    let fence = super::operations::fence(world, line);

    let (subject, command, actor) = if line.verb == "label" {
        let actor = actor(world, "user:root");
        (residency::subject(world, line), None, actor)
    } else if ["labels", "tag", "description", "step-of", "protects", "quiet"]
        .iter()
        .any(|key| line.setting(key).is_some())
    {
        let (command, actor) = plain(world, line);
        let subject = scp_state::audit::subject_of(&command);
        (subject, Some(command), actor)
    } else {
        return None;
    };

    let protects = line.setting("protects").is_some();
    let now = world.state.tag(subject);
    let tag = line.setting("tag").map(|tag| if tag == "read" { now.unwrap_or_default() } else { 1 });
    Some((
        Command::Amend(Box::new(Amend {
            subject,
            tag,
            labels,
            command,
            annotations,
            fence,
            protects,
            activity: if line.setting("quiet").is_some() {
                scp_model::ServiceActivity::Quiet
            } else {
                Default::default()
            },
            restores: None,
        })),
        actor,
    ))
}

/// Parses a line into its command and its default actor.
pub fn command(world: &mut World, line: &Line<'_>) -> (Command, Actor) {
    amended(world, line).unwrap_or_else(|| plain(world, line))
}

fn plain(world: &mut World, line: &Line<'_>) -> (Command, Actor) {
    let root = actor(world, "user:root");
    let leader = actor(world, "leader:a");
    if line.verb == "init" {
        let first = Actor::Local(world.node(line.setting("node").unwrap_or("a")));
        return (city(world, line).expect("the verb is known"), first);
    }

    let command = None
        .or_else(|| city(world, line).map(|command| (command, root)))
        .or_else(|| nodes::command(world, line).map(|command| (command, root)))
        .or_else(|| tenancy(world, line).map(|command| (command, root)))
        .or_else(|| tokens::command(world, line).map(|command| (command, root)))
        .or_else(|| super::keys::command(world, line, root))
        .or_else(|| super::operations::command(world, line, root))
        .or_else(|| super::snapshots::command(world, line, root))
        .or_else(|| super::backup_targets::command(world, line, root))
        .or_else(|| super::vaults::command(world, line, root))
        .or_else(|| super::app_logins::command(world, line))
        .or_else(|| super::approvals::command(world, line, root))
        .or_else(|| super::trash::command(world, line).map(|command| (command, root)))
        .or_else(|| super::images::command(world, line).map(|command| (command, root)))
        .or_else(|| vm(world, line).map(|command| (command, root)))
        .or_else(|| resources::command(world, line).map(|command| (command, root)))
        .or_else(|| residency::command(world, line).map(|command| (command, root)))
        .or_else(|| apps::command(world, line).map(|command| (command, root)))
        .or_else(|| apps::planned(world, line).map(|command| (command, leader)))
        .or_else(|| scheduler(world, line).map(|command| (command, leader)));
    command.unwrap_or_else(|| {
        assert_eq!(line.verb, "report", "not a word of the scripts");
        let node = world.node(line.subject(0));
        let reports = report(world, line);
        (Command::Report(ReportBatch { node, reports }), Actor::Node(node))
    })
}

fn city(world: &mut World, line: &Line<'_>) -> Option<Command> {
    Some(match line.verb {
        "init" => {
            let first = line.setting("node").unwrap_or("a");
            let flavors = line.setting("flavors").into_iter().flat_map(|names| names.split(','));
            let size = |flavor: &str| if flavor == "too-large" { "999/1/1" } else { "1/512/2048" };
            let flavors = flavors.map(|flavor| create_flavor(world, flavor, size(flavor))).collect();
            let roles = line.setting("roles").unwrap_or("admin");

            Command::InitCity(Box::new(InitCity {
                city: CityId::from_u128(world.number("city", "porto")),
                name: name("porto"),
                country: "PT".parse::<Country>().expect("PT is a country"),
                ca_certificate: line.setting("ca").unwrap_or("PEM").to_owned(),
                ca_key_sealed: b"sealed".to_vec(),
                node: nodes::admit(world, line, first),
                admin: create_user(world, "root", roles, ""),
                department: DepartmentId::from_u128(world.number("department", "default")),
                project: ProjectId::from_u128(world.number("project", "default")),
                flavors,
            }))
        }
        "overcommit" => {
            let percent = |key| u32::try_from(line.number(key).unwrap_or(100)).expect("a percentage");
            let (vcpus_percent, memory_percent, disk_percent) =
                (percent("vcpus"), percent("memory"), percent("disk"));
            let overcommit = Overcommit { vcpus_percent, memory_percent, disk_percent };
            Command::SetOvercommit(SetOvercommit { overcommit })
        }
        "create-flavor" => {
            let size = line.setting("size").unwrap_or("1/512/2048");
            let create = create_flavor(world, line.subject(0), size);
            let nesting = line.setting("nested").is_some();
            Command::CreateFlavor(CreateFlavor { name: own_name(line), nesting, ..create })
        }
        "delete-flavor" => {
            let id = FlavorId::from_u128(world.number("flavor", line.subject(0)));
            Command::DeleteFlavor(DeleteFlavor { id })
        }
        _ => return None,
    })
}

fn create_flavor(world: &mut World, flavor: &str, size: &str) -> CreateFlavor {
    let id = FlavorId::from_u128(world.number("flavor", flavor));
    CreateFlavor { id, name: name(flavor), resources: resources(size), nesting: false }
}

/// Parses `vcpus/memory_mib/disk_mib`.
pub fn resources(text: &str) -> Resources {
    let parts: Vec<u64> = text.split('/').map(|part| part.parse().expect("v/m/d are numbers")).collect();
    let [vcpus, memory_mib, disk_mib] = parts[..] else { panic!("{text}: vcpus/memory/disk") };
    Resources { vcpus, memory_mib, disk_mib }
}

fn tenancy(world: &mut World, line: &Line<'_>) -> Option<Command> {
    let project_of = |world: &mut World| {
        ProjectId::from_u128(world.number("project", line.setting("project").unwrap_or("default")))
    };

    Some(match line.verb {
        "create-department" => Command::CreateDepartment(CreateDepartment {
            id: DepartmentId::from_u128(world.number("department", line.subject(0))),
            name: own_name(line),
        }),
        "delete-department" => Command::DeleteDepartment(DeleteDepartment {
            id: DepartmentId::from_u128(world.number("department", line.subject(0))),
        }),
        "create-project" => Command::CreateProject(CreateProject {
            id: ProjectId::from_u128(world.number("project", line.subject(0))),
            department: DepartmentId::from_u128(
                world.number("department", line.setting("department").unwrap_or("default")),
            ),
            name: own_name(line),
            quota: quota(line.setting("quota").unwrap_or_default()),
        }),
        "quota" => Command::SetQuota(SetQuota {
            project: ProjectId::from_u128(world.number("project", line.subject(0))),
            quota: quota(line.subject(1)).into(),
        }),
        "delete-project" => Command::DeleteProject(DeleteProject {
            id: ProjectId::from_u128(world.number("project", line.subject(0))),
        }),
        "create-keypair" => Command::CreateKeypair(CreateKeypair {
            id: KeypairId::from_u128(world.number("keypair", line.subject(0))),
            project: project_of(world),
            name: own_name(line),
            public_key: text(line.setting("key").unwrap_or("ssh-ed25519_AAAA")).into(),
        }),
        "delete-keypair" => Command::DeleteKeypair(DeleteKeypair {
            id: KeypairId::from_u128(world.number("keypair", line.subject(0))),
        }),
        _ => return user(world, line),
    })
}

/// Expands `_` to a space and `x*N` to N times x, so that script arguments stay short and have no spaces.
pub fn text(word: &str) -> String {
    match word.split_once('*') {
        Some((part, times)) => part.repeat(times.parse().expect("x*N")),
        None => word.replace('_', " ").replace("\\n", "\n"),
    }
}

/// Parses a quota such as `vms:1,vcpus:2`. Other limits keep their defaults.
fn quota(text: &str) -> Quota {
    let mut quota = Quota::default();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let (key, value) = part.split_once(':').expect("key:value");
        let value = value.parse().expect("a quota is a number");
        match key {
            "vms" => quota.vms = value,
            "vcpus" => quota.vcpus = value,
            "memory" => quota.memory_mib = value,
            "disk" => quota.disk_mib = value,
            "images" => quota.images = value,
            "keypairs" => quota.keypairs = value,
            other => panic!("{other} has no quota"),
        }
    }
    quota
}

/// Parses `hardware VM tpm=on|off cd=IMAGE clock=ZONE cas=new`.
fn change_hardware(world: &mut World, line: &Line<'_>) -> Command {
    let vm = VmId::from_u128(world.number("vm", line.subject(0)));
    let cd = line.setting("cd").map(|image| ImageId::from_u128(world.number("image", image)));
    let hardware = HardwareChange {
        has_tpm: line.setting("tpm").map(|it| it == "on"),
        cd_drive: cd.map(CdDrive::Loaded),
        updates_cas: line.setting("cas").is_some(),
        clock: line.setting("clock").map(|zone| Clock::Zone(zone.to_owned().try_into().expect("a zone"))),
        ..HardwareChange::default()
    };
    Command::ChangeVm(Box::new(ChangeVm { vm, name: None, size: None, hardware }))
}

fn vm(world: &mut World, line: &Line<'_>) -> Option<Command> {
    Some(match line.verb {
        "migrate" => super::vm_control::migrate(world, line),
        "create-image" => Command::CreateImage(Box::new(create_image(world, line))),
        "copy-image" => {
            let origin = Origin {
                city: name(line.setting("from").unwrap_or("valladolid")),
                image: own_name(line),
                class: line.setting("class").map(|class| class.parse().expect("a class")),
            };
            let firmware = if line.setting("uefi").is_some() { Firmware::Uefi } else { Firmware::Bios };
            let image = create_image(world, line);
            Command::CreateImage(Box::new(CreateImage { firmware, origin: Some(origin), ..image }))
        }
        "delete-image" => {
            let id = ImageId::from_u128(world.number("image", line.subject(0)));
            Command::DeleteImage(DeleteImage { id })
        }
        "create-vm" => {
            let id = VmId::from_u128(world.number("vm", line.subject(0)));
            Command::CreateVm(Box::new(CreateVm {
                id,
                spec: spec(world, line),
                volumes: Vec::new(),
                attachments: None,
            }))
        }
        "start" | "stop" => {
            let power = if line.verb == "start" { Power::Running } else { Power::Stopped };
            let vm = VmId::from_u128(world.number("vm", line.subject(0)));
            Command::SetVmPower(SetVmPower { vm, power })
        }
        "rename" | "resize" => {
            let vm = VmId::from_u128(world.number("vm", line.subject(0)));
            let renamed = (line.verb == "rename").then(|| name(line.subject(1)));
            let size = line.setting("size").map(|size| VmSize {
                flavor: name(line.setting("flavor").unwrap_or("other")),
                resources: resources(size),
            });
            Command::ChangeVm(Box::new(ChangeVm { vm, name: renamed, size, hardware: Default::default() }))
        }
        "hardware" => change_hardware(world, line),
        "reboot" => Command::RebootVm(RebootVm { vm: VmId::from_u128(world.number("vm", line.subject(0))) }),
        "delete-vm" => {
            Command::DeleteVm(DeleteVm { vm: VmId::from_u128(world.number("vm", line.subject(0))) })
        }
        _ => return None,
    })
}

pub fn create_image(world: &mut World, line: &Line<'_>) -> CreateImage {
    let image = line.subject(0);
    let digest = |what: &str| Digest(Sha256::digest(format!("{what} {image}")).into());
    CreateImage {
        id: ImageId::from_u128(world.number("image", image)),
        project: ProjectId::from_u128(world.number("project", line.setting("project").unwrap_or("default"))),
        name: own_name(line),
        visibility: match line.subjects.get(1) {
            Some(&"public") => Visibility::Public,
            Some(_) | None => Visibility::Private,
        },
        content: ImageContent {
            format: line.setting("iso").map_or(ImageFormat::Qcow2, |_| ImageFormat::Iso),
            size_bytes: line.number("size").unwrap_or(5 << 20),
            virtual_size_bytes: line.number("virtual").unwrap_or(1 << 30),
            digest: digest("file"),
            manifest: digest("manifest"),
        },
        held_by: world.node(line.setting("on").unwrap_or("a")),
        firmware: Default::default(),
        origin: None,
    }
}

pub fn spec(world: &mut World, line: &Line<'_>) -> VmSpec {
    let vm = line.subject(0);
    let hash = Sha256::digest(line.setting("mac").unwrap_or(vm));
    let keys = usize::try_from(line.number("keys").unwrap_or(0)).expect("a count");
    let project = ProjectId::from_u128(world.number("project", line.setting("project").unwrap_or("default")));

    let resources = resources(line.setting("size").unwrap_or("1/512/2048"));
    let image = ImageId::from_u128(world.number("image", line.setting("image").unwrap_or("debian")));
    let mac = if line.setting("mac") == Some("foreign") {
        [0; 6]
    } else {
        [0x52, 0x54, hash[0], hash[1], hash[2], hash[3]]
    };

    VmSpec {
        ssh_keys: vec![text(line.setting("key").unwrap_or("ssh-ed25519_AAAA")); keys],
        user_data: vec![b'#'; usize::try_from(line.number("user-data").unwrap_or(0)).expect("a count")],
        zone: line.setting("zone").map(name),
        anti_affinity: line.setting("group").map(name),
        affinity: line.setting("affinity").map(name),
        restart: match line.setting("restart") {
            None | Some("on-failure") => RestartPolicy::OnFailure,
            Some("always") => RestartPolicy::Always,
            Some("never") => RestartPolicy::Never,
            Some(other) => panic!("{other} is no restart policy"),
        },
        reboots: line.number("reboots").unwrap_or(0),
        ..VmSpec::new(own_name(line), project, name("small"), resources, image, mac)
    }
}

fn scheduler(world: &mut World, line: &Line<'_>) -> Option<Command> {
    Some(match line.verb {
        "bind" => {
            let vm = VmId::from_u128(world.number("vm", line.subject(0)));
            let basis = line.number("basis");
            let basis =
                basis.unwrap_or_else(|| world.state.compute.vms.get(&vm).map_or(0, |vm| vm.generation));
            Command::BindVm(BindVm { vm, node: world.node(line.subject(1)), basis })
        }
        "evacuate" => {
            let vm = VmId::from_u128(world.number("vm", line.subject(0)));
            Command::EvacuateVm(EvacuateVm { vm, epoch: epoch(world, line, vm) })
        }
        "assign" | "unassign" => Command::AssignImage(AssignImage {
            image: ImageId::from_u128(world.number("image", line.subject(0))),
            node: world.node(line.subject(1)),
            wanted: line.verb == "assign",
        }),
        "down" => {
            let node = world.node(line.subject(0));
            let evidence = evidence(world, line);
            Command::MarkNodeDown(MarkNodeDown { node, evidence })
        }
        "up" => Command::MarkNodeUp(MarkNodeUp { node: world.node(line.subject(0)) }),
        "correct-time" => Command::CorrectTime(CorrectTime { to: world.now() }),
        "raise-level" => {
            let node = world.node("a");
            let profile = world.profile("a").expect("the city has its first node");
            Command::UpdateNode(Box::new(UpdateNode { node, profile }))
        }
        _ => return None,
    })
}

/// Parses `observers=a:3000,c:-`.
fn evidence(world: &mut World, line: &Line<'_>) -> Evidence {
    let observers = line.setting("observers").unwrap_or("").split(',').filter(|part| !part.is_empty());
    let observers = observers.map(|part| {
        let (observer, silence) = part.split_once(':').expect("observer:ms");
        (world.node(observer), silence.parse().ok())
    });
    let observers = observers.collect();
    Evidence { leader_silence_ms: line.number("silence").unwrap_or(2_500), observers }
}

/// The epoch given by `epoch=`, or else the VM's own.
fn epoch(world: &World, line: &Line<'_>, vm: VmId) -> Epoch {
    if let Some(epoch) = line.number("epoch") {
        return Epoch(epoch);
    }
    let placed =
        world.state.compute.vms.get(&vm).and_then(|vm| vm.placement).map(|placement| placement.epoch);
    let evicted = || world.state.evictions_of(vm).map(|eviction| eviction.epoch).max();
    placed.or_else(evicted).unwrap_or_default()
}

/// Parses `report NODE WHAT SUBJECT …`.
fn report(world: &mut World, line: &Line<'_>) -> Vec<Report> {
    if let Some(report) = storage_reports::report(world, line).or_else(|| apps::report(world, line)) {
        return vec![report];
    }

    let subject = line.subjects.get(2).copied().unwrap_or_default();
    let image = ImageId::from_u128(world.number("image", subject));
    let vm = VmId::from_u128(world.number("vm", subject));
    let epoch = epoch(world, line, vm);
    let message = line.setting("message").map(text);
    let report = match line.subject(1) {
        "gone" => Report::VmGone { vm, epoch },
        "shutdown" => Report::VmShutdown { vm, epoch },
        "held" => Report::ImageHeld { image },
        "image-gone" => Report::ImageGone { image },
        "failed" => Report::ImageFailed { image, message: message.unwrap_or_default() },
        "disks" => nodes::disks(world, subject),
        "tunnels" => nodes::tunnels(line),
        "uplink" => super::networks::dead_uplink(world, line),
        "processor" | "cpu" | "ready" | "hand-over" | "arrived" => {
            super::vm_control::migration_report(world, line, vm)
        }
        "repaired" => Report::NetworkRepaired { what: message.unwrap_or_default() },
        "orphans" => {
            let names = subject.split(',').filter(|name| !name.is_empty());
            let orphan = |name| Orphan { name: text(name), detail: "running".into() };
            Report::Orphans { orphans: names.map(orphan).collect() }
        }
        phase => Report::Vm {
            vm,
            epoch,
            observed_generation: line
                .number("generation")
                .unwrap_or_else(|| world.state.compute.vms.get(&vm).map_or(0, |vm| vm.generation)),
            phase: vm_phase(phase),
            message,
            failures: u32::try_from(line.number("failures").unwrap_or(0)).expect("a count"),
        },
    };

    let many = usize::try_from(line.number("times").unwrap_or(1)).expect("a count");
    vec![report; many]
}

fn vm_phase(text: &str) -> VmPhase {
    match text {
        "pending" => VmPhase::Pending,
        "bound" => VmPhase::Bound,
        "starting" => VmPhase::Starting,
        "running" => VmPhase::Running,
        "stopping" => VmPhase::Stopping,
        "stopped" => VmPhase::Stopped,
        "crashed" => VmPhase::Crashed,
        "deleting" => VmPhase::Deleting,
        other => panic!("{other} is no phase"),
    }
}
