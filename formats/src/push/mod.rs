//! The plan of a push's API requests, made without I/O. `scpctl app push` and `POST /v1/packages/{id}/deploy` both execute it.
//!
//! ```text
//!   Prepared + the existing application ─▶ Plan ─▶ Owner: databases, their users, shares ─▶ one AppChange ─▶ certificates
//! ```
//! Each step reuses what exists, so a push can be repeated after any failure.

mod composed;
mod earlier;
mod former_server;
mod mode;
mod needs;
mod recorded;
mod services;
mod version;

use std::collections::{BTreeMap, BTreeSet};

use scp_client::v1::{self, AppChange, AppMount};
use scp_model::{app::Scale, database::Engine};

pub(crate) use self::composed::settings_of_runtimes;
use self::recorded::Record;
pub use self::{
    composed::{total_memory_mib, variables_of_file},
    earlier::publishes_written_files,
    mode::{Mode, can_write, persistent_share_mib},
    recorded::RESETTABLE,
    services::{
        Binding, Owner, SHARE_SIZE_MIB, ShareStep, WantedDatabase, is_default_user, is_numbered,
        new_password, numbered,
    },
    version::check_runtime,
};
use crate::{
    Error, Finding, Instances, Needs, Prepared, Result, Settings,
    compose::is_composed,
    detect::requirement::Requirement,
    logins,
    restrictions::{Restriction, Scope},
    texts,
};

pub const NEEDS_PERSISTENCE: &str =
    "the city cannot run a Compose file until all of its servers are upgraded and one serves shares";

/// Why a push cannot continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub what: String,
    pub remedy: String,
}

/// How a package is run.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct Plan {
    /// The effective settings. Those stated for this push override those kept from earlier pushes, which
    /// override the detected ones.
    pub settings: Settings,
    pub program: v1::AppProgram,
    pub serving: v1::AppServing,
    /// The keys and sources of the settings that users have stated explicitly. The city stores them for later pushes.
    pub recorded: BTreeMap<String, String>,
    pub findings: Vec<Finding>,
    /// A line for each main setting of the application that changes.
    pub changes: Vec<String>,
    pub mode: Mode,
    /// The users as which the package logs in, if it may get a PostgreSQL database.
    #[serde(default)]
    pub database_users: BTreeSet<String>,
    /// What [`Self::select_version`] provides beside the version.
    #[serde(default)]
    pub needs: Needs,
    /// The language version that the package requires, for [`Self::select_version`].
    requirement: Option<Requirement>,
    is_version_stated: bool,
}

impl Plan {
    pub fn new(prepared: &Prepared, before: Option<&v1::App>) -> Result<Self> {
        if before.is_some_and(|before| is_composed(&before.program) != prepared.is_composed()) {
            return Err(Error::settings(texts::application_cannot_change_between_compose()));
        }

        if let Some(composition) = &prepared.composition {
            return Self::composed(prepared, composition, before);
        }

        let record = before.map(|before| Record::new(before, prepared)).transpose()?.unwrap_or_default();
        let prepared =
            &Prepared { stated: record.settings.clone().over(prepared.stated.clone()), ..prepared.clone() };
        let mut earlier = before.map(|before| earlier::settings(before, prepared)).unwrap_or_default();
        earlier.retain_recorded(|key| !record.is_dropped(key));

        let found = prepared.detect(&earlier)?;
        let stated = prepared.stated.clone().over(earlier);
        check_restrictions(&found.restrictions, prepared, before)?;

        let overlays = stated.overlays.keys().cloned().collect();
        let program = found.program(&stated);
        let serving = program.serving.clone().unwrap_or_default().into();
        let program = v1::AppProgram { overlays, ..v1::AppProgram::from(&program) };
        let mut changes =
            before.map(|before| earlier::changes(&before.program, &program)).unwrap_or_default();
        changes.extend(record.summary());

        let recorded = record.kept.into_iter().chain(prepared.origins.clone()).collect();
        let mut settings = found.settings_under(&stated);
        let mode = Mode::of(prepared, &program, before);
        if mode == Mode::Persistent
            && let Some(before) = before
        {
            if publishes_written_files(&before.program, &program)
                && !prepared.origins.contains_key("document_root")
            {
                return Err(Error::settings(
                    "this package would publish the files that the application has written, because its runtime or \
                     document root differs. Push under another --name. To publish them, state document_root in \
                     scp.toml. List them first: scpctl app diff NAME",
                ));
            }

            settings.shared = stated.shared;
            if prepared.stated.disposable == Some(true) {
                changes.push(texts::stays_persistent().colon(&"scpctl app mode NAME disposable").into());
            }
        }

        let is_version_stated =
            prepared.stated.runtime.as_ref().is_some_and(|runtime| runtime.root.is_some());
        let findings = found.findings;
        let requirement = found.requirement;

        let may_have_postgres = match &settings.databases {
            Some(databases) => databases.iter().any(|database| database.engine != Some(Engine::Mysql)),
            None => before
                .is_some_and(|app| app.databases.iter().any(|bound| bound.engine == Engine::Postgres.word())),
        };
        let database_users = if may_have_postgres {
            logins::users_in(&prepared.package, &settings.env)
        } else {
            BTreeSet::new()
        };

        let mut plan = Self {
            settings,
            program,
            serving,
            recorded,
            findings,
            changes,
            mode,
            database_users,
            needs: found.needs,
            requirement,
            is_version_stated,
        };

        plan.replace_former_server(prepared, before)?;
        Ok(plan.with_workers(before))
    }

    /// Adapts the plan for a city, or a client, that does not support persistent applications. The plan for a
    /// Compose file is left unchanged, because such an application is always persistent.
    #[must_use]
    pub fn without_new_persistence(mut self) -> Self {
        if self.is_newly_persistent() && !self.is_composed() {
            self.mode = Mode::Disposable;
            let workers = std::mem::take(&mut self.program.services).into_keys();
            for name in workers {
                self.changes.push(String::from(texts::not_started_because_workers_need(&name)));
            }
        }
        self
    }

    fn is_newly_persistent(&self) -> bool {
        matches!(self.mode, Mode::NewPersistent { .. })
    }

    /// Returns the mounts of shared directories. A new persistent application gets none, because it keeps all
    /// of its files anyway.
    pub fn mounts(&self, owner: &Owner<'_>, before: Option<&v1::App>) -> Vec<AppMount> {
        let shared = if self.is_newly_persistent() { None } else { self.settings.shared.as_deref() };
        owner.mounts(shared.unwrap_or_default(), before.map_or(&[], |before| &before.mounts))
    }

    /// The names of the shares that have to exist.
    pub fn shares(&self, owner: &Owner<'_>, before: Option<&v1::App>) -> BTreeSet<String> {
        let persistent = if self.is_newly_persistent() {
            Some(owner.own_share())
        } else {
            before.and_then(|before| before.persistent_share.clone())
        };
        self.mounts(owner, before).into_iter().map(|mount| mount.share).chain(persistent).collect()
    }

    /// The size of the application's own share, or `None` for the default or its current size.
    pub fn share_size_mib(&self) -> Option<u64> {
        match self.mode {
            Mode::NewPersistent { share_mib } => self.settings.share_size_mib.or(Some(share_mib)),
            Mode::Disposable | Mode::Persistent => self.settings.share_size_mib,
        }
    }

    /// Whether [`Self::share_size_mib`] is only an estimate, from which the share grows. Release 0.4 refuses to be told so.
    pub fn share_grows(&self, owner: &Owner<'_>) -> bool {
        self.settings.share_size_mib.is_none() && owner.city.private_shares
    }

    /// The capacity that a new application needs apart from its databases. An existing application needs more
    /// only for larger instances.
    pub fn demand(&self, name: &str, before: Option<&v1::App>) -> v1::CapacityQuery {
        if let Some(before) = before {
            let present = total_memory_mib(&before.program, before.memory_mib, None);
            let wanted = self.memory_mib(Some(before));
            let grows = wanted > present;
            let instance_memory_mib = if grows { wanted } else { 0 };
            let resized_app = grows.then(|| name.to_owned());
            return v1::CapacityQuery { instance_memory_mib, resized_app, ..v1::CapacityQuery::default() };
        }

        let settings = &self.settings;
        let is_persistent = self.is_newly_persistent();
        let has_share =
            is_persistent || settings.shared.iter().flatten().any(|directory| directory.share.is_none());
        let default_instances = if is_persistent { 1 } else { Scale::default().max };
        let (_, max_instances) = bounds(settings.instances);
        let instances = max_instances.unwrap_or(default_instances);

        v1::CapacityQuery {
            share_mib: if has_share { self.share_size_mib().unwrap_or(SHARE_SIZE_MIB) } else { 0 },
            instances: instances.into(),
            instance_memory_mib: self.memory_mib(None),
            needs_build: self.program.needs_build,
            ..v1::CapacityQuery::default()
        }
    }

    /// The change of the application, without its package and bindings.
    ///
    /// Routes are only added, since others may have been added by hand; an empty list removes all, the default one included.
    /// Stated cron jobs replace all others.
    pub fn into_change(self, owner: &Owner<'_>, before: Option<&v1::App>) -> AppChange {
        let mounts = self.mounts(owner, before);
        let is_new = self.is_newly_persistent();
        let inherited_directories = match &self.settings.shared {
            Some(guessed) if is_new => guessed.iter().map(|directory| directory.path.clone()).collect(),
            _ => Vec::new(),
        };
        let Self { settings, program, serving, recorded, .. } = self;
        let (min_instances, max_instances) = bounds(settings.instances);

        let is_dropped = |name: &&String| {
            settings.cron.as_ref().is_some_and(|jobs| !jobs.iter().any(|job| job.name.as_str() == *name))
        };
        let remove_cron =
            before.iter().flat_map(|before| before.cron.keys()).filter(is_dropped).cloned().collect();
        let jobs = settings.cron.into_iter().flatten();
        let has_no_route = settings.routes.as_ref().is_some_and(Vec::is_empty);

        let own_routes = |app: &v1::App| {
            // Leave out the default route, which is the last in the list.
            app.routes[..app.routes.len().saturating_sub(app.default_route.into())].to_vec()
        };
        let dropped = before.into_iter().flat_map(variables_of_file).map(|name| (name, None));

        let packages = settings.packages.unwrap_or_default();
        let involves_packages =
            !packages.is_empty() || before.is_some_and(|before| !before.packages.is_empty());

        AppChange {
            program: Some(program),
            packages: involves_packages.then_some(packages),
            mounts: Some(mounts),
            persistent_share: is_new.then(|| owner.own_share()),
            inherited_directories,
            serving: Some(serving),
            stated: Some(recorded),
            env: dropped.chain(settings.env.into_iter().map(|(name, value)| (name, Some(value)))).collect(),
            memory_mib: settings.memory_mib,
            vcpus: settings.vcpus,
            min_instances,
            max_instances,
            running: Some(true),
            add_routes: settings.routes.unwrap_or_default(),
            remove_routes: match before {
                Some(before) if has_no_route => own_routes(before),
                _ => Vec::new(),
            },
            default_route: has_no_route.then_some(false),
            cron: jobs
                .map(|job| {
                    (job.name.to_string(), v1::CronJob { schedule: job.schedule, command: job.command })
                })
                .collect(),
            remove_cron,
            ..AppChange::default()
        }
    }
}

/// Refuses a package whose former web server restricted something that would be public here.
fn check_restrictions(all: &[Restriction], prepared: &Prepared, before: Option<&v1::App>) -> Result<()> {
    let is_lost = |restriction: &&Restriction| match restriction.scope {
        Scope::Path { .. } => false,
        Scope::Site => !prepared.is_staff_only(before),
        Scope::Unknown | Scope::Missing(_) => true,
    };
    match all.iter().find(is_lost) {
        Some(lost) => Err(Error::settings(lost.finding().to_string())),
        None => Ok(()),
    }
}

/// Converts the minimum and maximum number of instances for the API. A count above 255 becomes 255, which the
/// API refuses as too large.
pub fn bounds(instances: Option<Instances>) -> (Option<u8>, Option<u8>) {
    let narrow = |count| u8::try_from(count).unwrap_or(u8::MAX);
    instances.map(|instances| (narrow(instances.min), narrow(instances.max))).unzip()
}

/// Where the certificate of a route's host comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateSource {
    Existing,
    Wildcard,
    CityAuthority,
    /// The certificate has to be ordered by ACME.
    Acme,
}

impl CertificateSource {
    pub fn of(host: &str, existing: Option<&v1::Certificate>, city: &v1::AppSettings) -> Self {
        // Use the existing certificate, unless it was never issued and its last ACME order has failed.
        if existing.is_some_and(|certificate| certificate.issued.is_some() || certificate.failure.is_none()) {
            Self::Existing
        } else if city.wildcard.is_some()
            && host.split_once('.').is_some_and(|(_, parent)| parent == city.domain)
        {
            Self::Wildcard
        } else if city.acme_directory.is_none() {
            Self::CityAuthority
        } else {
            Self::Acme
        }
    }
}
