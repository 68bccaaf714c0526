//! The client workload of a run, and the guarantees that its responses imply.
//!
//! Clients send requests to any node, wait, and retry an unanswered request with the same request id on
//! another node, as the real client does. Their operations on registers (a project's quota of VMs: written
//! by `SetQuota`, read linearizably) form a history for [`crate::linear`].

mod request;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use scp_model::{
    Answer, Command, DepartmentId, Digest, DiskId, ImageId, Name, NodeId, ProjectId, RequestId, Resources,
    Subject, VmId,
    command::{
        AddDisk, AdmitNode, ChangeVm, ControlVm, CreateDepartment, CreateImage, CreateProject, CreateVm,
        DeleteImage, DeleteVm, DrainNode, MoveToTrash, PurgeFromTrash, RebootVm, RemoveDisk,
        RestoreFromTrash, SetNodeSchedulable, SetQuota, SetVmPower, VmAttachments, VmSize,
    },
    image::{Firmware, ImageContent, ImageFormat, Origin, Visibility},
    network::spec::{Public, VmNetwork},
    node::disk::{DiskSeen, SIZE_MIB_MIN},
    resource::trash::PurgeReason,
    tenancy::{Quota, QuotaChange},
    unit::sandbox::{Power, RestartPolicy},
    vm::{VmSpec, control::VmAction},
    volume::VmDisk,
};
use uuid::Uuid;

pub use self::request::{Asked, Done, Outcome, Outcomes, Task, What, carry_out};
use crate::{
    administration::{Administration, is_passing},
    apps::Applications,
    entropy::SplitMix,
    linear::{Kind, Operation},
    snapshots,
};

/// Number of projects whose VM quota serves as a read/write register for the linearizability check.
pub const REGISTERS: u64 = 3;

/// The combined record of all clients' requests and responses.
#[derive(Debug, Default)]
pub struct Ledger {
    /// Departments whose creation was acknowledged, and whose deletion was not requested.
    pub departments: BTreeSet<DepartmentId>,
    pub vms: BTreeMap<VmId, Power>,
    /// VMs whose deletion was acknowledged.
    pub deleted: BTreeSet<VmId>,
    /// Deleted VMs that may be in the trash, and for which no restore or purge was requested.
    trashed: Vec<VmId>,
    /// Images whose creation was acknowledged, and whose deletion was not requested.
    pub images: BTreeSet<ImageId>,
    /// Admissions that must be refused (a used, an expired and a guessed token), each with the city's time
    /// from which it may be tried.
    pub forgeries: Vec<(u64, AdmitNode)>,
    /// The violation, if a forged admission was granted.
    pub forged: Option<String>,
    now_us: u64,
    pub history: BTreeMap<ProjectId, Vec<Operation>>,
    /// The responses to the clients' commands. The city must remember all of them, so that no command runs twice.
    pub answers: BTreeMap<RequestId, Answer>,
    pub answered: u64,
    pub rejected: u64,
    pub failed: u64,
    next: u64,
    administration: Administration,
    /// The application workload, in runs that have one.
    pub apps: Option<Applications>,
    /// Disks whose addition was requested, and whose removal was not.
    disks: Vec<(NodeId, DiskId)>,
    /// The remaining commands of the current snapshot-and-revert sequence from [`snapshots`].
    reverting: VecDeque<Command>,
}

/// The project that every VM and image of the workload belongs to.
pub const HOME: ProjectId = ProjectId::from_u128(1);

/// A quota that is never reached.
pub const AMPLE: Quota =
    Quota { vms: 1000, vcpus: 4000, memory_mib: 1 << 30, disk_mib: 2 << 20, images: 50, keypairs: 100 };
/// A project with a small quota.
pub const TIGHT: ProjectId = ProjectId::from_u128(2);
/// Beyond this many VMs, one is deleted before another is made.
const VMS_MAX: usize = 24;
/// Beyond this many images, one is deleted before another is made.
const IMAGES_MAX: usize = 4;
/// Beyond this many VMs in the trash, one is restored or purged.
const TRASHED_MAX: usize = 2;
/// Share of requests for applications, in thousandths. With more, few rollouts would end before the next push.
const APPS_PERMILLE: u64 = 300;
/// The image that is always there.
pub(crate) const IMAGE: ImageId = ImageId::from_u128(1);

pub fn register(number: u64) -> ProjectId {
    ProjectId::from_u128(100 + u128::from(number))
}

impl Ledger {
    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// The commands that create the resources on which the workload depends.
    pub fn foundation(&mut self, tight: Quota) -> Vec<Command> {
        let department = DepartmentId::from_u128(1);
        let quota = Quota { vms: 0, ..Quota::default() };
        let project = |id, label: String, quota| {
            Command::CreateProject(CreateProject { id, department, name: name(&label), quota })
        };
        let mut commands = vec![
            Command::CreateDepartment(CreateDepartment { id: department, name: name("works") }),
            project(HOME, "home".into(), AMPLE),
            project(TIGHT, "tight".into(), tight),
        ];
        commands.extend((0..REGISTERS).map(|n| project(register(n), format!("register-{n}"), quota)));
        commands.push(Command::CreateImage(Box::new(image(IMAGE, "image"))));

        for n in 0..REGISTERS {
            // The register's first value is written by its creation, before any client.
            self.history
                .insert(register(n), vec![Operation { begun: 0, ended: Some(0), kind: Kind::Write(0) }]);
        }

        commands
    }

    /// Draws the next request of a client.
    pub fn draw(&mut self, rng: &mut SplitMix, now_us: u64, nodes: &[NodeId]) -> What {
        self.now_us = now_us;
        if let Some(apps) = self.apps.as_mut().filter(|_| rng.chance(APPS_PERMILLE)) {
            self.next += 1;
            return What::Write(apps.draw(rng, self.next));
        }

        match rng.below(100) {
            0..30 => What::ReadRegister(register(rng.below(REGISTERS))),
            30..55 => {
                let project = register(rng.below(REGISTERS));
                let quota = QuotaChange { vms: Some(self.number()), ..QuotaChange::default() };
                What::Write(Command::SetQuota(SetQuota { project, quota }))
            }
            55..70 => {
                let number = self.number();
                let id = DepartmentId::from_u128(1000 + u128::from(number));
                What::Write(Command::CreateDepartment(CreateDepartment {
                    id,
                    name: name(&format!("d{number}")),
                }))
            }
            70..80 => What::Write(self.create_vm(rng)),
            80..82 => What::Write(self.change_images(rng)),
            82..90 => self.change_vm(rng),
            90..95 => self.revert_vm(rng),
            95..97 => self.forge(rng),
            97..99 => {
                let number = self.number();
                What::Write(self.administration.draw(rng, number))
            }
            _ if rng.chance(500) => What::Write(self.change_disks(rng, nodes)),
            _ => What::Write(node_command(rng, nodes)),
        }
    }

    /// Draws an intruder's join attempt with an invalid token.
    fn forge(&mut self, rng: &mut SplitMix) -> What {
        let due = self.forgeries.iter().filter(|(from_us, _)| *from_us <= self.now_us);
        let due: Vec<_> = due.map(|(_, admit)| admit).collect();
        match due.is_empty() {
            true => What::Write(self.create_vm(rng)),
            false => What::Write(Command::AdmitNode(Box::new((*rng.pick(&due)).clone()))),
        }
    }

    fn create_vm(&mut self, rng: &mut SplitMix) -> Command {
        if self.vms.len() >= VMS_MAX {
            let known: Vec<VmId> = self.vms.keys().copied().collect();
            return self.delete_vm(*rng.pick(&known));
        }

        let number = self.number();
        let spec = VmSpec {
            name: name(&format!("vm-{number}")),
            project: if rng.chance(250) { TIGHT } else { HOME },
            flavor: name("tiny"),
            resources: Resources { vcpus: 1, memory_mib: 64 * rng.between(1, 4), disk_mib: 16 },
            image: match rng.chance(300) {
                true => *rng.pick(&self.images.iter().copied().chain([IMAGE]).collect::<Vec<_>>()),
                false => IMAGE,
            },
            ssh_keys: Vec::new(),
            // Some user data is long enough to span several disk sectors.
            user_data: match rng.chance(300) {
                true => vec![rng.between(1, 255) as u8; rng.between(200, 2_500) as usize],
                false => Vec::new(),
            },
            mac: [2, 0, 0, (number >> 16) as u8, (number >> 8) as u8, number as u8],
            zone: None,
            anti_affinity: rng.chance(300).then(|| name("apart")),
            affinity: None,
            setup: Default::default(),
            hardware: Default::default(),
            has_blank_disk: false,
            restart: *rng.pick(&[RestartPolicy::Always, RestartPolicy::OnFailure, RestartPolicy::Never]),
            power: Power::Running,
            reboots: 0,
        };

        let vm = CreateVm {
            id: VmId::from_u128(u128::from(number)),
            spec,
            attachments: None,
            volumes: Vec::new(),
        };

        if number.is_multiple_of(2) {
            return Command::CreateVm(Box::new(vm));
        }

        let public = number.is_multiple_of(5).then_some(Public::Any);
        let network = VmNetwork { public, ..VmNetwork::default() };
        let disk = match number % 8 {
            0 => VmDisk::Ephemeral,
            _ => VmDisk::Volume { replicas: rng.between(1, 3) as u8 },
        };
        Command::CreateVm(Box::new(CreateVm { attachments: Some(VmAttachments { network, disk }), ..vm }))
    }

    fn change_images(&mut self, rng: &mut SplitMix) -> Command {
        if self.images.len() >= IMAGES_MAX || (!self.images.is_empty() && rng.chance(300)) {
            let known: Vec<ImageId> = self.images.iter().copied().collect();
            let id = *rng.pick(&known);
            // Stop tracking the image, even though it stays if a VM uses it.
            self.images.remove(&id);
            return Command::DeleteImage(DeleteImage { id });
        }

        let number = self.number();
        let create = image(ImageId::from_u128(u128::from(number)), &format!("image-{number}"));
        if rng.chance(300) {
            let origin = Origin { city: name("valladolid"), image: name("debian"), class: None };
            let firmware = if rng.chance(500) { Firmware::Uefi } else { Firmware::Bios };
            return Command::CreateImage(Box::new(CreateImage { firmware, origin: Some(origin), ..create }));
        }

        Command::CreateImage(Box::new(create))
    }

    /// Draws a command that adds or removes a disk for volumes. Its replicas move away before a removal.
    fn change_disks(&mut self, rng: &mut SplitMix, nodes: &[NodeId]) -> Command {
        if !self.disks.is_empty() && rng.chance(500) {
            let (node, disk) = self.disks.remove(rng.below(self.disks.len() as u64) as usize);
            return Command::RemoveDisk(RemoveDisk { node, disk });
        }

        let (node, disk) = (*rng.pick(nodes), DiskId::from_u128(u128::from(self.number())));
        self.disks.push((node, disk));
        let seen = DiskSeen { name: format!("disk-{disk}"), size_mib: SIZE_MIB_MIN, fault: None };
        Command::AddDisk(Box::new(AddDisk { node, disk, seen, san: None }))
    }

    fn delete_vm(&mut self, vm: VmId) -> Command {
        self.vms.remove(&vm);
        // VMs with odd numbers have a volume, and most of them go to the trash.
        match vm.0.as_u128() % 8 {
            0 | 1 | 3 | 5 => Command::MoveToTrash(MoveToTrash::new(Subject::Vm(vm))),
            _ => Command::DeleteVm(DeleteVm { vm }),
        }
    }

    /// Restores or purges a VM that was moved to the trash. It may still be stopping, or have expired.
    fn leave_trash(&mut self, rng: &mut SplitMix) -> Command {
        let vm = self.trashed.remove(rng.below(self.trashed.len() as u64) as usize);
        let subject = Subject::Vm(vm);
        if rng.chance(300) {
            return Command::PurgeFromTrash(PurgeFromTrash {
                subject,
                reason: PurgeReason::Requested,
                basis: None,
            });
        }

        self.deleted.remove(&vm);
        Command::RestoreFromTrash(RestoreFromTrash { subject, name: None })
    }

    fn revert_vm(&mut self, rng: &mut SplitMix) -> What {
        // VMs with odd numbers boot from volumes.
        let vms: Vec<VmId> = self.vms.keys().copied().filter(|vm| vm.0.as_u128() % 2 == 1).collect();
        if let Some(image) =
            self.images.last().copied().filter(|_| self.reverting.is_empty() && !vms.is_empty())
        {
            self.reverting = snapshots::round(*rng.pick(&vms), image, self.number());
        }

        self.reverting.pop_front().map_or_else(|| self.change_vm(rng), What::Write)
    }

    fn change_vm(&mut self, rng: &mut SplitMix) -> What {
        let known: Vec<VmId> = self.vms.keys().copied().collect();
        if known.is_empty() {
            return What::Write(self.create_vm(rng));
        }
        if self.trashed.len() > TRASHED_MAX {
            return What::Write(self.leave_trash(rng));
        }

        let vm = *rng.pick(&known);
        What::Write(match rng.below(5) {
            0 => self.delete_vm(vm),
            // Choose by the VM's number, so that no random number is consumed.
            1 => match vm.0.as_u128() % 5 {
                0 => Command::ControlVm(Box::new(ControlVm { vm, action: VmAction::HardReboot })),
                1 => Command::ControlVm(Box::new(ControlVm { vm, action: VmAction::Pause })),
                _ => Command::RebootVm(RebootVm { vm }),
            },
            2 => Command::SetVmPower(SetVmPower { vm, power: Power::Stopped }),
            3 => {
                let resources = Resources { vcpus: 1, memory_mib: 64 * rng.between(1, 6), disk_mib: 16 };
                let size = VmSize { flavor: name("other"), resources };
                let renamed = rng.chance(500).then(|| name(&format!("vm-{}", self.number())));
                Command::ChangeVm(Box::new(ChangeVm {
                    vm,
                    name: renamed,
                    size: Some(size),
                    hardware: Default::default(),
                }))
            }
            _ => Command::SetVmPower(SetVmPower { vm, power: Power::Running }),
        })
    }

    /// Records a response.
    pub fn answered(&mut self, begun: u64, now: u64, task: &Task, outcome: &Outcome) {
        match (outcome, &task.what) {
            (Outcome::Failed(_), _) => self.failed += 1,
            (Outcome::TooEarly, _) => self.rejected += 1,
            (Outcome::Read(value), What::ReadRegister(project)) => {
                self.answered += 1;
                let kind = Kind::Read(*value);
                self.record(*project, Operation { begun, ended: Some(now), kind });
            }
            (Outcome::Answered(answer), What::Write(command)) => {
                self.answers.insert(task.request, answer.clone());
                match &answer.result {
                    Ok(()) => {
                        self.answered += 1;
                        self.acknowledged(begun, now, command);
                    }
                    Err(_) => self.rejected += 1,
                }
            }
            (Outcome::Read(_), What::Write(_)) | (Outcome::Answered(_), What::ReadRegister(_)) => {
                unreachable!("a read is answered by a read, a write by an answer")
            }
        }
    }

    /// A write that never got an answer may still have taken effect.
    pub fn abandoned(&mut self, begun: u64, task: &Task) {
        if let What::Write(Command::SetQuota(set)) = &task.what {
            let kind = Kind::Write(set.quota.vms.unwrap_or_default());
            self.record(set.project, Operation { begun, ended: None, kind });
        }
    }

    /// Records a command as if it had been acknowledged.
    #[cfg(test)]
    pub fn suppose(&mut self, command: &Command) {
        self.acknowledged(0, 0, command);
    }

    fn acknowledged(&mut self, begun: u64, now: u64, command: &Command) {
        self.apps.iter_mut().for_each(|apps| apps.acknowledged(command));
        match command {
            Command::SetQuota(set) => {
                let kind = Kind::Write(set.quota.vms.unwrap_or_default());
                self.record(set.project, Operation { begun, ended: Some(now), kind });
            }
            Command::CreateDepartment(create) if !is_passing(create.id) => {
                self.departments.insert(create.id);
            }
            Command::AdmitNode(admit) => {
                self.forged = Some(format!("a stranger was admitted with token {}", admit.token));
            }
            Command::CreateImage(create) if create.id != IMAGE => {
                self.images.insert(create.id);
            }
            Command::CreateVm(create) => {
                self.vms.insert(create.id, Power::Running);
            }
            Command::DeleteVm(delete) => {
                self.deleted.insert(delete.vm);
            }
            Command::MoveToTrash(MoveToTrash { subject: Subject::Vm(vm), .. }) => {
                self.deleted.insert(*vm);
                self.trashed.push(*vm);
            }
            Command::RestoreFromTrash(RestoreFromTrash { subject: Subject::Vm(vm), .. }) => {
                self.vms.insert(*vm, Power::Running);
            }
            _ => {}
        }
    }

    fn record(&mut self, project: ProjectId, operation: Operation) {
        self.history.entry(project).or_default().push(operation);
    }
}

/// Builds the command that creates an image. The node that receives it becomes the image's holder.
fn image(id: ImageId, label: &str) -> CreateImage {
    CreateImage {
        id,
        project: HOME,
        name: name(label),
        visibility: Visibility::Public,
        content: ImageContent {
            format: ImageFormat::Raw,
            size_bytes: 1 << 20,
            virtual_size_bytes: 1 << 20,
            digest: Digest([1; 32]),
            manifest: Digest([2; 32]),
        },
        held_by: NodeId::default(),
        firmware: Default::default(),
        origin: None,
    }
}

fn node_command(rng: &mut SplitMix, nodes: &[NodeId]) -> Command {
    let node = *rng.pick(nodes);
    match rng.below(4) {
        0 => Command::DrainNode(DrainNode { node, keeps_data: false }),
        1 => Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable: false }),
        _ => Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable: true }),
    }
}

pub fn name(text: &str) -> Name {
    Name::new(text).expect("the simulation's names are names")
}

/// A request id from the seed.
pub fn request_id(rng: &mut SplitMix) -> RequestId {
    RequestId(Uuid::from_u64_pair(rng.draw(), rng.draw()))
}
