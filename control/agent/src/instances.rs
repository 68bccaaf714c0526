//! Instances of applications on this node.

mod environment;

use std::{collections::BTreeMap, net::IpAddr};

use scp_model::{
    ImageId, Op, Report, Subject, Unit,
    app::{
        InstanceKey, Runtime, Template,
        order::{CardAddress, EnsureInstance, InstanceCard, InstanceFact, InstanceRun, Work},
        persistence::Conflicts,
        status::{Instance, Job},
    },
    database::Database,
    op::OpSubject,
    site::Route,
};
use scp_state::{State, apps::AppRecord};

use crate::{FailureClass, report, round::Round};

/// Number of failed starts after which an instance is reported as failed, so that its owner learns the cause.
const START_TRIES: u32 = 4;

impl Round<'_> {
    pub(crate) fn instances(&mut self) {
        let state = self.state;
        for unit in state.units_on(self.me).collect::<Vec<_>>() {
            if let Unit::Instance(key) = unit
                && let Some((app, instance)) = state.app(key.app).zip(state.instance(key))
            {
                self.reconcile_instance(key, app, instance);
            }
        }

        let known = state.nodes.get(&self.me).map(|node| &node.app_support);
        let support = &self.world.app_support;
        if known.is_some_and(|known| known != support) {
            self.queue_report(Report::AppSupport(support.clone()));
        }
    }

    fn reconcile_instance(&mut self, key: InstanceKey, app: AppRecord<'_>, instance: &Instance) {
        if matches!(instance.run, InstanceRun::Failed { .. }) {
            return;
        }

        let seen = match self.world.instances.get(&key) {
            Some(InstanceRun::Succeeded) if instance.job == Job::Build => self.store_build(key),
            Some(run) => Some(run.clone()),
            None if instance.draining_since.is_some() => Some(InstanceRun::Starting),
            // The instance is not running, for example after a reboot. Start it, and report it as starting so
            // that it gets no requests until it is healthy.
            None => self.start_instance(key, app, instance).or(Some(InstanceRun::Starting)),
        };

        if let Some(run) = seen.map(clipped).filter(|run| instance.is_news(run)) {
            self.queue_report(Report::Instance(InstanceFact { key, run }));
        }
    }

    /// Requests that a build's result is stored. Returns the failure if storing keeps failing.
    fn store_build(&mut self, key: InstanceKey) -> Option<InstanceRun> {
        match self.world.builds.get(&key) {
            Some(content) => self.queue_report(Report::Built { key, content: content.clone() }),
            None => self.ask(Op::StoreBuild(key)),
        }
        self.lasting_failure(key)
    }

    /// Requests the start of an instance once its archives are on this node. Returns the failure if the start
    /// keeps failing.
    fn start_instance(
        &mut self,
        key: InstanceKey,
        app: AppRecord<'_>,
        instance: &Instance,
    ) -> Option<InstanceRun> {
        let base = base_archive(app, instance).filter(|base| self.can_fetch(*base));
        let missing: Vec<ImageId> = instance
            .archives
            .iter()
            .copied()
            .chain(base)
            .filter(|id| !self.world.images.contains(id))
            .collect();
        if missing.is_empty() && self.may_serve {
            let order = order(self.state, key, app, instance)?;
            self.ask(Op::EnsureInstance(Box::new(order)));
        }
        self.images_needed.extend(missing);
        self.lasting_failure(key)
    }

    /// Whether an archive is worth waiting for, although an instance can start without it.
    fn can_fetch(&self, id: ImageId) -> bool {
        let Some(image) = self.state.compute.images.get(&id) else { return false };
        let has_source = self
            .sources(image)
            .iter()
            .any(|node| self.state.nodes.get(node).is_some_and(|node| node.is_up()));
        let has_failed = self.memory.pace(OpSubject::Image(id)).is_some_and(|pace| pace.failure.is_some());
        has_source && !has_failed && self.hold.is_none()
    }

    /// Whether an instance on this node has this archive as its [base](base_archive).
    pub(crate) fn is_base_archive(&self, image: ImageId) -> bool {
        self.state.units_on(self.me).any(|unit| {
            let Unit::Instance(key) = unit else { return false };
            let found = self.state.app(key.app).zip(self.state.instance(key));
            found.is_some_and(|(app, instance)| base_archive(app, instance) == Some(image))
        })
    }

    /// Returns the failure to report if the instance's op cannot succeed, or has failed [`START_TRIES`] times.
    fn lasting_failure(&self, key: InstanceKey) -> Option<InstanceRun> {
        let pace = self.memory.pace(OpSubject::Unit(Unit::Instance(key)))?;
        let failure = pace.failure.as_ref()?;
        if failure.class != FailureClass::Terminal && pace.attempts < START_TRIES {
            return None;
        }

        Some(InstanceRun::Failed { why: failure.message.clone(), exit_code: None })
    }
}

/// The live release's code, if `instance` stages another package that may be merged with it by lines, or pulls images that may
/// share layers with it.
fn base_archive(app: AppRecord<'_>, instance: &Instance) -> Option<ImageId> {
    let live = app.status.releases.get(&app.status.live?)?;
    let next = app.status.releases.get(&instance.release)?;
    if instance.job == Job::Build {
        let has_layers = live.template.program.runtime == Runtime::Oci;
        return if has_layers && next.template.program.is_pulled() { live.code } else { None };
    }

    let has_package =
        |template: &Template| template.program.runtime != Runtime::Oci && !template.program.is_composed();

    let is_merged = instance.job == Job::Stage && has_package(&live.template) && has_package(&next.template);
    let is_present = live.template.persistence.is_some() && live.code == next.code;
    if is_merged && !is_present { live.code } else { None }
}

/// Truncates the message in `run` to the length that the state stores.
fn clipped(run: InstanceRun) -> InstanceRun {
    match run {
        InstanceRun::Unhealthy(why) => InstanceRun::Unhealthy(report::message(why).into()),
        InstanceRun::Degraded(why) => InstanceRun::Degraded(report::message(why).into()),
        InstanceRun::Failed { why, exit_code } => {
            InstanceRun::Failed { why: report::message(why).into(), exit_code }
        }
        InstanceRun::Starting | InstanceRun::Healthy(_) | InstanceRun::Succeeded => run,
    }
}

/// Builds an instance's environment variables from its release's template, with the secrets decrypted.
pub fn environment_of(
    state: &State,
    key: InstanceKey,
    template: &Template,
) -> Option<BTreeMap<String, String>> {
    let (app, instance) = state.app(key.app).zip(state.instance(key))?;
    Some(environment::of(state, app, template, instance, &routes_seen_by(state, app)))
}

fn order(state: &State, key: InstanceKey, app: AppRecord<'_>, instance: &Instance) -> Option<EnsureInstance> {
    let release = app.status.releases.get(&instance.release)?;
    let template = &release.template;
    let digest = |id: &ImageId| Some(state.compute.images.get(id)?.content.digest);

    let (work, label) = match instance.job {
        Job::Web(_) => (Work::Web, None),
        Job::Build => (Work::Build(state.app_settings().registries.clone()), None),
        Job::Release => (Work::Task { command: template.program.release_command.clone()? }, None),
        Job::Stage => (Work::Stage, None),
        Job::Task(number) => {
            let task = app.status.tasks.get(&number)?;
            let command = task.command.clone();
            let work = if task.is_terminal { Work::Terminal { command } } else { Work::Task { command } };
            (work, task.cron.as_ref().map(|job| format!("cron.{job}")))
        }
    };

    let routes = routes_seen_by(state, app);
    let mut hosts: Vec<String> = routes.iter().map(|route| route.host.clone()).collect();
    hosts.dedup();

    // A build gets no databases or shares, because its result is reused by releases that bind different ones.
    let has_services = instance.job != Job::Build;
    let is_live = app.status.live == Some(instance.release);
    let is_rehearsal = state.rehearsal_of(Subject::Resource(app.resource.key())).is_some();
    let persistence = if has_services { template.persistence.clone() } else { None };

    // For the live release, resolve merge conflicts by keeping the application's files. After a failed rollout that
    // release is merged into the persistent files again, and must start regardless of what the failed release left.
    let merge =
        persistence.as_ref().map(|persistence| if is_live { Conflicts::Keep } else { persistence.conflicts });
    let service = match instance.job {
        Job::Task(number) => app.status.tasks.get(&number)?.service.clone(),
        Job::Web(_) | Job::Build | Job::Release | Job::Stage => None,
    };

    Some(EnsureInstance {
        key,
        name: app.resource.name.clone(),
        label: label.unwrap_or_else(|| instance.job.label()),
        release: instance.release,
        work,
        code: digest(instance.archives.first()?)?,
        root: instance.root().or(release.root).as_ref().and_then(digest),
        program: template.program.clone(),
        env: environment::of(state, app, template, instance, &routes),
        memory_mib: if instance.is_web() { template.memory_mib } else { instance.takes.memory_mib },
        vcpus: template.vcpus,
        databases: if has_services { template.databases.clone() } else { Default::default() },
        mounts: if has_services { template.mounts.clone() } else { Vec::new() },
        hosts,
        card: card(state, app, instance),
        waits_for_services: is_live && template.has_services(),
        persistence,
        service,
        merge: if matches!(instance.job, Job::Task(_)) { None } else { merge },
        base: base_archive(app, instance).as_ref().and_then(digest),
        is_isolated: state.proof_of(Subject::Resource(app.resource.key())).is_some(),
        is_quiet: state.is_instance_quiet(key),
        is_unconfirmed: app.is_unconfirmed(instance.release),
        is_rehearsal,
        // A build is not quiet, because it needs its downloads, and its variables may name the original's databases.
        barred_addresses: if is_rehearsal && !has_services {
            database_addresses(state, app)
        } else {
            Vec::new()
        },
    })
}

/// The addresses of all databases in an application's project.
fn database_addresses(state: &State, app: AppRecord<'_>) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for (resource, database) in state.each::<Database>() {
        if resource.project == app.resource.project {
            addresses.extend(database.addresses.iter().copied());
            addresses.extend(database.outside.as_ref().and_then(|outside| outside.address).map(IpAddr::from));
        }
    }
    addresses
}

/// The routes that an application is told it has. A copy made for a test restore or a rehearsal has no host name,
/// so it is told the original application's routes, because its code may reject other names.
fn routes_seen_by(state: &State, app: AppRecord<'_>) -> Vec<Route> {
    let proof = state.proof_of(Subject::Resource(app.resource.key()));
    let original = match proof.map(|proof| proof.work.subject()) {
        Some(Subject::Resource(key)) => state.app(key.id),
        Some(_) | None => state.rehearsed_app(app.resource.id),
    };
    state.routes_of(original.map_or(&app.spec.site, |original| &original.spec.site))
}

fn card(state: &State, app: AppRecord<'_>, instance: &Instance) -> Option<InstanceCard> {
    let (id, port) = state.port_of_instance(instance)?;
    let address = |address: &IpAddr| {
        let subnet = state.subnets_of(port.network).find(|subnet| subnet.range.contains(*address))?;
        Some(CardAddress { address: *address, subnet: subnet.range, gateway: subnet.gateway? })
    };

    let project = state.tenancy.projects.get(&app.resource.project?)?;
    Some(InstanceCard {
        port: id,
        mac: port.mac?,
        addresses: port.addresses.iter().filter_map(address).collect(),
        domain: format!("{}.internal", project.name),
    })
}
