//! How an application's package is built, started and served.

use std::collections::BTreeMap;

use scp_model::{
    Name, NameError,
    app::{
        HealthCheck, HealthKind, Program, Runtime,
        service::Service,
        serving::{ClosedPath, Serving},
    },
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::services::service_name;
use crate::v1::AppService;

/// How a package is built and started. `docs/app-configuration.md` describes the settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AppProgram {
    /// `static`, `php`, `python`, `node`, `java`, `ruby` or `oci`.
    pub runtime: String,
    /// The version that was selected, such as `php8.4`. If absent, the city's default at the first push
    /// applies.
    pub root: Option<String>,
    pub needs_build: bool,
    pub build_command: Option<String>,
    pub release_command: Option<String>,
    pub command: Option<String>,
    pub document_root: String,
    pub prefix: String,
    pub static_dirs: BTreeMap<String, String>,
    pub writable: Vec<String>,
    pub php_settings: BTreeMap<String, String>,
    pub inner_tls: bool,
    /// The health check: a path, `port` or `process`; the first page when absent.
    pub health_check: Option<String>,
    /// Timeout of the health check, in seconds; 60 when absent.
    pub health_timeout_s: Option<u32>,
    /// The paths at which local files were laid over the package.
    pub overlays: Vec<String>,
    /// Services require a persistent application with one instance.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<String, AppService>,
    /// The host names at which the application reaches the bound databases.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub database_hosts: Vec<String>,
    /// The URL paths that no visitor may request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub closed_paths: Vec<AppClosedPath>,
}

/// URL paths that answer 403. The patterns are regular expressions, which are searched in the decoded path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AppClosedPath {
    /// A path is closed if all of these match.
    pub patterns: Vec<String>,
    /// A path that matches this stays open.
    pub except: Option<String>,
}

impl From<ClosedPath> for AppClosedPath {
    fn from(path: ClosedPath) -> Self {
        Self { patterns: path.patterns, except: path.except }
    }
}

impl From<AppClosedPath> for ClosedPath {
    fn from(path: AppClosedPath) -> Self {
        Self { patterns: path.patterns, except: path.except }
    }
}

impl From<&Program> for AppProgram {
    fn from(program: &Program) -> Self {
        let program = program.clone();
        Self {
            runtime: program.runtime.word().into(),
            root: program.root.map(|root| root.to_string()),
            needs_build: program.needs_build,
            build_command: program.build_command,
            release_command: program.release_command,
            command: program.command,
            document_root: program.document_root,
            prefix: program.prefix,
            static_dirs: program.static_dirs,
            writable: program.writable.into_iter().collect(),
            php_settings: program.php_settings,
            inner_tls: program.has_inner_tls,
            health_check: match program.health.kind {
                HealthKind::Automatic => None,
                HealthKind::Http { path } => Some(path),
                HealthKind::Port => Some("port".into()),
                HealthKind::Process => Some("process".into()),
            },
            health_timeout_s: Some(program.health.timeout_s),
            services: program
                .services
                .into_iter()
                .map(|(name, service)| (name.to_string(), service.into()))
                .collect(),
            database_hosts: program.database_hosts.iter().map(ToString::to_string).collect(),
            overlays: program.overlays.into_iter().collect(),
            closed_paths: program.closed_paths.into_iter().map(Into::into).collect(),
        }
    }
}

/// Why the API's form of a program, or of a part of one, is not valid.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("the runtime is one of {}", Runtime::ALL.map(Runtime::word).join(", "))]
    Runtime,
    #[error(transparent)]
    Root(NameError),
    #[error("the health check is a path such as /health, port, or process")]
    HealthCheck,
    #[error("service {name}: {cause}")]
    Service { name: String, cause: Box<ProgramError> },
    #[error("{text:?}: {cause}")]
    ServiceName { text: String, cause: NameError },
    #[error("{word:?} is not one of {known}")]
    UnknownWord { word: String, known: String },
    #[error("{0:?} is empty or has \"..\"")]
    Path(String),
    #[error("a PHP setting must be one line")]
    PhpSetting,
}

impl TryFrom<&AppProgram> for Program {
    type Error = ProgramError;

    fn try_from(program: &AppProgram) -> Result<Self, ProgramError> {
        let program = program.clone();
        let runtime = Runtime::from_word(&program.runtime).ok_or(ProgramError::Runtime)?;

        let kind = parse_health_check(program.health_check.as_deref())?;

        let mut services = BTreeMap::new();
        for (name, service) in program.services {
            let service = Service::try_from(service)
                .map_err(|cause| ProgramError::Service { name: name.clone(), cause: Box::new(cause) })?;
            services.insert(service_name(&name)?, service);
        }

        Ok(Self {
            runtime,
            services,
            database_hosts: program
                .database_hosts
                .iter()
                .map(|host| service_name(host))
                .collect::<Result<_, _>>()?,
            root: program.root.map(Name::new).transpose().map_err(ProgramError::Root)?,
            needs_build: program.needs_build || program.build_command.is_some(),
            build_command: program.build_command,
            release_command: program.release_command,
            command: program.command,
            document_root: program.document_root,
            prefix: program.prefix,
            static_dirs: program.static_dirs,
            writable: program.writable.into_iter().collect(),
            php_settings: program.php_settings,
            has_inner_tls: program.inner_tls,
            overlays: program.overlays.into_iter().collect(),
            closed_paths: program.closed_paths.into_iter().map(Into::into).collect(),
            health: HealthCheck {
                kind,
                timeout_s: program.health_timeout_s.unwrap_or(HealthCheck::default().timeout_s),
            },
            ..Self::default()
        })
    }
}

fn parse_health_check(text: Option<&str>) -> Result<HealthKind, ProgramError> {
    match text {
        None => Ok(HealthKind::Automatic),
        Some("port") => Ok(HealthKind::Port),
        Some("process") => Ok(HealthKind::Process),
        Some(path) if path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Ok(HealthKind::Http { path: path.into() })
        }
        Some(_) => Err(ProgramError::HealthCheck),
    }
}

/// How the platform's web servers serve an application's files. They deny dumps, databases, keys, backups, configuration, logs,
/// dot files, scripts that nothing runs, and archives with any of these. Paths are relative to the package.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AppServing {
    /// Files, directories and patterns such as `*.log` that are served although they look private.
    pub allowed: Vec<String>,
    /// Additional files to deny.
    pub denied: Vec<String>,
    /// A file in the format of `htpasswd`. Every request to Apache needs one of its logins.
    pub login_file: Option<String>,
    /// The page in the document root with which Apache answers for paths that are no files.
    pub fallback_page: Option<String>,
    /// PHP's settings for directories below the document root, as in their `.user.ini`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub php_directories: BTreeMap<String, BTreeMap<String, String>>,
}

impl From<Serving> for AppServing {
    fn from(serving: Serving) -> Self {
        let Serving { allowed, denied, login_file, fallback_page, php_directories } = serving;
        Self {
            allowed: Vec::from_iter(allowed),
            denied: Vec::from_iter(denied),
            login_file,
            fallback_page,
            php_directories,
        }
    }
}

impl TryFrom<AppServing> for Serving {
    type Error = ProgramError;

    fn try_from(serving: AppServing) -> Result<Self, ProgramError> {
        let AppServing { allowed, denied, login_file, fallback_page, php_directories } = serving;
        let is_bad = |path: &&String| path.is_empty() || path.split('/').any(|part| part == "..");
        let files = allowed.iter().chain(&denied).chain(&login_file).chain(&fallback_page);
        if let Some(bad) = files.chain(php_directories.keys()).find(is_bad) {
            return Err(ProgramError::Path(bad.clone()));
        }

        let settings = php_directories.values().flatten().flat_map(|(name, value)| [name, value]);
        if settings.chain(php_directories.keys()).any(|text| text.contains(char::is_control)) {
            return Err(ProgramError::PhpSetting);
        }

        let allowed = allowed.into_iter().collect();
        let denied = denied.into_iter().collect();
        Ok(Self { allowed, denied, login_file, fallback_page, php_directories })
    }
}
