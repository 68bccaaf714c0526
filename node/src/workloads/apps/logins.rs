//! Searches the instances on this node for the database logins that they state, and records what the database proxy has seen.
//!
//! An instance is searched when it becomes healthy, and whenever it uses an unknown login. That client waits for the result.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

use anyhow::Result;
use scp_agent::logins::clients;
use scp_app::LoginSearch;
use scp_database::proxy::seen_logins;
use scp_model::{
    Actor, Command, Epoch, Level, ResourceId,
    app::{
        InstanceKey,
        logins::{LoginScan, SeenLogins},
    },
    command::NoteLogins,
    database::Database,
};
use scp_state::{State, apps::AppRecord};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::Applications;
use crate::{consensus::proposer::Proposer, identity::secrets, startup::services::Service};

const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which reports are looked at again while their application's previous update is running.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
/// Pause after each update of an application, because visitors can cause any number of unknown logins.
const PAUSE: Duration = Duration::from_millis(300);
/// A search that takes longer is probably blocked on a share.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct DatabaseLogins {
    apps: Arc<Applications>,
    proposer: Proposer,
    /// The proxy's reports that no update has taken yet, by application.
    reports: BTreeMap<ResourceId, SeenLogins>,
    /// Each application has its own update, so that a slow share delays no other. It returns the reports that it could not record.
    updates: BTreeMap<ResourceId, AbortOnDropHandle<Option<SeenLogins>>>,
    /// The instances that have been searched while they were healthy.
    searched: BTreeSet<InstanceKey>,
}

impl DatabaseLogins {
    pub(super) fn new(apps: Arc<Applications>, proposer: Proposer) -> Self {
        Self { apps, proposer, reports: BTreeMap::new(), updates: BTreeMap::new(), searched: BTreeSet::new() }
    }

    async fn collect_finished_updates(&mut self) -> Result<()> {
        let (finished, running): (BTreeMap<_, _>, BTreeMap<_, _>) =
            mem::take(&mut self.updates).into_iter().partition(|(_, update)| update.is_finished());
        self.updates = running;

        for (app, update) in finished {
            if let Some(unrecorded) = update.await? {
                self.reports.entry(app).or_default().merge(unrecorded);
                self.searched.retain(|key| key.app != app);
            }
        }

        Ok(())
    }
}

impl Service for DatabaseLogins {
    const NAME: &str = "database-logins";

    async fn reconcile(&mut self) -> Result<()> {
        self.collect_finished_updates().await?;
        let state = self.proposer.published.state();
        let me = self.proposer.me();
        let checks_logins = |app: &AppRecord<'_>| {
            let mut bindings = app.spec.template.databases.iter();
            state.level >= Level::FIFTH
                && bindings.any(|(engine, binding)| app.login_check(*engine, binding).is_some())
        };
        self.reports.retain(|app, _| {
            state.app(*app).is_some_and(|app| !app.resource.is_trashed() && checks_logins(&app))
        });
        self.searched.retain(|key| state.instance(*key).is_some());

        for app in state.apps().filter(checks_logins) {
            let id = app.resource.id;
            if self.updates.contains_key(&id) {
                continue;
            }
            let healthy = clients(app, me).filter(|(_, instance)| instance.is_healthy());
            let healthy: Vec<InstanceKey> =
                healthy.map(|(epoch, _)| InstanceKey { app: id, epoch }).collect();
            let has_new_instance = healthy.iter().any(|key| !self.searched.contains(key));
            let may_tighten = !healthy.is_empty() && app.may_tighten_logins(self.proposer.clock.now());
            if !has_new_instance && !may_tighten && !self.reports.contains_key(&id) {
                continue;
            }

            self.searched.extend(healthy);
            let seen = self.reports.remove(&id).unwrap_or_default();
            let update = Update { apps: self.apps.clone(), proposer: self.proposer.clone(), app: id, seen };
            self.updates.insert(id, AbortOnDropHandle::new(tokio::spawn(update.run())));
        }
        Ok(())
    }

    async fn wait(&mut self) {
        let wait_max = if self.reports.is_empty() { IDLE_INTERVAL } else { BUSY_INTERVAL };
        // The proxy runs only in a city with databases, and its own service reports its failures.
        let Ok(Ok(reports)) = timeout(IDLE_INTERVAL * 2, seen_logins(&self.apps.databases, wait_max)).await
        else {
            return sleep(wait_max).await;
        };

        for (app, seen) in reports {
            self.reports.entry(app).or_default().merge(seen);
        }
    }
}

/// One round of searches in an application, with the command that records them.
struct Update {
    apps: Arc<Applications>,
    proposer: Proposer,
    app: ResourceId,
    seen: SeenLogins,
}

impl Update {
    /// Returns the reports if they have to be recorded again.
    async fn run(self) -> Option<SeenLogins> {
        let state = self.proposer.published.state();
        let app = state.app(self.app)?;
        // Record an installer's login without a search, because instances on other nodes refuse it until then.
        let is_urgent = !self.seen.installed.is_empty() && self.seen.attempts.is_empty();
        let scans = if is_urgent { BTreeMap::new() } else { self.search(&state, app).await };

        let is_recorded = self.record(scans).await.is_ok();
        sleep(if is_recorded { PAUSE } else { IDLE_INTERVAL }).await;
        if is_recorded { None } else { Some(self.seen) }
    }

    /// Proposes what the state does not have yet.
    async fn record(&self, scans: BTreeMap<u64, LoginScan>) -> Result<()> {
        // Seal the fingerprints first, because only their sealed forms compare with the state's.
        let node = self.proposer.me();
        let note = NoteLogins { node, app: self.app, scans, seen: self.seen.clone() };
        let clear = Command::NoteLogins(Box::new(note));
        let mut command = secrets::sealed(&self.proposer, &clear).await?.unwrap_or(clear);

        let state = self.proposer.published.state();
        if let Command::NoteLogins(note) = &mut command
            && let Some(app) = state.app(self.app)
        {
            note.scans.retain(|release, scan| app.status.logins.scans.get(release) != Some(scan));
            if !note.scans.is_empty() || self.is_news(app, &note.seen) {
                self.proposer.command(Actor::Node(node), command).await?;
            }
        }
        Ok(())
    }

    fn is_news(&self, app: AppRecord<'_>, seen: &SeenLogins) -> bool {
        let now = self.proposer.clock.now();
        let accepted = app.accepted_logins();
        let mut missing = seen.attempts.iter().map(|attempt| accepted.missing(attempt));
        let starts_observation = app.observed_bindings().next().is_some()
            && app.status.logins.observed_since.is_none()
            && !seen.attempts.is_empty();

        starts_observation
            || !seen.installed.is_empty()
            || missing.any(|attempt| !attempt.is_empty() && app.is_new_attempt(&attempt, now))
            || app.may_tighten_logins(now)
    }

    /// Searches each release that runs on this node, in a healthy instance if it has one.
    async fn search(&self, state: &State, app: AppRecord<'_>) -> BTreeMap<u64, LoginScan> {
        let mut instances: Vec<_> = clients(app, self.proposer.me()).collect();
        instances.sort_by_key(|(_, instance)| !instance.is_healthy());

        let mut scans = BTreeMap::new();
        let mut complete = BTreeSet::new();
        for (epoch, instance) in instances {
            if complete.contains(&instance.release) {
                continue;
            }
            let earlier = app.status.logins.scans.get(&instance.release).cloned();
            let scan = scans.entry(instance.release).or_insert_with(|| {
                earlier.unwrap_or(LoginScan { is_incomplete: true, ..LoginScan::default() })
            });
            let Some(new_scan) = self.search_instance(state, app, epoch).await else { continue };
            if instance.is_healthy() {
                *scan = new_scan;
                complete.insert(instance.release);
                continue;
            }

            // An instance that is starting may not have all its files yet, so its result removes nothing.
            let mut merged = scan.stated.clone();
            merged.logins.extend(new_scan.stated.logins);
            if merged.names.is_empty() {
                merged.names = new_scan.stated.names;
            }
            if merged.is_within_limit() {
                scan.stated = merged;
            }
        }
        scans
    }

    async fn search_instance(&self, state: &State, app: AppRecord<'_>, epoch: Epoch) -> Option<LoginScan> {
        let key = InstanceKey { app: self.app, epoch };
        let template = &app.status.releases.get(&state.instance(key)?.release)?.template;
        let databases =
            template.databases.values().filter_map(|binding| state.spec_of::<Database>(binding.database));
        let search = LoginSearch {
            own_variables: template.env.keys().cloned().collect(),
            jobs: app.spec.cron.iter().map(|(name, job)| (name.clone(), job.command.clone())).collect(),
            schemas: databases.flat_map(|database| &database.schemas).map(ToString::to_string).collect(),
        };

        match timeout(SEARCH_TIMEOUT, self.apps.instances.find_logins(key, search)).await.ok()? {
            Ok(scan) => Some(scan),
            Err(error) => {
                tracing::info!(app = %self.app, %error, "an instance was not searched for logins");
                None
            }
        }
    }
}
