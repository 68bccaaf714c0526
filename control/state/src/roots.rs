//! Queries of [roots](scp_model::unit::root): which are in use, where they come from, and what runs an outdated one.
//!
//! A workload runs in the city's root if there is one, and otherwise on a server whose own packages are that version. The city
//! builds a root as soon as one server lacks it.

use std::collections::BTreeSet;

use scp_model::{
    Digest, Epoch, ImageId, Kind, Level, Timestamp,
    app::{
        Program, Runtime,
        status::{Instance, Release},
    },
    backoff::Backoff,
    database::{BACKUP_RETENTION_MS, Database, DatabaseStatus, Engine, Member, MemberPhase},
    message::{self, Message},
    node::Node,
    resource::Of,
    unit::root::{Recipe, RootFailure, RootSpec, Software},
};

use crate::{State, apps::AppRecord};

const MINUTE_MS: u64 = 60_000;
/// Interval between checks of a root file system for updates. It is under a day, so that a check precedes
/// each daily update window.
const CHECK_INTERVAL_MS: u64 = 20 * 60 * MINUTE_MS;
const RETRY_BACKOFF: Backoff = Backoff::from_millis(MINUTE_MS, 60 * MINUTE_MS);
/// How long a database member may be failing and still count as restarting, or as waiting for its primary's restart.
const RESTART_MS_MAX: u64 = 3 * MINUTE_MS;

/// Why the update of a database is not complete, other than that its rolling restart has not reached every member yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateObstacle {
    /// A member has stopped recently, and may come back.
    Restarting,
    /// A member keeps failing, which also holds up the restarts of the others.
    Failing,
    /// The newest revision of the root file system lacks the database's engine or one of its extensions.
    Refused,
}

/// An application's or a database's use of a root file system.
struct RootUse<'a> {
    root: RootSpec,
    /// The application's program; `None` if a database uses the root.
    program: Option<&'a Program>,
    /// When the application or database last requested the root.
    since: Timestamp,
}

impl State {
    /// The archive of a root file system's newest revision; `None` if the city has none.
    pub fn root_archive(&self, root: &RootSpec) -> Option<ImageId> {
        let added = if root.packages.is_empty() { self.app_settings().roots.get(&root.name) } else { None };
        let built = || Some(self.apps.roots.get(root)?.revision?.archive);
        // Ignore an archive that is lost, as after the city was restored from a backup.
        let is_stored = |id: &ImageId| self.compute.images.get(id).is_some_and(|image| !image.is_lost());
        added.map(|root| root.archive).or_else(|| built().filter(is_stored))
    }

    pub fn root_digest(&self, root: &RootSpec) -> Option<Digest> {
        Some(self.compute.images.get(&self.root_archive(root)?)?.content.digest)
    }

    /// The archive of the root file system that a new instance of the program would use.
    pub fn archive_for(&self, program: &Program) -> Option<ImageId> {
        let is_known_to_all = self.level >= Level::FOURTH || program.root.is_some();
        if !is_known_to_all {
            return None;
        }
        self.root_archive(&program.root_spec()?)
    }

    /// The nodes that can run applications or databases.
    pub fn sandbox_nodes(&self) -> impl Iterator<Item = &Node> {
        let has_sandboxes = |node: &&Node| node.app_support.runtimes.contains_key(&Runtime::Oci);
        self.nodes.values().filter(has_sandboxes)
    }

    /// Whether a node's installed packages provide the recipe's version.
    pub fn node_has(&self, node: &Node, recipe: &Recipe) -> bool {
        match recipe.software {
            Software::Language(_) => node.app_support.has_language(recipe),
            Software::Engine(engine) => {
                let has_version =
                    self.engine_on(node.id, engine).is_some_and(|version| recipe.has_version(version));
                has_version && node.app_support.is_of(recipe.suite)
            }
        }
    }

    /// The version for new applications and databases: the one that most servers have, and of those the newest.
    pub fn default_recipe(&self, software: Software) -> Option<&'static Recipe> {
        let rank = |recipe: &&Recipe| {
            let servers = self.nodes.values().filter(|node| self.node_has(node, recipe)).count();
            (servers, !recipe.is_end_of_life(self.time))
        };
        software.recipes().max_by_key(rank)
    }

    /// Whether every server's release knows a major version of an engine.
    pub(crate) fn knows_version(&self, engine: Engine, major: &str) -> bool {
        engine.recipe(major).is_some_and(|recipe| recipe.is_buildable() || self.level >= Level::FIFTH)
    }

    /// Whether a database can get this version: the city can build it, or an administrator has added it.
    pub fn offers_engine(&self, recipe: &Recipe) -> bool {
        recipe.is_buildable() || self.level >= Level::FIFTH && self.root_archive(&recipe.into()).is_some()
    }

    fn root_uses(&self) -> Vec<RootUse<'_>> {
        let mut uses = Vec::new();
        for status in self.apps().map(|app| app.status) {
            for number in status.live.into_iter().chain(status.next) {
                let Some(Release { template, created_at, .. }) = status.releases.get(&number) else {
                    continue;
                };
                let program = &template.program;
                if let Some(root) = program.root_spec() {
                    uses.push(RootUse { root, program: Some(program), since: *created_at });
                }
            }
        }

        for resource in self.resources_and_trash_of(Kind::Database) {
            let Some(database) = Database::of(&resource.spec) else { continue };
            let upgrade =
                self.storage.databases.get(&resource.id).and_then(|status| status.upgrade_in_progress());

            let is_retained = |until: Timestamp| self.time.since_ms(until) < BACKUP_RETENTION_MS;
            let periods =
                database.periods().into_iter().filter(|(_, period)| period.until.is_none_or(is_retained));
            let retained = periods.map(|(version, _)| (version, resource.created_at));
            let upcoming = upgrade.map(|upgrade| (upgrade.to.as_str(), upgrade.since));

            for (version, since) in retained.chain(upcoming) {
                if let Some(recipe) = database.engine.recipe(version) {
                    uses.push(RootUse { root: recipe.into(), program: None, since });
                }
            }
        }
        uses
    }

    /// The root file systems of live and next releases, of databases, and of their backups.
    pub fn roots_in_use(&self) -> BTreeSet<RootSpec> {
        self.root_uses().into_iter().map(|usage| usage.root).collect()
    }

    /// Whether the city has to build this root file system, or keep its build up to date.
    fn is_city_built(&self, used: &RootUse<'_>, now: Timestamp) -> bool {
        if self.level < Level::FOURTH {
            return false;
        }
        let Some(recipe) = used.root.recipe() else { return false };
        if used.root.packages.is_empty() && self.app_settings().roots.contains_key(&used.root.name) {
            return false;
        }

        let lacks_root = |node: &Node| match used.program {
            Some(program) => !node.app_support.serves(program),
            None => self.storage.engines.contains_key(&node.id) && !self.node_has(node, recipe),
        };
        self.apps.roots.get(&used.root).is_some_and(|root| root.revision.is_some())
            || self.settings.update_request(now).is_some()
            || self.sandbox_nodes().any(lacks_root)
    }

    /// The root file systems that are in use, and that the city must build or keep up to date.
    pub fn roots_to_build(&self, now: Timestamp) -> BTreeSet<RootSpec> {
        self.root_uses()
            .into_iter()
            .filter(|usage| self.is_city_built(usage, now))
            .map(|usage| usage.root)
            .collect()
    }

    /// The root file systems that are due for a build or an update check. Those that were never built come first.
    pub fn roots_due(&self, now: Timestamp) -> Vec<RootSpec> {
        let requested = self.settings.update_request(now).unwrap_or_default();
        let is_due = |used: &RootUse<'_>| {
            let Some(known) = self.apps.roots.get(&used.root) else { return true };
            let is_missing = self.root_archive(&used.root).is_none();
            let is_old = known.checked_at < requested || now.since_ms(known.checked_at) >= CHECK_INTERVAL_MS;
            let may_retry = known.failure.as_ref().is_none_or(|failure| {
                failure.at < requested.max(used.since)
                    || now.since_ms(failure.at) >= RETRY_BACKOFF.pause_ms(failure.count)
            });
            (is_missing || is_old) && may_retry
        };

        let uses =
            self.root_uses().into_iter().filter(|usage| self.is_city_built(usage, now) && is_due(usage));
        let mut due: Vec<RootSpec> = uses.map(|usage| usage.root).collect();
        due.sort_by_cached_key(|root| (self.root_archive(root).is_some(), root.clone()));
        due.dedup();
        due
    }

    /// The node that builds a root file system. After a failure, the next node tries.
    pub fn builder_of(&self, root: &RootSpec) -> Option<&Node> {
        let able = self.nodes_up().filter(|node| node.app_support.builds_roots);
        let (draining, staying): (Vec<&Node>, Vec<&Node>) = able.partition(|node| node.draining);
        let builders = if staying.is_empty() { draining } else { staying };

        let failure = self.apps.roots.get(root).and_then(|root| root.failure.as_ref());
        let failures = failure.map_or(0, |failure| failure.count);
        builders.get((failures as usize).checked_rem(builders.len())?).copied()
    }

    /// Why a missing root file system that was requested at `since` will not become available: its build
    /// failed, or no node can build it.
    pub fn root_obstacle(&self, root: &RootSpec, since: Timestamp) -> Option<Message> {
        if self.root_archive(root).is_some() {
            return None;
        }

        let failure = self.apps.roots.get(root).and_then(|root| root.failure.as_ref());
        match failure.filter(|failure| failure.at >= since) {
            Some(RootFailure { why, .. }) => Some(message::runtime_build_failed(root, why)),
            None if self.builder_of(root).is_none() => Some(message::runtime_lacks_builder(root)),
            None => None,
        }
    }

    /// The root file system that the city has yet to build before any node can start the application's next release.
    pub fn awaited_root(&self, app: AppRecord<'_>) -> Option<RootSpec> {
        let program = &app.status.releases.get(&app.status.next?)?.template.program;
        let root = program.root_spec()?;
        if root.recipe().is_none() || self.level < Level::FOURTH {
            return None;
        }

        let home = app.spec.template.local_share().and_then(|share| self.server_of(share));
        let mut nodes = self.nodes_up().filter(|node| home.is_none_or(|home| home == node.id));
        let serves = |node: &Node| node.app_support.serves(program);

        // If every server has the runtime installed, no root file system is built. The release is then only
        // waiting for a server that is down.
        let is_served =
            nodes.any(serves) || (self.sandbox_nodes().any(serves) && self.sandbox_nodes().all(serves));
        if is_served || self.root_archive(&root).is_some() { None } else { Some(root) }
    }

    /// Whether an instance of the live release runs code that has been updated since it started.
    pub fn is_app_outdated(&self, app: AppRecord<'_>) -> bool {
        let Some((number, live)) = app.status.live.and_then(|live| app.status.releases.get_key_value(&live))
        else {
            return false;
        };

        let newest = self.archive_for(&live.template.program);
        let is_outdated = |(epoch, instance): (Epoch, &Instance)| match newest {
            Some(newest) => instance.root() != Some(newest),
            None => {
                self.nodes.get(&instance.node).is_some_and(|node| node.app_support.outdated.contains(&epoch))
            }
        };
        live.template.program.runtime != Runtime::Oci && app.status.web_of(*number).any(is_outdated)
    }

    /// Whether a running member uses an older revision of its root file system than the city has, or still
    /// uses its node's packages.
    pub fn is_database_outdated(&self, database: &Database, status: &DatabaseStatus) -> bool {
        let Some(newest) = self.root_digest(&database.recipe().into()) else { return false };
        status.members.values().any(|member| {
            matches!(member.phase, MemberPhase::Serving | MemberPhase::Following)
                && member.health.root != Some(newest)
                && !status.is_dormant
        })
    }

    /// Why a database's update is not complete. Members that do not run count only during a requested update;
    /// at other times they are a health problem instead.
    pub fn update_obstacle(
        &self,
        database: &Database,
        status: &DatabaseStatus,
        now: Timestamp,
    ) -> Option<UpdateObstacle> {
        if status.is_dormant {
            return None;
        }

        let newest = self.root_digest(&database.recipe().into())?;
        let members: Vec<&Member> = self.nodes_up().filter_map(|node| status.members.get(&node.id)).collect();
        if members.iter().any(|member| member.health.refused_root == Some(newest)) {
            return Some(UpdateObstacle::Refused);
        }

        let requested = self.settings.update_request(now)?;
        let is_recent = |member: &Member| now.since_ms(member.since.max(requested)) < RESTART_MS_MAX;
        if members.iter().any(|member| member.phase == MemberPhase::Failing && !is_recent(member)) {
            return Some(UpdateObstacle::Failing);
        }

        let is_down = |member: &Member| matches!(member.phase, MemberPhase::Starting | MemberPhase::Failing);
        if members.iter().any(|member| is_down(member) && is_recent(member)) {
            return Some(UpdateObstacle::Restarting);
        }
        None
    }

    /// Whether the archive must be copied to every node that runs sandboxes, because database members do not
    /// fetch archives themselves.
    pub fn is_archive_for_all(&self, archive: ImageId) -> bool {
        let is_engine = |name: &str| Recipe::of_engine(name).is_some();
        let mut added = self.app_settings().roots.iter();
        if added.any(|(name, root)| root.archive == archive && is_engine(name.as_str())) {
            return true;
        }

        let mut built = self.apps.roots.values().filter_map(|root| root.revision);
        built.any(|revision| revision.archive == archive)
    }
}
