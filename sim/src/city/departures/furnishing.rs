//! Draws a city's services: databases in every mode, shares, applications and VMs, beside cordoned servers.

use std::collections::BTreeSet;

use scp_model::{
    Command, Digest, ImageId, NodeId, ProjectId, ResourceId, Resources, VmId,
    app::{
        App, Binding, Mount, Scale, Template,
        logins::Logins,
        persistence::{Conflicts, FileAccess, Persistence},
    },
    command::{CreateArchive, CreateResource, CreateVm, SetDataRules, SetNodeSchedulable, VmAttachments},
    database::{Database, Durability, Engine, RESOURCES_MIN},
    image::Visibility,
    network::spec::VmNetwork,
    resource::Spec,
    site::Site,
    unit::sandbox::{Power, RestartPolicy},
    vm::VmSpec,
    volume::{Share, VmDisk, Volume},
};

use crate::{
    administration::home_only,
    checks::Violation,
    city::SimulatedCity,
    entropy::SplitMix,
    instances::CONTENT,
    workload::{HOME, IMAGE, TIGHT, name},
};

/// The ids of resources are far apart, because those of their parts are derived from them.
const FIRST_ID: u128 = 1 << 90;

/// The commands that create the services.
#[derive(Default)]
struct Furniture {
    commands: Vec<Command>,
    /// The databases that applications may use.
    databases: Vec<(ResourceId, Engine)>,
}

impl SimulatedCity {
    pub(super) fn furnish(&mut self) -> Result<(), Violation> {
        self.come_to_rest()?;
        self.ask(
            0,
            Command::SetDataRules(Box::new(SetDataRules {
                project: TIGHT,
                rules: home_only(),
                moves_data: true,
            })),
        )?;

        // An early cordon leaves data with fewer copies than wanted. A late one only keeps workloads from moving.
        self.cordon_some(1)?;
        for command in Furniture::draw(&mut self.rng, self.hosts.len()).commands {
            self.ask(0, command)?;
        }
        self.come_to_rest()?;
        self.cordon_some(0)?;
        self.come_to_rest()
    }

    fn cordon_some(&mut self, first: usize) -> Result<(), Violation> {
        for at in first..self.hosts.len() {
            if self.rng.chance(200) {
                let node = self.hosts[at].id;
                self.ask(0, Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable: false }))?;
            }
        }
        Ok(())
    }
}

impl Furniture {
    fn draw(rng: &mut SplitMix, servers: usize) -> Self {
        let mut furniture = Self::default();
        (0..3).for_each(|_| furniture.add_database(rng));
        (0..2).for_each(|_| furniture.add_application(rng));
        (0..rng.between(1, 2 * servers as u64)).for_each(|_| furniture.add_vm(rng));
        furniture
    }

    fn next_id(&self) -> ResourceId {
        ResourceId::from_u128(FIRST_ID + ((self.commands.len() as u128) << 32))
    }

    fn create(&mut self, label: &str, project: ProjectId, spec: Spec) -> ResourceId {
        let id = self.next_id();
        let name = name(&format!("{label}-{}", self.commands.len()));
        self.commands.push(Command::CreateResource(Box::new(CreateResource {
            id,
            name,
            project: Some(project),
            spec,
        })));
        id
    }

    fn add_database(&mut self, rng: &mut SplitMix) {
        let engine = *rng.pick(&Engine::ALL);
        let (mode, durability) = *rng.pick(&[
            ("replicated", Durability::Replicated),
            ("replicated", Durability::Replicated),
            ("degrading", Durability::Degrading),
            ("async", Durability::Local),
        ]);
        let members = *rng.pick(&[1, 2, 3, 3]);
        let database =
            Database { durability, ..Database::new(engine, members, RESOURCES_MIN, Digest([7; 32])) };

        let project = project(rng);
        let id = self.create(&format!("{mode}-of{members}"), project, Spec::Database(database));
        if project == HOME {
            self.databases.push((id, engine));
        }
    }

    fn add_share(&mut self, rng: &mut SplitMix) -> ResourceId {
        let replicas = *rng.pick(&[1, 2, 2, 3]);
        let volume = Volume { share: Some(Share::default()), ..Volume::new(64, replicas) };
        self.create(&format!("share-of{replicas}"), HOME, Spec::Volume(volume))
    }

    fn add_application(&mut self, rng: &mut SplitMix) {
        let package = ImageId(self.next_id().0);
        self.commands.push(Command::CreateArchive(Box::new(CreateArchive {
            id: package,
            project: HOME,
            name: name("package"),
            visibility: Visibility::Private,
            content: CONTENT,
            held_by: NodeId::default(),
        })));

        let mut template = Template::new(package, 64);
        if !self.databases.is_empty() && rng.chance(700) {
            let (database, engine) = *rng.pick(&self.databases);
            template.databases.insert(engine, binding(database));
        }
        match rng.below(3) {
            0 => {}
            1 => {
                let share = self.add_share(rng);
                template.mounts.push(Mount { path: "files".into(), share, directory: String::new() });
            }
            _ => {
                let share = self.add_share(rng);
                let conflicts = Conflicts::default();
                template.persistence = Some(Persistence {
                    share,
                    access: FileAccess::Local,
                    conflicts,
                    inherited: BTreeSet::new(),
                    choices: Default::default(),
                });
            }
        }

        let instances = *rng.pick(&[1, 1, 2]);
        let app = App {
            template,
            scale: Scale { min: instances, max: instances },
            power: Power::Running,
            site: Site::default(),
            network: None,
            groups: None,
            cron: Default::default(),
            publication: None,
            logins: Logins::default(),
            admin_only: None,
            source: Box::default(),
        };
        self.create("app", HOME, Spec::App(app));
    }

    fn add_vm(&mut self, rng: &mut SplitMix) {
        let number = self.commands.len();
        let group = rng.below(6);
        let spec = VmSpec {
            name: name(&format!("vm-{number}")),
            project: project(rng),
            flavor: name("tiny"),
            resources: Resources { vcpus: 1, memory_mib: 64 * rng.between(1, 4), disk_mib: 16 },
            image: IMAGE,
            ssh_keys: Vec::new(),
            user_data: Vec::new(),
            mac: [2, 0, 0, 0, 0, number as u8],
            zone: None,
            anti_affinity: (group < 2).then(|| name("apart")),
            affinity: (group == 2).then(|| name("together")),
            setup: Default::default(),
            hardware: Default::default(),
            has_blank_disk: false,
            restart: RestartPolicy::Always,
            power: Power::Running,
            reboots: 0,
        };

        let disk = match *rng.pick(&[0, 1, 2, 2]) {
            0 => VmDisk::Ephemeral,
            replicas => VmDisk::Volume { replicas },
        };

        let attachments = Some(VmAttachments { network: VmNetwork::default(), disk });
        let id = VmId::from_u128(1000 + number as u128);
        self.commands.push(Command::CreateVm(Box::new(CreateVm {
            id,
            spec,
            attachments,
            volumes: Vec::new(),
        })));
    }
}

/// The data of the project `TIGHT` may not be on the third server, which is abroad.
fn project(rng: &mut SplitMix) -> ProjectId {
    if rng.chance(250) { TIGHT } else { HOME }
}

fn binding(database: ResourceId) -> Binding {
    Binding {
        database,
        user: name("shop"),
        password: "secret".into(),
        schema: name("shop"),
        accepts_any_login: false,
        scheme: None,
        former_hosts: Vec::new(),
        logins: None,
    }
}
