//! The city's [roots](scp_model::unit::root) on this node: builds those that are due, and keeps those in use ready to start.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use scp_model::{
    Actor, Command, Digest, ImageId, NodeId, Report, Unit,
    database::Database,
    fact::ReportBatch,
    unit::root::{self, Recipe, RootOutcome, RootRevision, RootSpec},
};
use scp_sandbox::Root;
use scp_state::State;
use tokio::{sync::watch, time::Instant};
use tokio_util::io::ReaderStream;

use super::Applications;
use crate::{
    consensus::{freshness, proposer::Proposer},
    startup::services::Service,
};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Delay for changes to settle. A server that has just joined reports its packages in several steps.
const SETTLE: Duration = Duration::from_secs(2);
/// Time limit that allows for a slow mirror. A build that makes no progress ends much sooner.
const BUILD_WITHIN: Duration = Duration::from_secs(6 * 3600);
/// Name of the file in the data directory that lists the Debian packages which the city depends on. Our apt hook reads it.
const NEEDED_PACKAGES: &str = "needed-packages";

pub(super) struct RootBuilder {
    pub(super) apps: Arc<Applications>,
    pub(super) proposer: Proposer,
    pub(super) fresh: watch::Receiver<Option<Instant>>,
}

impl RootBuilder {
    fn next_due(&self) -> Option<RootSpec> {
        let state = self.proposer.published.state();
        if !freshness::is_caught_up(&self.fresh) {
            return None;
        }

        let is_mine =
            |root: &RootSpec| state.builder_of(root).is_some_and(|builder| builder.id == self.proposer.me());
        state.roots_due(self.proposer.clock.now()).into_iter().find(is_mine)
    }

    async fn build(&self, root: &RootSpec) -> io::Result<RootOutcome> {
        let state = self.proposer.published.state();
        let mirror = state.app_settings().registries.debian.as_deref();
        let build = self.apps.instances.root_build(root, mirror).await?;
        let versions = build.versions().await?;
        let known = state.apps.roots.get(root).and_then(|root| root.revision);
        if known.is_some_and(|known| known.versions == versions) && state.root_archive(root).is_some() {
            return Ok(RootOutcome::Unchanged);
        }

        tracing::info!(%root, "building a runtime from Debian's packages");
        let bytes = ReaderStream::with_capacity(tokio::fs::File::from_std(build.build().await?), 1 << 20);
        let archive = ImageId(uuid::Uuid::now_v7());
        let content = self.apps.images.take_disk(archive, bytes).await.map_err(io::Error::other)?;
        Ok(RootOutcome::Built { revision: RootRevision { archive, versions }, content })
    }
}

impl Service for RootBuilder {
    const NAME: &str = "runtime-builds";
    const DEADLINE: Duration = BUILD_WITHIN.saturating_mul(2);

    async fn reconcile(&mut self) -> Result<()> {
        let Some(root) = self.next_due() else { return Ok(()) };
        tokio::time::sleep(SETTLE).await;
        if self.next_due().as_ref() != Some(&root) {
            return Ok(());
        }

        let built = tokio::time::timeout(BUILD_WITHIN, self.build(&root)).await;
        let built = built.unwrap_or_else(|_| Err(io::Error::other("it took too long")));
        let outcome = built.unwrap_or_else(|error| {
            tracing::warn!(%root, %error, "a runtime cannot be built");
            RootOutcome::Failed(error.to_string())
        });

        let node = self.proposer.me();
        let batch = Command::Report(ReportBatch { node, reports: vec![Report::Root { root, outcome }] });
        Ok(self.proposer.command(Actor::Node(node), batch).await?.result?)
    }

    async fn wait(&mut self) {
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}

/// Service that unpacks the root file systems in use before a failover needs them, and gives each a named
/// symlink.
pub(super) struct RootLinks {
    pub(super) apps: Arc<Applications>,
    pub(super) proposer: Proposer,
    /// The state at the last reconciliation, if that succeeded. Used to skip the work while nothing relevant changes.
    pub(super) settled: Option<Arc<State>>,
}

impl RootLinks {
    /// Unpacks a root file system, and links it under its name unless it has additional packages.
    async fn unpack_and_link(&self, state: &State, root: &RootSpec, links: &Path) -> Result<()> {
        let Some(tree) = self.unpack(state, root).await? else { return Ok(()) };
        if root.packages.is_empty() {
            link_checked(links, root.name.as_str(), &tree)?;
        }
        Ok(())
    }

    /// Unpacks a root file system and returns its directory, or `None` if its archive is not on this node yet.
    async fn unpack(&self, state: &State, root: &RootSpec) -> Result<Option<PathBuf>> {
        let image = state.root_archive(root).and_then(|id| state.compute.images.get(&id));
        let Some(image) = image.filter(|image| image.holders().any(|node| node == self.proposer.me())) else {
            return Ok(None);
        };

        let apps = &self.apps;
        let digest = image.content.digest;
        if let Some(tree) = apps.instances.unpacked_root(digest) {
            return Ok(Some(tree));
        }

        apps.images.verify_base(digest).await?;
        Ok(Some(apps.instances.unpack_root(digest, &apps.archive_file(digest)).await?))
    }
}

impl Service for RootLinks {
    const NAME: &str = "runtimes";
    const DEADLINE: Duration = Duration::from_secs(3600);

    async fn reconcile(&mut self) -> Result<()> {
        let state = self.proposer.published.state();
        if self.settled.as_ref().is_some_and(|settled| state.has_machines_of(settled)) {
            return Ok(());
        }

        let links = self.apps.databases.roots();
        let in_use = state.roots_in_use();
        let needed = needed_packages(&state, self.proposer.me(), &in_use);

        let path = self.apps.databases.data.with_file_name(NEEDED_PACKAGES);
        let mut outcome = Ok(());
        if fs::read_to_string(&path).unwrap_or_default() != needed {
            let written =
                tokio::task::spawn_blocking(move || scp_host::file::replace(&path, needed.as_bytes()));
            outcome = written.await?.context("cannot record the packages that apt has to keep");
        }

        for root in &in_use {
            let linked = self.unpack_and_link(&state, root, &links).await;
            outcome = outcome.and(linked.with_context(|| format!("cannot unpack the runtime {root}")));
        }

        let is_wanted = |name: &str| {
            in_use.iter().any(|root| root.name.as_str() == name && state.root_archive(root).is_some())
        };
        for entry in fs::read_dir(&links).into_iter().flatten().flatten() {
            if !is_wanted(entry.file_name().to_string_lossy().trim_end_matches(Root::REFUSED)) {
                fs::remove_file(entry.path())?;
            }
        }

        self.settled = outcome.is_ok().then_some(state);
        outcome
    }

    async fn wait(&mut self) {
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}

/// Points the symlink `name` at an unpacked root file system. If the tree lacks its database engine, it is linked under
/// a name that marks it as refused, so that database members keep their current binaries and report the problem.
fn link_checked(links: &Path, name: &str, tree: &Path) -> io::Result<()> {
    let refused = format!("{name}{}", Root::REFUSED);
    let is_linked = Root::named(links, name).is_some_and(|root| root.tree == tree);
    if !is_linked && Recipe::of_engine(name).is_some_and(|recipe| lacks_engine(recipe, tree)) {
        return link(links, &refused, tree);
    }
    let _ = fs::remove_file(links.join(refused));
    link(links, name, tree)
}

fn lacks_engine(recipe: &Recipe, tree: &Path) -> bool {
    let Some(program) = recipe.engine_program() else { return false };
    let path = tree.join(root::DPKG_STATUS);
    let is_file = path.symlink_metadata().is_ok_and(|metadata| metadata.is_file());
    let status = if is_file { fs::read_to_string(path).unwrap_or_default() } else { String::new() };
    tree.join(program).symlink_metadata().is_err() || recipe.other_version(&status).is_some()
}

fn link(links: &Path, name: &str, tree: &Path) -> io::Result<()> {
    let path = links.join(name);
    let new = links.join(".new");

    if fs::read_link(&path).is_ok_and(|target| target == tree) {
        return Ok(());
    }

    scp_host::file::make_dir(links)?;
    let _ = fs::remove_file(&new);
    symlink(tree, &new)?;
    fs::rename(new, path)
}

impl Applications {
    /// The digests of the root file systems that must stay unpacked: the current revisions, and those that a
    /// database runs or is about to run.
    pub(super) fn kept_roots(&self, state: &State) -> BTreeSet<Digest> {
        let links = fs::read_dir(self.databases.roots()).into_iter().flatten().flatten();
        let linked = links.filter_map(|entry| Some(Root { tree: fs::read_link(entry.path()).ok()? }));
        let used =
            linked.chain(self.databases.sandboxes().roots()).filter_map(|root| root.digest()?.parse().ok());
        used.chain(state.roots_in_use().iter().filter_map(|root| state.root_digest(root))).collect()
    }
}

/// The recipe of the software that a workload takes from this node's own packages, because it has no root.
fn host_recipe(state: &State, me: NodeId, unit: Unit) -> Option<&'static Recipe> {
    match unit {
        Unit::Instance(key) => {
            let instance = state.instance(key)?;
            if instance.root().is_some() {
                return None;
            }

            let release = state.app(key.app)?.status.releases.get(&instance.release)?;
            release.template.program.root_spec()?.recipe()
        }
        Unit::Member(id) => {
            let status = state.storage.databases.get(&id)?;
            if status.is_dormant || status.members.get(&me)?.health.root.is_some() {
                return None;
            }

            Some(state.spec_of::<Database>(id)?.recipe())
        }
        Unit::Vm(_) | Unit::Replica(_) | Unit::Head(_) => None,
    }
}

/// Lists the packages installed on this node that the city depends on, one per line with name, version and
/// runtime.
fn needed_packages(state: &State, me: NodeId, in_use: &BTreeSet<RootSpec>) -> String {
    let Some(node) = state.nodes.get(&me) else { return String::new() };
    let running = state.units_on(me).filter_map(|unit| host_recipe(state, me, unit));
    let unbuilt =
        in_use.iter().filter(|root| state.root_archive(root).is_none()).filter_map(RootSpec::recipe);

    let line = |recipe: &Recipe| {
        let package = root::packages(recipe.software, recipe.version).into_iter().next().unwrap_or_default();
        format!("{package} {} {}\n", recipe.version, recipe.name())
    };
    let lines: BTreeSet<String> =
        running.chain(unbuilt).filter(|root| state.node_has(node, root)).map(line).collect();
    lines.into_iter().collect()
}
