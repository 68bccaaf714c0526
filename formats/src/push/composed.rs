//! The plan for an application with several services: a Compose file's containers, or a Procfile's workers.
//!
//! The application's record of stated settings has `variables.SERVICE` with the names that the file has set, and each
//! option that a later push must repeat.

use std::collections::BTreeMap;

use scp_client::v1;
use scp_model::{
    app::{
        HealthKind, MEMORY_MIB, Program, Runtime,
        dockerfile::{DATABASE_HOST, IMAGE_PREFIX},
        service::COMPOSE_HEALTH_TIMEOUT_S,
    },
    unit::root::Software,
};

use super::{Mode, Plan, Refusal, mode::composed_share_mib};
use crate::{
    Error, Finding, Prepared, Result, Settings, Topic,
    advisor::{Observation, Severity},
    compose::{Composition, is_composed},
    dockerfile::is_dockerfile,
    texts,
};

impl Plan {
    pub(crate) fn composed(
        prepared: &Prepared,
        composition: &Composition,
        before: Option<&v1::App>,
    ) -> Result<Self> {
        let refusals = composition.findings.iter().filter(|finding| finding.severity == Severity::Blocker);
        let refusals: Vec<String> = refusals.map(|refusal| to_finding(refusal).to_string()).collect();
        let main_file = prepared.stated.compose.file.as_deref().unwrap_or_default();
        if !refusals.is_empty() {
            let file = if is_dockerfile(main_file) { "Dockerfile" } else { "Compose file" };
            return Err(Error::settings(format!(
                "the {file} cannot run as it is:\n  {}",
                refusals.join("\n  ")
            )));
        }

        check_settings(&prepared.stated, main_file)?;
        let mut recorded = repeated_options(&prepared.stated.compose, before)?;
        recorded.extend(composition.record.clone());

        for (service, name) in composition.env.keys().filter_map(|key| key.split_once('/')) {
            recorded.entry(format!("variables.{service}")).or_default().extend([name, " "]);
        }

        let earlier =
            before.and_then(|before| Program::try_from(&before.program).ok()).map(|program| program.health);
        let is_kept = |key: &str| !prepared.reset.iter().any(|reset| reset == key);
        let timeout_s = match &earlier {
            Some(check) if is_kept("health_timeout") => check.timeout_s,
            _ => COMPOSE_HEALTH_TIMEOUT_S,
        };
        let health = match earlier {
            Some(check) if check.kind != HealthKind::Process && is_kept("health") => Some(check.kind),
            _ => None,
        };

        let mut settings = prepared.stated.clone().over(Settings {
            runtime: Some(Runtime::Oci.into()),
            env: composition.env.clone(),
            databases: Some(composition.databases.managed.clone()),
            health,
            health_timeout_s: Some(timeout_s),
            ..Settings::default()
        });

        if composition.services.values().all(|service| service.http_port.is_none()) {
            settings.health = Some(HealthKind::Process);
        }

        let mut program = Program {
            needs_build: true,
            closed_paths: composition.closed_paths.clone(),
            ..Program::default()
        };
        settings.apply(&mut program);

        let services = composition.services.clone();
        let mut database_hosts = composition.databases.hosts.clone();
        if is_dockerfile(main_file)
            || database_hosts.is_empty() && before.is_some_and(uses_database_variables)
        {
            database_hosts.push(DATABASE_HOST.to_owned());
        }
        let program = v1::AppProgram { services, database_hosts, ..v1::AppProgram::from(&program) };
        let new = Mode::NewPersistent { share_mib: composed_share_mib(&prepared.package) };

        Ok(Self {
            settings,
            changes: before.map(|before| changes(&before.program, &program)).unwrap_or_default(),
            program,
            serving: v1::AppServing::default(),
            recorded,
            findings: composition.findings.iter().map(to_finding).collect(),
            mode: if before.is_some() { Mode::Persistent } else { new },
            database_users: Default::default(),
            needs: Default::default(),
            requirement: None,
            is_version_stated: false,
        })
    }

    pub fn is_composed(&self) -> bool {
        is_composed(&self.program)
    }

    /// Gives the program its Procfile's workers, or warns that it cannot have them.
    pub(super) fn with_workers(mut self, before: Option<&v1::App>) -> Self {
        let instances = self
            .settings
            .instances
            .map(|instances| instances.max)
            .or(before.map(|before| u32::from(before.max_instances)));
        let is_possible = self.mode != Mode::Disposable
            && instances.is_none_or(|count| count == 1)
            && self.program.runtime != Runtime::Oci.word()
            && self.settings.health != Some(HealthKind::Process);

        for (name, line) in &self.settings.workers {
            if is_possible {
                let command = Some(vec!["/bin/sh".to_owned(), "-c".to_owned(), line.clone()]);
                let worker = v1::AppService { command, restart: Some("always".into()), ..Default::default() };
                self.program.services.insert(name.clone(), worker);
                self.findings.push(Finding::new(
                    Topic::Command,
                    "Procfile",
                    texts::runs_beside_web_process(&name),
                ));
            } else {
                let reason = texts::process_type_not_started_because(&name);
                self.findings.push(Finding::new(Topic::Warning, "Procfile", reason));
            }
        }

        if let Some(before) = before {
            self.changes.extend(changes(&before.program, &self.program));
        }
        self
    }

    /// The memory of an instance with all of its services.
    pub(crate) fn memory_mib(&self, before: Option<&v1::App>) -> u64 {
        let default =
            self.settings.memory_mib.or(before.map(|before| before.memory_mib)).unwrap_or(MEMORY_MIB);
        total_memory_mib(&self.program, default, before)
    }

    /// Refuses a Dockerfile while some servers have release 0.4, which would try to pull its image.
    pub(super) fn check_builds(&self, city: &v1::AppSettings) -> std::result::Result<(), Refusal> {
        let mut images = self.program.services.values().filter_map(|service| service.image.as_ref());
        // The servers that check logins are those that build.
        if city.checks_logins || !images.any(|image| image.starts_with(IMAGE_PREFIX)) {
            return Ok(());
        }
        Err(Refusal {
            what: texts::builds_need_upgrade().into(),
            remedy: "see the servers: scpctl status".into(),
        })
    }

    /// Lets a replaced service's database accept any login while some servers have release 0.4, which cannot check others.
    pub(super) fn select_database_logins(&mut self, city: &v1::AppSettings) {
        if self.is_composed() && !city.checks_logins {
            for database in self.settings.databases.iter_mut().flatten() {
                database.stock.logins.clear();
                database.any_login = Some(true);
            }
        }
    }

    /// Chooses the versions of new databases. The city's default is preferred if it is new enough, since the
    /// servers already have it.
    pub(super) fn select_database_versions(&mut self, city: &v1::AppSettings) {
        for database in self.settings.databases.iter_mut().flatten() {
            let (Some(engine), Some(oldest)) = (database.engine, database.stock.version.clone()) else {
                continue;
            };

            let mut suitable =
                Software::Engine(engine).recipes().skip_while(|recipe| recipe.version != oldest);
            if suitable.any(|recipe| {
                city.runtimes.iter().any(|runtime| runtime.default && runtime.name == recipe.name().as_str())
            }) {
                database.stock.version = None;
            }
        }
    }
}

/// The memory of an instance with all of its services. `default` is the limit of those without their own.
pub fn total_memory_mib(program: &v1::AppProgram, default: u64, before: Option<&v1::App>) -> u64 {
    let earlier = |name: &str| before?.program.services.get(name)?.memory_mib;
    let limits = program
        .services
        .iter()
        .map(|(name, service)| service.memory_mib.or_else(|| earlier(name)).unwrap_or(default));
    limits.fold(if is_composed(program) { 0 } else { default }, u64::saturating_add)
}

/// The variables that the last push took from a Compose file. Those that users have added are not among them.
pub fn variables_of_file(before: &v1::App) -> Vec<String> {
    let is_recorded = |variable: &&String| {
        let (service, name) = variable.split_once('/').unwrap_or_default();
        before
            .stated
            .get(&format!("variables.{service}"))
            .is_some_and(|names| names.split(' ').any(|listed| listed == name))
    };
    before.env.iter().filter(is_recorded).cloned().collect()
}

fn to_finding(observation: &Observation) -> Finding {
    Finding {
        topic: if observation.severity == Severity::Note { Topic::Runtime } else { Topic::Warning },
        file: observation.file.clone().unwrap_or_default(),
        line: observation.line,
        cause: None,
        reason: if observation.advice.is_empty() {
            observation.message.to_string()
        } else {
            scp_model::texts::sentences(&observation.message, &observation.advice).into()
        },
    }
}

/// Whether a database was bound to the application's Dockerfile. A later Compose file without a database keeps that one.
fn uses_database_variables(app: &v1::App) -> bool {
    !app.databases.is_empty() && app.program.database_hosts.iter().any(|host| host == DATABASE_HOST)
}

/// The keys of the stated settings that do not apply to the services of `file`, a Compose file or a Dockerfile.
pub(crate) fn settings_of_runtimes(stated: &Settings, file: &str) -> Vec<String> {
    let others = [
        ("instances", stated.instances.is_some_and(|instances| instances.max > 1)),
        ("disposable", stated.disposable == Some(true)),
        ("databases", stated.databases.is_some() && !is_dockerfile(file)),
        ("overlay", !stated.overlays.is_empty()),
    ];
    let mut keys: Vec<String> =
        others.iter().filter(|(_, is_stated)| *is_stated).map(|&(key, _)| key.to_owned()).collect();

    let mut rest = stated.clone();
    rest.runtime.take_if(|runtime| runtime.runtime == Runtime::Oci);
    rest.shared.take_if(|shared| shared.is_empty());
    rest.retain_recorded(|key| {
        if !key.starts_with("health") {
            keys.push(key.to_owned());
        }
        true
    });
    keys
}

fn check_settings(stated: &Settings, file: &str) -> Result<()> {
    let keys = settings_of_runtimes(stated, file);
    if keys.is_empty() {
        return Ok(());
    }

    Err(Error::settings(texts::these_settings_do_not_apply(&keys.join(", "))))
}

/// Records the flags that affect the Compose file's meaning, and checks that all such flags of the previous
/// push are repeated. A forgotten flag would remove a service or empty a password.
fn repeated_options(
    options: &v1::ComposeOptions,
    before: Option<&v1::App>,
) -> Result<BTreeMap<String, String>> {
    let variables: Vec<String> = options.variables.keys().map(|name| format!("{name}=…")).collect();
    let lists = [
        ("compose-file", &options.overrides),
        ("env-file", &options.env_files),
        ("profile", &options.profiles),
        ("var", &variables),
    ];

    let mut record = BTreeMap::new();
    for (flag, values) in lists {
        record.extend(values.iter().map(|value| (format!("--{flag} {value}"), String::new())));
    }

    let earlier = before.into_iter().flat_map(|before| before.stated.keys()).map(String::as_str);
    let missing: Vec<&str> =
        earlier.filter(|key| key.starts_with("--") && !record.contains_key(*key)).collect();
    if missing.is_empty() || options.reset {
        return Ok(record);
    }

    Err(Error::settings(texts::last_push_had_repeat_or(&missing.join(" "))))
}

fn changes(before: &v1::AppProgram, now: &v1::AppProgram) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, old) in &before.services {
        let Some(new) = now.services.get(name) else {
            lines.push(format!("the service {name} is removed"));
            continue;
        };

        if let Some(from) = &old.image
            && let Some(to) = &new.image
            && from != to
        {
            lines.push(texts::image_changes_from(&name, &from, &to).into());
        }

        let writable = old.mounts.iter().filter(|(_, mount)| !mount.read_only && mount.kind != "tmpfs");
        for (target, mount) in writable {
            let is_kept = new
                .mounts
                .get(target)
                .is_some_and(|other| other.kind == mount.kind && other.source == mount.source);
            if !is_kept {
                lines.push(texts::no_longer_has_present_files(&name, &target).into());
            }
        }
    }
    lines
}
