//! Deploying a raw archive without `scpctl`.
//!
//! 1. `POST /v1/packages?file_name=shop.zip` takes a ZIP, tar, WAR, JAR or Compose file as its body, and returns a [`StagedPackage`].
//! 2. `POST /v1/packages/{id}/deploy` takes a [`PackageDeploy`], does what `scpctl app push --no-wait` does, and returns the
//!    application. It waits for a new database first, so the response can take minutes. The rollout's progress is in the
//!    application's `releases`. After a failure the package is still staged, and the request can be repeated.
//!
//! Both requests must come from the same user.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::v1::{AppProgram, AppSourceChange, Reference, StaffOnly, Time};

/// The largest archive that `POST /v1/packages` takes.
pub const STAGED_BYTES_MAX: u64 = 1 << 30;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct PackageStage {
    /// The archive's file name, such as `shop-2.1.zip`. It gives the application's default name.
    pub file_name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The application that the package is for, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The Compose file to run, in an archive that also has code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compose_file: Option<String>,
}

/// An archive that waits for its deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StagedPackage {
    pub id: String,
    pub project: Reference,
    /// When the staged package is deleted.
    pub expires_at: Time,
    /// The application's name, from the request, `scp.toml`, `manifest.yml` or the file's name; absent if
    /// none of them gives a valid name.
    pub name: Option<String>,
    /// The application of that name, which would get a new release.
    pub existing: Option<Reference>,
    pub files: u64,
    pub unpacked_bytes: u64,
    pub advice: Advice,
    /// What a deployment under that name would use. Absent if there is a `refusal`.
    pub settings: Option<PackageSettings>,
    /// Why the package cannot be deployed as it is. A stated `runtime` or `command` may help.
    pub refusal: Option<String>,
    /// Warnings about the archive and its configuration files, such as files that are left out.
    pub warnings: Vec<String>,
    /// Files of the package that may be dumps, for `packaged_dump`.
    #[serde(default)]
    pub dumps: Vec<String>,
}

/// The effective settings. Those that the package states override those of an existing application, which
/// override the detected ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PackageSettings {
    pub program: AppProgram,
    /// The configuration files that were used, such as `scp.toml`.
    pub sources: Vec<String>,
    /// Engines or names of the databases that the configuration asks for. The advisor's guess is `advice.database`, and
    /// takes effect only as the deployment's `database`.
    pub databases: Vec<String>,
    /// Directories that all instances share.
    pub shared: Vec<String>,
    /// The application is persistent, or becomes so in a deployment with `persistent`. A new one then ignores `shared`.
    #[serde(default)]
    pub persistent: bool,
    /// The names of the application's variables.
    pub env: Vec<String>,
    pub routes: Vec<String>,
    /// If absent, the existing application's value or the default applies.
    pub min_instances: Option<u8>,
    pub max_instances: Option<u8>,
    pub memory_mib: Option<u64>,
    pub vcpus: Option<u64>,
    /// Differences from the existing application, as sentences.
    pub changes: Vec<String>,
}

/// What `scpctl app analyse --output json` prints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Advice {
    pub path: AdvicePath,
    pub reasons: Vec<String>,
    /// The detected runtime; absent if none fits.
    pub runtime: Option<String>,
    pub database: Option<AdviceDatabase>,
    pub effort: AdviceLevel,
    pub risk: AdviceLevel,
    pub capacity: AdviceCapacity,
    /// Findings, the most severe first.
    pub findings: Vec<AdviceFinding>,
    /// What the analysis cannot determine.
    pub unknown: Vec<String>,
}

/// The recommended migration path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AdvicePath {
    /// The platform runs the application and its database.
    Paas,
    /// The application needs a VM; the platform runs its database.
    IaasDbaas,
    /// Both need a VM.
    Iaas,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AdviceLevel {
    Low,
    Medium,
    High,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AdviceDatabase {
    /// `mysql` or `postgres`; absent for an engine that is not managed here, and if `product` is `unknown`.
    pub engine: Option<String>,
    pub product: String,
    /// Required PostgreSQL extensions.
    pub extensions: Vec<String>,
}

/// An estimate for the whole city, with all replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AdviceCapacity {
    pub vcpus: u64,
    pub memory_mib: u64,
    pub storage_mib: u64,
    /// The basis of the estimate.
    pub basis: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AdviceFinding {
    /// `runtime`, `extension`, `native`, `database`, `database-rights`, `login`, `password`, `personal-data`,
    /// `private-files`, `files`, `mail`, `cron`, `prefix`, `https` or `settings`.
    pub topic: String,
    pub severity: AdviceSeverity,
    /// The finding is a guess, or is about code that may never run. It affects neither the path nor the
    /// effort.
    #[serde(default)]
    pub suspected: bool,
    pub message: String,
    /// The recommended action; empty if there is nothing to do.
    pub advice: String,
    /// Absent if the finding is about the entire package.
    pub file: Option<String>,
    pub line: Option<u64>,
    /// Number of occurrences. `file` and `line` show the first.
    pub count: u64,
    /// The first migration path that the finding leaves possible.
    pub requires: AdvicePath,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AdviceSeverity {
    /// The finding rules out a migration path.
    Blocker,
    /// The finding requires an action or a check.
    Warning,
    Note,
}

/// The flags of `scpctl app push`. An absent value comes from the package, or stays as the application has
/// it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PackageDeploy {
    /// Name of a new or existing application in the package's project.
    pub name: String,
    /// Refuses the deployment if an application of that name exists.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub create_only: bool,
    /// The id of the application that gets the release. Refuses the deployment if `name` is not that application's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
    /// Refuses the deployment unless it creates the `database`, so that this is empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub new_database: bool,
    /// Whether to use an existing share or database that has the name of one that would be created. With `false`,
    /// the new one gets another name. When absent, such a deployment is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub take_over: Option<bool>,
    /// `mysql` or `postgres` to create a database, or the name of an existing one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// The application's user in its first database. If a dump has a user or role of that name, it has only those grants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database_user: Option<String>,
    /// Drop the database's contents, and import the dump in their place.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace_data: bool,
    /// The id from `PUT /v1/files` of a dump. It is refused if the database has tables from elsewhere, unless they are replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dump: Option<String>,
    /// In place of `dump`: the path of a dump in the archive. That file is not deployed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packaged_dump: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staff_only: Option<StaffOnly>,
    /// The number of instances; with `max_instances`, the minimum number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instances: Option<u8>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_instances: Option<u8>,
    /// Memory of each instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vcpus: Option<u64>,
    /// `php`, `php7.4`, `python`, `node`, `java`, `static` or `oci`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime: Option<String>,
    /// The web process, which must listen on `0.0.0.0:$PORT`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The migration, which runs once before the instances of each new package start. Later deployments keep it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release_command: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Directories that all instances share; an empty list for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared: Option<Vec<String>>,
    /// With `false`, a new application keeps only the files in its shared directories, as it does with `shared`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub persistent: Option<bool>,
    /// For files that the package and a persistent application have both changed: `refuse`, `package` or `keep`.
    /// A list also decides single paths: `package,keep:config.php`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<String>,
    /// Lets the release go live although its pages answer worse than before. It holds until the next package or rollback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept: bool,
    /// Only its administrator sees the release. Visitors get a maintenance page until the release is confirmed or rolled back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub admin_only: bool,
    /// Tries the deployment on a temporary, quiet copy of the application first, and ends if it fails there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rehearse: bool,
    /// The git commit from which the archive was made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Box<AppSourceChange>>,
    /// Further host names, as `HOST` or `HOST/PATH`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compose: Option<ComposeOptions>,
}

/// How a Compose file is read. Paths are relative to its folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ComposeOptions {
    /// The Compose file. Needed for an unusual name, and in an archive that also has code.
    pub file: Option<String>,
    /// Override files, used instead of `compose.override.yaml`.
    pub overrides: Vec<String>,
    /// Files to read instead of `.env`.
    pub env_files: Vec<String>,
    /// Variables that take precedence over those in `env_files`.
    pub variables: BTreeMap<String, String>,
    pub profiles: Vec<String>,
    /// The `SERVICE:PORT` that gets the route, or `none`. Later deployments keep it.
    pub web: Option<String>,
    /// Services that become managed databases at their first deployment.
    pub managed: Vec<String>,
    /// Databases that stay containers.
    pub containers: Vec<String>,
    /// Forgets `web`, and permits omitting files, variables and profiles that the last deployment had.
    pub reset: bool,
}
