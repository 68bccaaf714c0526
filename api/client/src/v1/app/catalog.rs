//! The catalog: releases that projects have published, for their own city and for cities whose treaty allows `apps`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::v1::{AppProgram, AppServing, CronJob, Time};

/// A published release. It has no variable's value and no login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CatalogEntry {
    /// The city's data controller, if set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller: Option<String>,
    pub city: String,
    pub name: String,
    pub description: String,
    pub release: u64,
    /// The SHA-256 of the release's package.
    pub digest: String,
    pub size_bytes: u64,
    /// The package's data class, which the project that installs it in another city must have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_class: Option<String>,
    pub program: AppProgram,
    /// The runtime with the version that its publisher runs, such as `php8.2`.
    #[serde(default)]
    pub runtime_version: Option<String>,
    /// Additional Debian packages of that runtime.
    #[serde(default)]
    pub packages: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serving: Option<AppServing>,
    pub databases: Vec<CatalogDatabase>,
    /// The paths of the release's shared directories.
    pub shared: Vec<String>,
    /// The names of the variables that its publisher sets.
    pub variables: Vec<String>,
    pub cron: BTreeMap<String, CronJob>,
    /// Memory of each instance.
    pub memory_mib: u64,
    pub vcpus: u64,
    pub published_at: Time,
    pub answered_at: Time,
}

/// A database that a published release needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CatalogDatabase {
    pub engine: String,
    pub schema: String,
    pub any_login: bool,
    pub scheme: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Catalog {
    pub entries: Vec<CatalogEntry>,
}

/// Publishes a release, in place of the one that the application published before.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AppPublish {
    /// The id under which the release's package, without data and secrets, was uploaded to `/v1/packages/{id}`.
    pub package: String,
    /// The release to publish, which must be the live one.
    pub release: u64,
    #[serde(default)]
    pub description: String,
}

/// The catalog entry from which an application's package was installed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AppOrigin {
    pub city: String,
    pub name: String,
    pub release: u64,
    /// The entry as that city signed it; `scpctl verify` checks it.
    pub document: String,
}

/// Records where a package comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AppOriginSet {
    /// A city with which there is a treaty.
    pub city: String,
    /// The source city's response at `/v1/catalog/{name}/signed`.
    pub document: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct AppPackageQuery {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The release; the live one when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    /// Include the dependencies that the package's build installed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub built: bool,
}
