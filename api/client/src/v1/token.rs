//! Access tokens, issued at login, and API tokens, stored by API clients.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{CityRole, Grant, ProjectRole, Reference, Time};

/// How long an access token is good for when nothing else is asked: a working day.
pub const TOKEN_LIFETIME_S_DEFAULT: u64 = 12 * 3600;
/// The longest a token may be good for, for machine users such as a metrics scraper.
pub const TOKEN_LIFETIME_S_MAX: u64 = 90 * 24 * 3600;

/// The longest lifetime of an API token that ends by itself: ten years.
pub const API_TOKEN_LIFETIME_S_MAX: u64 = 10 * 366 * 24 * 3600;

/// A login.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// The user's name.
    pub user: String,
    pub password: String,
    /// Seconds that the token is to be good for, at most 90 days; 12 hours when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifetime_s: Option<u64>,
}

impl std::fmt::Debug for TokenRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenRequest").field("user", &self.user).finish_non_exhaustive()
    }
}

/// A signed access token: `Authorization: Bearer TOKEN`, at any node.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Token {
    pub token: String,
    pub expires_at: Time,
    /// The user's id.
    pub user: String,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Token")
            .field("user", &self.user)
            .field("expires_at", &self.expires_at)
            .finish_non_exhaustive()
    }
}

/// Whom the server takes the asker for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Whoami {
    /// Absent for root on a server, over the local socket.
    pub user: Option<String>,
    pub name: String,
    pub city_roles: Vec<CityRole>,
    pub grants: Vec<Grant>,
    /// A login needs a code from an authenticator.
    #[serde(default)]
    pub has_totp: bool,
    #[serde(default)]
    pub recovery_codes_left: u64,
    /// The city requires a second factor, and this login can only enable one.
    #[serde(default)]
    pub needs_second_factor: bool,
    /// When the token ends; absent over the local socket.
    pub expires_at: Option<Time>,
    /// The API token that was sent; absent after a login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_token: Option<ApiToken>,
}

/// With what a program asks in the name of a user: never more than that user may at that moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApiToken {
    pub id: String,
    pub name: String,
    /// Its owner.
    pub user: Reference,
    /// It may nothing outside this project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Reference>,
    /// It may at most what this role may in a project, and nothing that needs a role in the city.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<ProjectRole>,
    /// It changes nothing.
    pub read_only: bool,
    /// By what users sort it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<super::Annotations>,
    pub created_at: Time,
    /// Absent: it is good until it is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Time>,
    /// When it was used last, to the hour; absent: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_at: Option<Time>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApiTokenCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Unique among the tokens of its owner.
    pub name: String,
    /// Its owner; the asker when absent. For others administrators only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Nothing but this project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// In projects at most what this role may, and nothing that needs a role in the city.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<ProjectRole>,
    /// It is to change nothing.
    #[serde(default)]
    pub read_only: bool,
    /// Seconds that it is to be good for, at least 60; until it is revoked when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifetime_s: Option<u64>,
}

/// Told once: the secret inside is kept nowhere.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApiTokenCreated {
    pub id: String,
    pub name: String,
    /// `Authorization: Bearer TOKEN`, at any node.
    pub token: String,
    /// Absent: it is good until it is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Time>,
}

impl std::fmt::Debug for ApiTokenCreated {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ApiTokenCreated")
            .field("id", &self.id)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}
