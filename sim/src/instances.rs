//! The sandboxes of a simulated city's applications. What an instance does follows from its op (`order`):
//!
//! | in the order | effect |
//! |---|---|
//! | variable `BROKEN` is `web`, `build` or `release` | that kind of instance fails |
//! | variable `LOAD` is `high` or `low` | the load of healthy instances |
//! | a task's command is `false` or `wait` | it fails, or never ends |
//!
//! Everything takes some [ticks](Instances::tick), of which a server has two a second.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use scp_model::{
    Digest, Fact, NodeId, Op, ResourceId, Unit,
    app::{
        InstanceKey, Runtime,
        order::{EnsureInstance, InstanceFact, InstanceRun, Load, Work},
        settings::AppSupport,
    },
    image::{ImageContent, ImageFormat},
};

/// Maximum number of ticks for a start, a build or a task.
const TICKS_MAX: u64 = 8;

/// The content of every package and build.
pub const CONTENT: ImageContent = ImageContent {
    format: ImageFormat::Raw,
    size_bytes: 1 << 20,
    virtual_size_bytes: 1 << 20,
    digest: Digest([3; 32]),
    manifest: Digest([4; 32]),
};

/// The instances on all servers. Servers report no runtime until [`Instances::install`].
#[derive(Clone, Default)]
pub struct Instances(Arc<Mutex<Things>>);

#[derive(Default)]
struct Things {
    is_installed: bool,
    sandboxes: BTreeMap<(NodeId, InstanceKey), Sandbox>,
    ever_healthy: BTreeSet<InstanceKey>,
    /// The tasks and release commands that were started, by application.
    commands: BTreeSet<(ResourceId, String)>,
    /// The first command that was started twice.
    repeated: Option<String>,
}

struct Sandbox {
    order: EnsureInstance,
    run: InstanceRun,
    /// Ticks until the instance has started, ended or recovered.
    ticks_left: u64,
}

impl Sandbox {
    fn outcome(&self) -> InstanceRun {
        let is_set = |name: &str, value: &str| self.order.env.get(name).is_some_and(|it| it == value);
        let kind = self.order.label.split('.').next().unwrap_or_default();
        let failed = InstanceRun::Failed { why: "exit status 1".into(), exit_code: Some(1) };
        match &self.order.work {
            _ if is_set("BROKEN", kind) => failed,
            Work::Web if is_set("LOAD", "high") => InstanceRun::Healthy(Load::High),
            Work::Web if is_set("LOAD", "low") => InstanceRun::Healthy(Load::Low),
            Work::Web => InstanceRun::Healthy(Load::Normal),
            Work::Task { command } if command == "false" => failed,
            Work::Task { command } if command == "wait" => InstanceRun::Starting,
            Work::Build(_) | Work::Task { .. } | Work::Terminal { .. } | Work::Stage => {
                InstanceRun::Succeeded
            }
        }
    }

    fn fact(&self) -> Fact {
        Fact::Instance(InstanceFact { key: self.order.key, run: self.run.clone() })
    }
}

impl Instances {
    fn things(&self) -> MutexGuard<'_, Things> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All servers run applications and serve shares from now on.
    pub fn install(&self) {
        self.things().is_installed = true;
    }

    pub fn carry_out(&self, me: NodeId, op: &Op) -> Vec<Fact> {
        let mut things = self.things();
        match op {
            Op::EnsureInstance(order) => {
                if !things.sandboxes.contains_key(&(me, order.key)) {
                    things.start(me, order);
                }
                vec![things.sandboxes[&(me, order.key)].fact()]
            }
            Op::StoreBuild(key) => vec![
                Fact::ImageHeld { image: key.archive() },
                Fact::BuildStored { key: *key, content: CONTENT },
            ],
            Op::RemoveUnit { unit: unit @ Unit::Instance(key), .. } => {
                things.sandboxes.remove(&(me, *key));
                vec![Fact::UnitGone { unit: *unit }]
            }
            _ => unreachable!("an op on an instance was expected, and not {op:?}"),
        }
    }

    pub fn observe(&self, me: NodeId) -> Vec<Fact> {
        let things = self.things();
        let here = things.sandboxes.iter().filter(|((node, _), _)| *node == me);
        let support = || AppSupport {
            runtimes: [(Runtime::Static, "1".into()), (Runtime::Oci, "1".into())].into(),
            serves_shares: true,
            serves_iscsi: true,
            ..AppSupport::default()
        };
        here.map(|(_, it)| it.fact()).chain(things.is_installed.then(support).map(Fact::AppSupport)).collect()
    }

    /// Advances a server's instances by one tick.
    pub fn tick(&self, me: NodeId) {
        let things = &mut *self.things();
        for (_, it) in things.sandboxes.iter_mut().filter(|((node, _), it)| *node == me && it.ticks_left > 0)
        {
            it.ticks_left -= 1;
            if it.ticks_left == 0 {
                it.run = it.outcome();
            }
            if matches!(it.run, InstanceRun::Healthy(_)) {
                things.ever_healthy.insert(it.order.key);
            }
        }
    }

    /// Puts an instance into the state `run` for `ticks` ticks; 0 means for ever.
    pub fn disturb(&self, node: NodeId, key: InstanceKey, run: InstanceRun, ticks: u64) {
        if let Some(it) = self.things().sandboxes.get_mut(&(node, key)) {
            (it.run, it.ticks_left) = (run, ticks);
        }
    }

    /// Simulates a power cut: the server's web instances and builds disappear. Records of tasks survive, as in the real driver.
    pub fn power_off(&self, me: NodeId) {
        self.things().sandboxes.retain(|(node, _), it| {
            if *node == me && it.run == InstanceRun::Starting {
                let why = "its server was restarted".into();
                (it.run, it.ticks_left) = (InstanceRun::Failed { why, exit_code: None }, 0);
            }
            *node != me || matches!(it.order.work, Work::Task { .. } | Work::Terminal { .. })
        });
    }

    /// The instances on a server.
    pub fn on(&self, me: NodeId) -> Vec<(EnsureInstance, InstanceRun)> {
        let things = self.things();
        let here = things.sandboxes.iter().filter(|((node, _), _)| *node == me);
        here.map(|(_, it)| (it.order.clone(), it.run.clone())).collect()
    }

    pub fn is_healthy(&self, node: NodeId, key: InstanceKey) -> bool {
        self.things().sandboxes.get(&(node, key)).is_some_and(|it| matches!(it.run, InstanceRun::Healthy(_)))
    }

    pub fn was_ever_healthy(&self, key: InstanceKey) -> bool {
        self.things().ever_healthy.contains(&key)
    }

    /// A task or release command that was started twice.
    pub fn repeated(&self) -> Option<String> {
        self.things().repeated.clone()
    }
}

impl Things {
    fn start(&mut self, me: NodeId, order: &EnsureInstance) {
        let EnsureInstance { key, label, release, name, .. } = order;
        let command = match (&order.work, label.split('.').next()) {
            (Work::Web | Work::Build(_) | Work::Stage, _) => None,
            (_, Some("release")) => Some(format!("the command of release {release}")),
            // A cron run's label has no number, so add the epoch.
            (_, Some("cron")) => Some(format!("{label} of epoch {}", key.epoch.0)),
            _ => Some(label.clone()),
        };

        if let Some(command) = command.filter(|it| !self.commands.insert((key.app, it.clone()))) {
            self.repeated.get_or_insert(format!("{command} of app {name} runs a second time"));
        }

        let ticks_left = 1 + key.epoch.0 % TICKS_MAX;
        self.sandboxes
            .insert((me, *key), Sandbox { order: order.clone(), run: InstanceRun::Starting, ticks_left });
    }
}
