//! Access tokens, issued at login, and API tokens, stored by API clients.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{CityRole, Grant, ProjectRole, Reference, Time};

/// Default lifetime of an access token: a working day.
pub const TOKEN_LIFETIME_S_DEFAULT: u64 = 12 * 3600;
/// Maximum lifetime of an access token. Such long lifetimes are meant for machine users, such as a metrics scraper.
pub const TOKEN_LIFETIME_S_MAX: u64 = 90 * 24 * 3600;

/// Maximum lifetime of an expiring API token: ten years.
pub const API_TOKEN_LIFETIME_S_MAX: u64 = 10 * 366 * 24 * 3600;

/// A login.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// The user's name.
    pub user: String,
    pub password: String,
    /// Lifetime of the token in seconds, at most 90 days. Defaults to 12 hours.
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

/// The caller's identity as the server sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Whoami {
    /// The user. Absent for root on a server, over the local socket.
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
    /// When the token expires; absent over the local socket.
    pub expires_at: Option<Time>,
    /// The API token that was sent; absent after a login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_token: Option<ApiToken>,
}

/// The credential with which an API client acts for a user. It never allows more than that user may do at the
/// moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApiToken {
    pub id: String,
    pub name: String,
    /// The token's owner.
    pub user: Reference,
    /// The only project in which the token may act.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Reference>,
    /// Limits the token to this role's permissions in a project, and bars everything that needs a city role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<ProjectRole>,
    /// Whether the token is limited to reading.
    pub read_only: bool,
    /// User-defined labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<crate::v1::Annotations>,
    pub created_at: Time,
    /// Expiry time. Absent if the token is valid until it is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Time>,
    /// When the token was last used, to the hour; absent if never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_at: Option<Time>,
    /// The owner's password was reset, and the token is refused until it is resumed.
    #[serde(default)]
    pub suspended: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApiTokenCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Name of the token, unique among its owner's tokens.
    pub name: String,
    /// The token's owner; the caller when absent. Only administrators may name another user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Restricts the token to this project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Limits the token to this role's permissions in projects, and bars everything that needs a city role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<ProjectRole>,
    /// Restricts the token to reading.
    #[serde(default)]
    pub read_only: bool,
    /// Lifetime of the token in seconds, at least 60. If absent, the token is valid until it is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifetime_s: Option<u64>,
}

/// A new API token. It is returned only once, because its secret is not stored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApiTokenCreated {
    pub id: String,
    pub name: String,
    /// The token, to be sent to any node as `Authorization: Bearer TOKEN`.
    pub token: String,
    /// Expiry time. Absent if the token is valid until it is revoked.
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
