//! The client workload for applications and shares, in runs with `--apps`. [`laws`] checks the results.

pub(crate) mod laws;

use std::collections::BTreeMap;

use scp_model::{
    Command, ImageId, Kind, NodeId, ResourceId, ResourceKey, Subject,
    app::{App, CronJob, Mount, Program, Scale, Template, logins::Logins},
    command::{
        CancelTask, ChangeResource, CreateArchive, CreateResource, DeleteResource, MoveToTrash,
        RestoreFromTrash, RunTask,
    },
    image::Visibility,
    resource::{Of, Spec},
    site::Site,
    unit::sandbox::Power,
    volume::{Share, Volume},
};
use scp_state::State;

use crate::{
    entropy::SplitMix,
    instances::CONTENT,
    workload::{HOME, name},
};

/// First id of this workload, above the ids of VMs and images.
const FIRST_ID: u128 = 1 << 90;
const APPS_MAX: usize = 3;
const SHARES_MAX: usize = 2;

/// The acknowledged resources of the application workload.
#[derive(Debug, Default)]
pub struct Applications {
    /// Packages that were uploaded but not yet pushed.
    packages: Vec<ImageId>,
    /// Each application, with all specs that it has had.
    apps: BTreeMap<ResourceId, Vec<App>>,
    shares: Vec<ResourceId>,
}

impl Applications {
    /// Draws the next command. `number` must be unique.
    pub(crate) fn draw(&mut self, rng: &mut SplitMix, number: u64) -> Command {
        let id = ResourceId::from_u128(FIRST_ID + (u128::from(number) << 32));
        let create = |spec| {
            let name = name(&format!("app-{number}"));
            Command::CreateResource(Box::new(CreateResource { id, name, project: Some(HOME), spec }))
        };

        if self.packages.is_empty() {
            return Command::CreateArchive(Box::new(CreateArchive {
                id: ImageId(id.0),
                project: HOME,
                name: name("package"),
                visibility: Visibility::Private,
                content: CONTENT,
                held_by: NodeId::default(),
            }));
        }

        if self.shares.len() < SHARES_MAX && rng.chance(100) {
            let (replicas, share) = (rng.between(1, 3) as u8, Some(Share::default()));
            let volume = Volume { share, ..Volume::new(64, replicas) };
            return create(Spec::Volume(volume));
        }

        if self.apps.is_empty() || self.apps.len() < APPS_MAX && rng.chance(300) {
            let job = CronJob { schedule: "* * * * *".into(), command: "true".into() };
            return create(Spec::App(App {
                template: self.template(rng),
                scale: Scale::default(),
                power: Power::Running,
                site: Site::default(),
                network: None,
                groups: None,
                cron: rng.chance(300).then(|| (name("often"), job)).into_iter().collect(),
                publication: None,
                logins: Logins::default(),
                admin_only: None,
                source: Box::default(),
            }));
        }

        let app = *rng.pick(&self.apps.keys().copied().collect::<Vec<_>>());
        let key = ResourceKey { kind: Kind::App, id: app };
        let subject = Subject::Resource(key);
        match rng.below(40) {
            0..24 => self.change(rng, app),
            24..32 => {
                let command = (*rng.pick(&["true", "true", "false"])).into();
                Command::RunTask(Box::new(RunTask {
                    app,
                    id,
                    command,
                    is_terminal: false,
                    service: None,
                    cron: None,
                }))
            }
            32..34 => Command::CancelTask(CancelTask { app, task: rng.between(1, 3) }),
            34 => Command::MoveToTrash(MoveToTrash::new(subject)),
            35 => Command::DeleteResource(DeleteResource { key }),
            _ => Command::RestoreFromTrash(RestoreFromTrash { subject, name: None }),
        }
    }

    /// Draws a template for the last uploaded package.
    fn template(&mut self, rng: &mut SplitMix) -> Template {
        let mut env = BTreeMap::from([("LOAD".into(), (*rng.pick(&["low", "normal", "high"])).into())]);
        env.extend(
            rng.chance(250)
                .then(|| ("BROKEN".into(), (*rng.pick(&["web", "web", "build", "release"])).into())),
        );

        let mount =
            |share: &ResourceId| Mount { path: "files".into(), share: *share, directory: String::new() };
        Template {
            package: self.packages.pop().unwrap_or_default(),
            program: Program {
                needs_build: rng.chance(300),
                release_command: rng.chance(400).then(|| "true".into()),
                ..Program::default()
            },
            env,
            memory_mib: 64 * rng.between(1, 6),
            vcpus: 1,
            databases: BTreeMap::new(),
            mounts: self.shares.last().filter(|_| rng.chance(300)).map(mount).into_iter().collect(),
            restarts: 0,
            origin: None,
            persistence: None,
            region: Default::default(),
            accepts_worse: false,
            commit: None,
        }
    }

    /// Draws a command that pushes, rolls back, scales, stops or starts the application.
    fn change(&mut self, rng: &mut SplitMix, id: ResourceId) -> Command {
        let history = &self.apps[&id];
        let (earlier, mut app) = (rng.pick(history).template.clone(), history[history.len() - 1].clone());
        match rng.below(10) {
            _ if app.power == Power::Stopped && rng.chance(700) => app.power = Power::Running,
            0..5 => app.template = self.template(rng),
            5..7 => app.template = earlier,
            7..9 => {
                let min = rng.between(1, 3) as u8;
                app.scale = Scale { min, max: min + rng.below(2) as u8 };
            }
            _ => app.power = Power::Stopped,
        }

        Command::ChangeResource(Box::new(ChangeResource { id, basis: 0, spec: Spec::App(app) }))
    }

    pub(crate) fn acknowledged(&mut self, command: &Command) {
        match command {
            Command::CreateArchive(create) => self.packages.push(create.id),
            Command::CreateResource(create) => match &create.spec {
                Spec::App(app) => drop(self.apps.insert(create.id, vec![app.clone()])),
                Spec::Volume(Volume { share: Some(_), .. }) => self.shares.push(create.id),
                _ => {}
            },
            Command::ChangeResource(change) => {
                if let Some((history, app)) = self.apps.get_mut(&change.id).zip(App::of(&change.spec)) {
                    history.push(app.clone());
                }
            }
            Command::DeleteResource(delete) => drop(self.apps.remove(&delete.key.id)),
            _ => {}
        }
    }
}

/// Completes a command from the receiving node's state, as the API does.
pub(crate) fn complete(command: &mut Command, state: &State) {
    if let Command::ChangeResource(change) = command
        && let Some(app) = state.app(change.id)
    {
        change.basis = app.resource.generation;
    }
}
