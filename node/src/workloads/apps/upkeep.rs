//! Gives instances the city's mail relay, proxy and CA, notices new and updated packages, and deletes what nothing needs any more.

use std::{
    collections::BTreeSet,
    sync::{Arc, PoisonError},
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result};
use scp_host::replaced::packages_changed_at;
use scp_model::{
    Actor, Command, Digest, Kind, Level, NodeId, Report, ResourceId, Unit,
    app::order::{InstanceFact, InstanceRun},
    fact::ReportBatch,
};
use scp_state::State;
use tokio::{sync::watch, task::JoinSet, time::Instant};

use super::{Applications, find_support};
use crate::{
    consensus::{freshness, machine::Published, proposer::Proposer},
    identity::issuer::Issuer,
    startup::services::Service,
};

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
const CLEAN_INTERVAL: Duration = Duration::from_secs(30);
/// Progress counts if it is younger than this.
const PROGRESS_WITHIN: Duration = Duration::from_secs(300);

pub(super) struct Upkeep {
    apps: Arc<Applications>,
    me: NodeId,
    proposer: Arc<Proposer>,
    published: Published,
    fresh: watch::Receiver<Option<Instant>>,
    issuer: Arc<Issuer>,
    /// Time of the last cleanup; `None` if there was none since `scpd` started.
    cleaned_at: Option<Instant>,
    ca_pem: Option<String>,
    packages_changed_at: Option<SystemTime>,
    /// The task that forwards builds' requests to the outbound proxy. Empty until such a proxy is configured.
    build_proxy: JoinSet<()>,
}

impl Upkeep {
    pub(super) fn new(
        apps: Arc<Applications>,
        proposer: &Proposer,
        fresh: watch::Receiver<Option<Instant>>,
        issuer: Arc<Issuer>,
    ) -> Self {
        let me = proposer.me();
        let published = proposer.published.clone();
        let proposer = Arc::new(proposer.clone());
        *scp_host::lock(&apps.proposer) = Arc::downgrade(&proposer);
        Self {
            apps,
            me,
            proposer,
            published,
            fresh,
            issuer,
            cleaned_at: None,
            ca_pem: None,
            packages_changed_at: None,
            build_proxy: JoinSet::new(),
        }
    }

    fn publish_settings(&mut self, state: &State) -> std::io::Result<()> {
        let proxy = scp_host::outbound::proxy();
        if proxy.is_some() && self.build_proxy.is_empty() {
            let listener = self.apps.instances.listen_for_builds()?;
            self.build_proxy.spawn(super::build_proxy::serve(
                listener,
                self.apps.clone(),
                self.published.clone(),
            ));
        }

        let authorities = self.ca_pem.iter().chain(proxy.iter().flat_map(|proxy| &proxy.authority));
        let authorities = authorities.chain(state.app_settings().trusted_cas.values());
        let ca_pem = authorities.map(String::as_str).collect::<Vec<_>>().join("\n");
        let mail = state.app_settings().mail.clone();
        let proxy_exceptions = proxy.map(|proxy| proxy.exceptions);
        self.apps.instances.set_city(&scp_app::City { mail, ca_pem, proxy_exceptions })
    }

    fn publish_activity(&self, state: &State) -> std::io::Result<()> {
        let active = state.units_on(self.me).filter_map(|unit| match unit {
            Unit::Instance(key) if !state.is_instance_quiet(key) && !state.is_instance_unconfirmed(key) => {
                Some(key)
            }
            _ => None,
        });
        self.apps.instances.set_active(&active.collect())
    }

    /// Reports the starts and release commands that have made progress, so that the scheduler does not abandon them.
    async fn renew_starts(&self, state: &State) {
        let now = self.proposer.clock.now();
        let mut reports = Vec::new();
        for unit in state.units_on(self.me) {
            if let Unit::Instance(key) = unit
                && state.instance(key).is_some_and(|instance| instance.may_renew_start(now))
                && self.apps.instances.has_progressed(key, PROGRESS_WITHIN)
            {
                reports.push(Report::Instance(InstanceFact { key, run: InstanceRun::Starting }));
            }
        }
        if reports.is_empty() || state.level < Level::FIFTH {
            return;
        }

        // Ignore errors: the next cleanup repeats the report, minutes before the time limit.
        let batch = Command::Report(ReportBatch { node: self.me, reports });
        let _ = Box::pin(self.proposer.command(Actor::Node(self.me), batch)).await;
    }

    /// Connects starting instances to their networks, because the previous `scpd` may have exited between
    /// starting an instance and connecting it.
    async fn connect_starting(&self, state: &State) -> Result<()> {
        let starting =
            self.apps.instance_facts().await?.into_iter().filter(|fact| fact.run == InstanceRun::Starting);
        let ports: Vec<ResourceId> = starting.filter_map(|fact| state.instance(fact.key)?.port).collect();
        for port in ports {
            self.apps.networks_with(port).await?.plug(port).await?;
        }
        Ok(())
    }

    /// The archives of each application's live release and of the one before it stay unpacked, for a fast rollback.
    fn kept_archives(&self, state: &State) -> BTreeSet<Digest> {
        let releases = state.apps().flat_map(|app| {
            app.status.releases.values().rev().filter(|release| release.phase.was_live()).take(2)
        });
        let images = releases
            .flat_map(|release| [release.code, release.root])
            .filter_map(|id| state.compute.images.get(&id?));
        images
            .filter(|image| image.replicas.contains_key(&self.me))
            .map(|image| image.content.digest)
            .collect()
    }
}

impl Service for Upkeep {
    const NAME: &str = "app-upkeep";

    async fn reconcile(&mut self) -> Result<()> {
        if !freshness::is_caught_up(&self.fresh) {
            return Ok(());
        }

        let state = self.published.state();
        if self.ca_pem.as_ref().is_none_or(|pem| crate::identity::issuer::is_replaced(&state, pem)) {
            self.ca_pem = self.issuer.directory.load_https()?.map(|https| https.authority_pem());
        }
        if state.resources_of(Kind::AppSettings).next().is_some() {
            self.publish_settings(&state).context("instances get no settings")?;
            self.publish_activity(&state).context("quiet instances are not activated")?;
        }

        if self.cleaned_at.is_some_and(|at| at.elapsed() < CLEAN_INTERVAL) {
            return Ok(());
        }

        let is_first_cleanup = self.cleaned_at.is_none();
        self.cleaned_at = Some(Instant::now());
        self.renew_starts(&state).await;
        if is_first_cleanup {
            self.connect_starting(&state).await?;
        }

        // Remove logs from a node where their project's policy forbids them, because logs are project data too.
        let owners = state
            .log_owners()
            .filter(|owner| state.nodes.get(&self.me).is_none_or(|me| state.may_log_on(owner, me)));
        let owners = owners.map(|owner| owner.id).collect();
        let archives = self.kept_archives(&state);
        let apps = self.apps.clone();

        let packages_changed_at = packages_changed_at();
        let has_new_packages = self.packages_changed_at != packages_changed_at;
        self.packages_changed_at = packages_changed_at;

        let cleaned = tokio::task::spawn_blocking(move || {
            let mut support = find_support();
            if has_new_packages || !apps.support().outdated.is_empty() {
                support.outdated = apps.instances.outdated().unwrap_or_default();
            }
            *apps.support.lock().unwrap_or_else(PoisonError::into_inner) = support;

            let archives_and_roots = &archives | &apps.kept_roots(&state);
            apps.instances.retain(&owners, &archives_and_roots)
        });
        cleaned.await?.context("what deleted applications have left cannot be removed")
    }

    async fn wait(&mut self) {
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}
