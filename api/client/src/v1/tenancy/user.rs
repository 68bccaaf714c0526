//! Users and their roles.

use std::collections::BTreeMap;

use scp_model::Text;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::Time;

/// Passwords have at least this many characters (NIST SP 800-63B-4 for a password that stands alone).
pub const PASSWORD_CHARS_MIN: usize = 15;
/// Maximum password length, which bounds the cost of hashing.
pub const PASSWORD_BYTES_MAX: usize = 1024;

/// Checks the requirements for a new password, wherever it is set.
pub fn password_is_acceptable(password: &str) -> Result<(), Text> {
    if password.chars().count() < PASSWORD_CHARS_MIN {
        return Err(format!("has at least {PASSWORD_CHARS_MIN} characters; a sentence is good").into());
    }
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(scp_model::texts::has_at_most_bytes(&PASSWORD_BYTES_MAX));
    }
    Ok(())
}

/// A role over the whole city.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CityRole {
    /// May do everything.
    Admin,
    /// Manages the infrastructure: nodes, join tokens, flavors and public images. Cannot read tenant data.
    Operator,
    /// Reads events, users and the city's structure. Cannot change anything.
    Auditor,
}

/// A role in one project; each includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProjectRole {
    /// Read-only access.
    Reader,
    /// Creates, changes and deletes resources.
    Member,
    /// Grants roles in the project.
    Manager,
}

/// A role in a project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// The project's ID. In a request, its name is also accepted.
    pub project: String,
    pub role: ProjectRole,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct User {
    pub id: String,
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub full_name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub email: String,
    /// The directory that has the password and decides the roles; absent for a local user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    pub city_roles: Vec<CityRole>,
    pub grants: Vec<Grant>,
    pub enabled: bool,
    /// A login needs a code from an authenticator.
    #[serde(default)]
    pub has_totp: bool,
    /// Recovery codes, each of which replaces the authenticator for one login. Only the response that enables
    /// TOTP has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recovery_codes: Vec<String>,
    /// User-defined labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<crate::v1::Annotations>,
    pub created_at: Time,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub full_name: String,
    /// E-mail address, with which the user can also log in.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub email: String,
    /// The password, of at least 15 characters.
    pub password: String,
    #[serde(default)]
    pub city_roles: Vec<CityRole>,
    #[serde(default)]
    pub grants: Vec<Grant>,
}

/// Changes to a user. Absent fields keep their values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserUpdate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub city_roles: Option<Vec<CityRole>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Refuse every access token signed until now.
    #[serde(default)]
    pub revoke_tokens: bool,
    /// Labels to set. `null` removes a label; labels that are not named stay unchanged.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, Option<String>>,
}

/// A new password; every access token signed until now is refused from then on.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PasswordSet {
    pub password: String,
    /// The current password, which is required when users change their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_password: Option<String>,
}

/// A user's role in the project of the path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GrantSet {
    pub role: ProjectRole,
}

impl std::fmt::Debug for UserCreate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UserCreate").field("id", &self.id).field("name", &self.name).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for PasswordSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PasswordSet").finish_non_exhaustive()
    }
}
