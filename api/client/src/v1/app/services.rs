//! The services of an application: the containers of a Compose file, or the workers of a Procfile.

use std::collections::BTreeMap;

use scp_model::{
    Name,
    app::service::{ARGUMENT_PREFIX, MountSource, Service, ServiceCheck, ServiceMount, StartCondition},
    unit::sandbox::RestartPolicy,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::ProgramError;

const CONDITIONS: [(&str, StartCondition); 3] = [
    ("service_started", StartCondition::Started),
    ("service_healthy", StartCondition::Healthy),
    ("service_completed_successfully", StartCondition::Completed),
];
const POLICIES: [(&str, RestartPolicy); 3] = [
    ("always", RestartPolicy::Always),
    ("on-failure", RestartPolicy::OnFailure),
    ("no", RestartPolicy::Never),
];

/// A service. Its variables are those of the application that are named `SERVICE/NAME`. The project's readers see these
/// settings, so keep secrets in variables: an argument such as `SCP_ARGUMENT_1` stands for the service's variable of that name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AppService {
    /// The image as `REGISTRY/NAME:TAG`, with the runtime `oci`. Absent for a worker, which runs `command`
    /// with the application's code.
    pub image: Option<String>,
    /// Overrides the image's entrypoint, and also discards the image's command.
    pub entrypoint: Option<Vec<String>>,
    pub command: Option<Vec<String>>,
    /// The user to run as: `USER` or `USER:GROUP`.
    pub user: Option<String>,
    pub working_dir: Option<String>,
    /// The port that gets the application's requests. At most one service has it.
    pub http_port: Option<u16>,
    /// Additional host names of the service.
    pub aliases: Vec<String>,
    /// Other services, each with `service_started`, `service_healthy` or `service_completed_successfully`.
    pub depends_on: BTreeMap<String, String>,
    pub healthcheck: AppServiceCheck,
    /// `always`, `no`, or by default `on-failure`.
    pub restart: Option<String>,
    /// Mounts, keyed by absolute path in the sandbox.
    pub mounts: BTreeMap<String, AppServiceMount>,
    pub read_only: bool,
    pub init: bool,
    pub stop_signal: Option<String>,
    /// Grace period for stopping, in seconds: at most 30; 10 when absent.
    pub stop_grace_s: Option<u32>,
    /// Memory limit. Defaults to the service's current limit, or else the application's `memory_mib`.
    pub memory_mib: Option<u64>,
}

/// Overrides an image's `HEALTHCHECK`, except where it is empty or 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AppServiceCheck {
    /// Starts with `CMD`, `CMD-SHELL` or `NONE`.
    pub test: Vec<String>,
    pub interval_ms: u32,
    pub timeout_ms: u32,
    pub start_period_ms: u32,
    pub retries: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AppServiceMount {
    /// `volume`, `package` or `tmpfs`.
    pub kind: String,
    /// `VOLUME` or `VOLUME/SUBPATH`, and empty for an anonymous volume; or a path relative to the package.
    pub source: String,
    pub read_only: bool,
    /// A new volume does not get this image's files.
    pub no_copy: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AppServiceStatus {
    pub name: String,
    /// `waiting`, `starting`, `running`, `unhealthy`, `restarting`, `completed`, `failed`, `stopped`, or `unknown` (its node
    /// has not reported it).
    pub phase: String,
    pub message: Option<String>,
    /// Number of restarts since the service's instance started.
    pub restarts: u32,
    /// The service's image, with its digest once the node has reported it.
    pub image: Option<String>,
    pub memory_mib: u64,
    pub memory_used_mib: Option<u64>,
    /// The `source` of the service's lines in the application's log.
    pub log_source: String,
}

impl AppService {
    /// Replaces each argument of the service's commands with a variable name, because arguments may contain
    /// passwords. Returns the variables, to be added to the application's `env`.
    pub fn conceal_arguments(&mut self, service: &str) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        let commands = self.entrypoint.iter_mut().chain(&mut self.command).flatten();
        // The first word of a health check is its form, such as `CMD`, and not an argument.
        let check_arguments = self.healthcheck.test.iter_mut().skip(1);

        for (index, argument) in commands.chain(check_arguments).enumerate() {
            let name = format!("{ARGUMENT_PREFIX}{index}");
            let variable = format!("{service}/{name}");
            let value = std::mem::replace(argument, name);
            variables.insert(variable, value);
        }
        variables
    }
}

fn word_of<T: PartialEq>(words: &[(&str, T)], value: &T) -> String {
    words.iter().find(|(_, known)| known == value).map_or("", |(word, _)| *word).to_owned()
}

fn value_of<T: Copy>(words: &[(&str, T)], word: &str) -> Result<T, ProgramError> {
    if let Some((_, value)) = words.iter().find(|(known, _)| *known == word) {
        return Ok(*value);
    }

    let known: Vec<&str> = words.iter().map(|(known, _)| *known).collect();
    Err(ProgramError::UnknownWord { word: word.into(), known: known.join(", ") })
}

pub(super) fn service_name(text: &str) -> Result<Name, ProgramError> {
    Name::new(text).map_err(|cause| ProgramError::ServiceName { text: text.into(), cause })
}

impl From<ServiceMount> for AppServiceMount {
    fn from(mount: ServiceMount) -> Self {
        let (kind, source, no_copy) = match mount.source {
            MountSource::Volume { name, is_seeded } => ("volume", name, !is_seeded),
            MountSource::Package(path) => ("package", path, false),
            MountSource::Tmpfs => ("tmpfs", String::new(), false),
        };
        Self { kind: kind.into(), source, read_only: mount.is_read_only, no_copy }
    }
}

impl From<Service> for AppService {
    fn from(service: Service) -> Self {
        let ServiceCheck { test, interval_ms, timeout_ms, start_period_ms, retries } = service.check;
        Self {
            image: service.image,
            entrypoint: service.entrypoint,
            command: service.command,
            user: service.user,
            working_dir: service.working_dir,
            http_port: service.http_port,
            aliases: service.aliases.iter().map(ToString::to_string).collect(),
            depends_on: service
                .depends_on
                .iter()
                .map(|(on, condition)| (on.to_string(), word_of(&CONDITIONS, condition)))
                .collect(),
            healthcheck: AppServiceCheck { test, interval_ms, timeout_ms, start_period_ms, retries },
            restart: Some(word_of(&POLICIES, &service.restart)),
            mounts: service.mounts.into_iter().map(|(path, mount)| (path, mount.into())).collect(),
            read_only: service.is_read_only,
            init: service.has_init,
            stop_signal: service.stop_signal,
            stop_grace_s: service.stop_grace_s,
            memory_mib: service.memory_mib,
        }
    }
}

impl TryFrom<AppService> for Service {
    type Error = ProgramError;

    fn try_from(service: AppService) -> Result<Self, ProgramError> {
        let AppServiceCheck { test, interval_ms, timeout_ms, start_period_ms, retries } = service.healthcheck;
        let mut depends_on = BTreeMap::new();
        let mut mounts = BTreeMap::new();

        for (name, condition) in &service.depends_on {
            depends_on.insert(service_name(name)?, value_of(&CONDITIONS, condition)?);
        }

        for (path, mount) in service.mounts {
            let source = match mount.kind.as_str() {
                "volume" => MountSource::Volume { name: mount.source, is_seeded: !mount.no_copy },
                "package" => MountSource::Package(mount.source),
                "tmpfs" => MountSource::Tmpfs,
                other => {
                    let known = "volume, package, tmpfs".into();
                    return Err(ProgramError::UnknownWord { word: other.into(), known });
                }
            };
            mounts.insert(path, ServiceMount { source, is_read_only: mount.read_only });
        }

        Ok(Self {
            image: service.image,
            entrypoint: service.entrypoint,
            command: service.command,
            user: service.user,
            working_dir: service.working_dir,
            http_port: service.http_port,
            aliases: service.aliases.iter().map(|alias| service_name(alias)).collect::<Result<_, _>>()?,
            depends_on,
            check: ServiceCheck { test, interval_ms, timeout_ms, start_period_ms, retries },
            restart: service.restart.map(|word| value_of(&POLICIES, &word)).transpose()?.unwrap_or_default(),
            mounts,
            is_read_only: service.read_only,
            has_init: service.init,
            stop_signal: service.stop_signal,
            stop_grace_s: service.stop_grace_s,
            memory_mib: service.memory_mib,
        })
    }
}
