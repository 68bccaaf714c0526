//! The administrative workload: administrators and tenants create, change and delete resources other than VMs.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    ApiTokenId, Command, DepartmentId, Digest, FlavorId, JoinTokenId, KeypairId, Kind, Name, NodeId,
    ProjectId, PublicKey, ResourceId, ResourceKey, Resources, SessionId, Subject, Timestamp, UserId, VmId,
    backup::schedule::{BackupRun, BackupSchedule, Every, VolumeBackup, VolumeBackups},
    command::{
        Access, AdmitNode, AllowDatabaseExtension, Amend, ApproveJoin, Attempt, ChangeDirectory,
        ChangeEgress, ChangeResource, ConfirmErasure, CreateApiToken, CreateDepartment, CreateFlavor,
        CreateJoinToken, CreateKeypair, CreateProject, CreateResource, CreateUser, DeleteDepartment,
        DeleteFlavor, DeleteKeypair, DeleteProject, DeleteResource, DeleteUser, EndSession, MoveToTrash,
        RecordAccess, RecordApiTokenUse, RecordAttempt, ReplacePrimary, RequestJoin, RestoreFromTrash,
        RevokeApiToken, RevokeJoinToken, SetController, SetDataClass, SetDataRules, SetJoinApproval,
        SetLegalBasis, SetOvercommit, SetProtection, SetResourceQuota, SetTotp, SetTrashRetention,
        SetTunnelEncryption, SettingsChange, UpdateUser, UseSecondFactor, UsedCode,
    },
    compliance::residency::{Clause, DataClass, DataRules, LegalBasis, Place, Policy},
    database::{Database, Durability, Engine, RESOURCES_MIN},
    network::{
        egress::Allowance,
        node::{ForwardProtocol, Protocol},
        spec::{ExternalNetwork, FloatingIp, Network, Port, PortForward, SecurityGroup, Subnet},
    },
    node::{Compute, NodeProfile},
    resource::{Spec, label::LabelValue},
    tenancy::{
        Quota, TokenLimits, TotpSecret,
        directory::{Blob, Credential, Entry, EntryKind},
    },
    units::Overcommit,
    volume::Volume,
};

use crate::{
    city::ABROAD,
    entropy::SplitMix,
    workload::{HOME, TIGHT, name},
};

/// First id of the short-lived resources. The checks do not require these resources to exist.
const PASSING: u128 = 1 << 100;
/// Maximum number of pending follow-up commands, at which no more resources are created.
const LATER_MAX: usize = 30;
/// The external network of all floating addresses.
const EXTERNAL: ResourceId = ResourceId::from_u128(PASSING);

/// Whether this workload created the department.
pub fn is_passing(id: DepartmentId) -> bool {
    id.0.as_u128() >= PASSING
}

/// The pending follow-up commands for the resources created so far.
#[derive(Debug, Default)]
pub struct Administration {
    later: Vec<Command>,
}

impl Administration {
    /// Draws the next command. `number` must be unique.
    pub fn draw(&mut self, rng: &mut SplitMix, number: u64) -> Command {
        if !self.later.is_empty() && (self.later.len() >= LATER_MAX || rng.chance(500)) {
            let at = rng.below(self.later.len() as u64) as usize;
            return self.later.remove(at);
        }
        let (first, later) = life(rng, PASSING + u128::from(number));
        self.later.extend(later);
        first
    }
}

/// Draws a command that creates a resource, and its follow-up commands, which may run in any order.
fn life(rng: &mut SplitMix, id: u128) -> (Command, Vec<Command>) {
    let label = name(&format!("passing-{}", id - PASSING));
    match rng.below(12) {
        0 => {
            let id = ProjectId::from_u128(id);
            let department = DepartmentId::from_u128(1);
            let create = CreateProject { id, department, name: label, quota: Quota::default() };
            (Command::CreateProject(create), vec![egress(id), Command::DeleteProject(DeleteProject { id })])
        }
        1 => user(UserId::from_u128(id), label),
        2 => {
            let id = KeypairId::from_u128(id);
            let create =
                CreateKeypair { id, project: HOME, name: label, public_key: "ssh-ed25519 AAAA".into() };
            match id.0.as_u128() % 4 {
                0 => unfinished_image(scp_model::ImageId(id.0), create.name),
                _ => (Command::CreateKeypair(create), vec![Command::DeleteKeypair(DeleteKeypair { id })]),
            }
        }
        3 => {
            let id = FlavorId::from_u128(id);
            let resources = Resources { vcpus: 1, memory_mib: 64, disk_mib: 16 };
            let create =
                Command::CreateFlavor(CreateFlavor { id, name: label, resources, nesting: rng.chance(300) });
            (create, vec![Command::DeleteFlavor(DeleteFlavor { id })])
        }
        4 => {
            let id = JoinTokenId::from_u128(id);
            let expires_at = Timestamp(crate::clock::EPOCH_MS + 24 * 3_600_000);
            let create = CreateJoinToken { id, secret_digest: Digest([9; 32]), expires_at };
            let mut later = approval(id, label);
            later.push(Command::RevokeJoinToken(RevokeJoinToken { id }));
            (Command::CreateJoinToken(create), later)
        }
        5 => {
            // Keep the ratio high enough for any one node to run all VMs.
            let vcpus_percent = 400 + 100 * u32::try_from(rng.below(4)).unwrap_or(0);
            let overcommit = Overcommit { vcpus_percent, memory_percent: 100, disk_percent: 100 };
            let settings = SettingsChange { background_mib_s: Some(vcpus_percent), ..Default::default() };
            (Command::SetOvercommit(SetOvercommit { overcommit }), vec![Command::ChangeSettings(settings)])
        }
        6 => {
            let id = DepartmentId::from_u128(id);
            let create = CreateDepartment { id, name: label };
            let delete = DeleteDepartment { id };
            let later = vec![labelled(rng, Subject::Department(id)), Command::DeleteDepartment(delete)];
            (Command::CreateDepartment(create), later)
        }
        7 => network(rng, id),
        8 => database(rng, id),
        9 => backups(rng, id),
        10 => law(rng, id - PASSING),
        _ => floating(rng, id),
    }
}

/// Builds commands for an image that is registered but never gets data. Its `FillImage` is refused, because
/// no upload was started first.
fn unfinished_image(id: scp_model::ImageId, name: Name) -> (Command, Vec<Command>) {
    use scp_model::{
        command::{ChangeImage, FillImage, ImageChange, RegisterImage, RetireImage},
        image::{Firmware, ImageContent, Pending, Visibility},
    };

    let (visibility, pending) = (Visibility::Private, Pending::Queued);
    let register = RegisterImage { id, project: HOME, name, visibility, pending, changes: Vec::new() };

    let fill = FillImage {
        id,
        basis: Pending::Saving { node: NodeId(1), since: Timestamp(1) },
        content: ImageContent::NONE,
        held_by: NodeId(1),
        firmware: Firmware::Bios,
        checksums: None,
    };

    let later = vec![
        Command::FillImage(Box::new(fill)),
        Command::ChangeImage(ChangeImage { id, changes: vec![ImageChange::MinMemoryMib(64)] }),
        Command::RetireImage(RetireImage { id }),
    ];
    (Command::RegisterImage(Box::new(register)), later)
}

/// A server that requests approval with this token, and never joins.
fn approval(token: JoinTokenId, label: Name) -> Vec<Command> {
    let public_key = PublicKey([7; 32]);
    let address = ([10, 255, 0, 1], 7600).into();
    let profile = NodeProfile {
        name: label,
        zone: name("default"),
        country: ABROAD.parse().expect("a country"),
        mesh_address: address,
        api_address: address,
        software: "simulated".into(),
        protocol: scp_model::PROTOCOL,
        capacity: Resources::default(),
        reserved: Resources::default(),
        compute: Compute::Off,
    };

    let node = scp_state::node_id_of(&public_key);
    let admission = AdmitNode { token, secret_digest: Digest([9; 32]), node, public_key, profile };
    vec![
        Command::RequestJoin(Box::new(RequestJoin { admission })),
        Command::ApproveJoin(ApproveJoin { token, node }),
        // Keep join approval disabled, because it would block a server whose token predates an upgrade.
        Command::SetJoinApproval(SetJoinApproval { is_required: false }),
        // Simulated nodes have no WireGuard.
        Command::SetTunnelEncryption(SetTunnelEncryption { is_on: false }),
    ]
}

fn egress(project: ProjectId) -> Command {
    let to = "10.0.0.0/8".parse().expect("the constant is a range");
    let allow = [Allowance { to, protocol: Protocol::Icmp }].into();
    Command::ChangeEgress(Box::new(ChangeEgress { project, allow, revoke: BTreeSet::new() }))
}

/// Draws a label change. Half of the changes carry a wrong version tag (ETag), as after a stale read.
fn labelled(rng: &mut SplitMix, subject: Subject) -> Command {
    let value = LabelValue::try_from(format!("{}", rng.below(3))).expect("a digit is a value");
    let labels = [(name("floor"), rng.chance(800).then_some(value))].into();
    let tag = rng.chance(500).then(|| rng.draw());
    Command::Amend(Box::new(Amend {
        subject,
        tag,
        labels,
        command: None,
        annotations: None,
        fence: None,
        protects: false,
        activity: Default::default(),
        restores: None,
    }))
}

fn user(id: UserId, label: Name) -> (Command, Vec<Command>) {
    let create = CreateUser {
        id,
        name: label,
        password_hash: "hash".into(),
        person: Default::default(),
        city_roles: BTreeSet::new(),
        grants: BTreeMap::new(),
    };

    let update = UpdateUser {
        id,
        password_hash: None,
        person: Default::default(),
        city_roles: None,
        grants: BTreeMap::new(),
        enabled: Some(false),
        revoke_tokens: true,
    };

    // The commands run in any order, so a token may be requested for a deleted user.
    let token = ApiTokenId(id.0);
    let make = CreateApiToken {
        id: token,
        user: id,
        name: name("program"),
        secret_digest: Digest([6; 32]),
        limits: TokenLimits { project: Some(TIGHT), ..TokenLimits::default() },
        expires_at: None,
    };

    let credential =
        Credential { r#type: "cert".into(), user_id: id, project_id: None, blob: Blob("x".into()) };
    let (key, entry) = (EntryKind::Credential.key(&id.to_string()), Some(Entry::Credential(credential)));
    let later = vec![
        Command::ChangeDirectory(Box::new(ChangeDirectory { key, version: None, entry })),
        Command::CreateApiToken(Box::new(make)),
        Command::RecordApiTokenUse(RecordApiTokenUse { id: token }),
        Command::SetTotp(SetTotp::plain(id, Some(TotpSecret(vec![6; 20])))),
        Command::UseSecondFactor(UseSecondFactor { user: id, code: UsedCode::Step(1) }),
        Command::EndSession(EndSession {
            user: id,
            session: SessionId(id.0),
            expires_at: Timestamp(1 << 50),
        }),
        Command::UpdateUser(update),
        Command::RevokeApiToken(RevokeApiToken { id: token }),
        Command::DeleteUser(DeleteUser { id }),
    ];

    (Command::CreateUser(create), later)
}

fn create(id: ResourceId, of_city: bool, spec: Spec) -> Command {
    let label = name(&format!("passing-{}", id.0.as_u128() - PASSING));
    let project = (!of_city).then_some(HOME);
    Command::CreateResource(Box::new(CreateResource { id, name: label, project, spec }))
}

fn delete(kind: Kind, id: ResourceId) -> Command {
    Command::DeleteResource(DeleteResource { key: ResourceKey { kind, id } })
}

/// A network with a range and a port, and a security group that changes.
fn network(rng: &mut SplitMix, id: u128) -> (Command, Vec<Command>) {
    let id = ResourceId::from_u128(id);
    let range = "10.77.0.0/24".parse().expect("the constant is a range");
    let port = Port::in_network(id);
    let group = SecurityGroup { admits_members: rng.chance(500), ..SecurityGroup::default() };
    let limit = 100 + rng.below(100);

    let mut forwarding = |number| {
        let (protocol, to_number) = (ForwardProtocol::Tcp, 1 + rng.below(9) as u16);
        let forwards = [PortForward { protocol, number, port: id, to_number }].into();
        Spec::FloatingIp(FloatingIp { forwards, ..FloatingIp::of_network(EXTERNAL) })
    };
    let [create_forward, change_forward] = [443, 80].map(&mut forwarding);
    let later = vec![
        create(
            id,
            false,
            Spec::Subnet(Subnet { network: id, range, gateway: None, options: Default::default() }),
        ),
        create(id, false, Spec::Port(port)),
        create(id, false, create_forward),
        Command::ChangeResource(Box::new(ChangeResource { id, basis: 1, spec: change_forward })),
        create(id, false, Spec::SecurityGroup(group.clone())),
        Command::ChangeResource(Box::new(ChangeResource { id, basis: 1, spec: Spec::SecurityGroup(group) })),
        Command::SetResourceQuota(SetResourceQuota { project: TIGHT, kind: Kind::Port, limit }),
        delete(Kind::FloatingIp, id),
        delete(Kind::Port, id),
        delete(Kind::SecurityGroup, id),
        delete(Kind::Network, id),
    ];

    (create(id, false, Spec::Network(Network::default())), later)
}

pub fn database_of(members: u8) -> Spec {
    Spec::Database(Database {
        engine: Engine::Postgres,
        members,
        resources: RESOURCES_MIN,
        durability: Durability::Replicated,
        network: None,
        addresses: BTreeSet::new(),
        users: BTreeMap::new(),
        schemas: BTreeSet::new(),
        extensions: BTreeSet::new(),
        secret: Digest([7; 32]),
        restarts: 0,
        outside: None,
        full_after: Timestamp(0),
        from: None,
        locale: None,
        encryption: Default::default(),
        settings: BTreeMap::new(),
        former_versions: Vec::new(),
        restored_at: Default::default(),
        main_schema: None,
        sort_orders: Default::default(),
        kept_moments: BTreeSet::new(),
        read_only_users: BTreeSet::new(),
        defaults: Default::default(),
        version: None,
    })
}

/// A database of three members that nobody deletes.
pub(crate) fn lasting_database(number: u64) -> Command {
    // The id is above all request numbers of the clients.
    create(ResourceId::from_u128(PASSING + (1 << 32) + u128::from(number)), false, database_of(3))
}

/// A database that a client writes to until it is deleted.
fn database(rng: &mut SplitMix, id: u128) -> (Command, Vec<Command>) {
    let id = ResourceId::from_u128(id);
    let members = rng.between(1, 3) as u8;
    let change = ChangeResource { id, basis: 1, spec: database_of(rng.between(1, 3) as u8) };

    let replace = ReplacePrimary { database: id, is_planned: true, basis: 0 };
    let later = vec![
        Command::ChangeResource(Box::new(change)),
        // This request usually names an outdated revision.
        Command::ReplacePrimary(replace),
        Command::AllowDatabaseExtension(AllowDatabaseExtension {
            extension: name("dblink"),
            is_allowed: members > 1,
        }),
        delete(Kind::Database, id),
    ];
    (create(id, false, database_of(members)), [later, through_trash(rng, Kind::Database, id)].concat())
}

/// Draws a resource's trash commands, with a retention so short that entries expire within a run.
fn through_trash(rng: &mut SplitMix, kind: Kind, id: ResourceId) -> Vec<Command> {
    let subject = Subject::Resource(ResourceKey { kind, id });
    vec![
        Command::SetTrashRetention(SetTrashRetention { project: HOME, retention_s: rng.between(5, 60) }),
        Command::SetProtection(SetProtection { subject, is_protected: rng.chance(200) }),
        Command::MoveToTrash(MoveToTrash::new(subject)),
        Command::RestoreFromTrash(RestoreFromTrash { subject, name: None }),
    ]
}

/// Draws commands about data residency and its legal basis.
fn law(rng: &mut SplitMix, number: u128) -> (Command, Vec<Command>) {
    // A VM's id is the number of the request that created it.
    let vm = Subject::Vm(VmId::from_u128(u128::from(rng.below(number as u64 + 1))));
    let look = RecordAccess { access: Access::Console, subject: vm, abroad: None };
    let first = match rng.below(5) {
        0..3 => {
            let rules = if rng.chance(600) { home_only() } else { DataRules::default() };
            let moves_data = rng.chance(500);
            Command::SetDataRules(Box::new(SetDataRules { project: TIGHT, rules, moves_data }))
        }
        3 => {
            let class = rng.chance(500).then_some(DataClass::Public);
            Command::SetDataClass(SetDataClass { subject: vm, class })
        }
        _ => {
            let country = ABROAD.parse().expect("a country");
            let basis = rng.chance(500).then_some(LegalBasis::Adequacy { ends: None });
            Command::SetLegalBasis(SetLegalBasis { country, basis })
        }
    };

    let last = match rng.below(8) {
        0 => Command::ConfirmErasure(ConfirmErasure { copies: vec![1 + rng.below(4)], node: None }),
        1 => Command::SetController(SetController { controller: format!("Town hall {number}") }),
        2 => Command::RecordAttempt(Box::new(RecordAttempt {
            attempt: Attempt::Request("GET /v1/vms".into()),
            subject: vm,
            who: None,
            failure: Some("denied".into()),
            omitted: 0,
        })),
        _ => Command::RecordAccess(Box::new(look)),
    };

    (first, vec![last])
}

/// Data that is not public stays in the city's own country.
pub fn home_only() -> DataRules {
    let clause = Clause { class: DataClass::Internal, places: [Place::Home].into() };
    DataRules {
        classes: [DataClass::Public, DataClass::Internal].into(),
        policy: Policy { clauses: vec![clause] },
    }
}

fn volume_of(replicas: u8) -> Spec {
    Spec::Volume(Volume::new(1, replicas))
}

/// Draws a volume with backups, which is deleted before or after its schedule.
fn backups(rng: &mut SplitMix, id: u128) -> (Command, Vec<Command>) {
    let id = ResourceId::from_u128(id);
    let spec = |run: Option<BackupRun>, last: Option<VolumeBackup>| {
        let saved = VolumeBackups { last, ..VolumeBackups::default() };
        Spec::BackupSchedule(BackupSchedule {
            volume: None,
            every: Every::Hour,
            at_minute: 0,
            keep: 2,
            folder: "/mnt/backup".into(),
            repository: Digest([8; 32]),
            key: "key".into(),
            asked_at: None,
            run,
            has_all_disks: false,
            wrapped_key: None,
            volumes: last.is_some().then_some((id, saved)).into_iter().collect(),
        })
    };

    let (node, at) = (NodeId(rng.between(1, 3)), Timestamp(crate::clock::EPOCH_MS));
    let last = VolumeBackup { at, node, size_bytes: 1 << 20, added_bytes: 1 << 10 };
    let change = |basis, spec| Command::ChangeResource(Box::new(ChangeResource { id, basis, spec }));
    let later = vec![
        create(id, false, spec(None, None)),
        change(1, spec(Some(BackupRun { node, since: at }), None)),
        change(2, spec(None, Some(last))),
        delete(Kind::Volume, id),
        delete(Kind::BackupSchedule, id),
    ];
    (create(id, false, volume_of(1)), [later, through_trash(rng, Kind::Volume, id)].concat())
}

/// Draws commands for floating IPs from a small pool, which runs out.
fn floating(rng: &mut SplitMix, id: u128) -> (Command, Vec<Command>) {
    let id = ResourceId::from_u128(id);
    if rng.chance(200) {
        let external = ExternalNetwork {
            range: "192.0.2.0/29".parse().expect("the constant is a range"),
            excluded: BTreeSet::new(),
            gateway: None,
            interface: None,
            vlan: None,
            reaches_servers: false,
        };
        return (create(EXTERNAL, true, Spec::ExternalNetwork(external)), Vec::new());
    }

    if rng.chance(300) {
        let allow = ["198.51.100.0/24".parse().expect("the constant is a range")].into();
        let export =
            create(id, false, Spec::IscsiExport(scp_model::volume::iscsi::IscsiExport::new(id, allow)));
        let later = vec![export, delete(Kind::IscsiExport, id), delete(Kind::Volume, id)];
        return (create(id, false, volume_of(2)), later);
    }

    let floating = FloatingIp::of_network(EXTERNAL);
    (create(id, false, Spec::FloatingIp(floating)), vec![delete(Kind::FloatingIp, id)])
}

#[cfg(test)]
mod tests;
