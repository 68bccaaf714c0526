//! Identity providers (user directories), and logins through the console.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A role of a group's members.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GroupRole {
    /// The group's name, in any case.
    pub group: String,
    /// Absent for a role over the whole city.
    pub project: Option<String>,
    /// `admin`, `operator` or `auditor`; in a project `reader`, `member` or `manager`.
    pub role: String,
}

impl fmt::Display for GroupRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.project {
            Some(project) => write!(f, "{}={project}:{}", self.group, self.role),
            None => write!(f, "{}={}", self.group, self.role),
        }
    }
}

/// Settings of a directory. Absent settings stay unchanged, and an empty string restores the default.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DirectorySettings {
    /// Up to three `ldaps://` or `ldap://` (StartTLS) servers, or one `https://` OpenID issuer.
    #[serde(default)]
    pub urls: Vec<String>,
    /// The CA of the server's certificate, in PEM. By default, the system's CAs.
    pub ca: Option<String>,
    /// The LDAP service account, or the OpenID client id.
    pub account: Option<String>,
    /// The account's password or client secret. Required with a new URL or CA.
    pub secret: Option<String>,
    /// LDAP: the subtree of people. By default, the whole directory.
    pub base: Option<String>,
    /// LDAP: the subtree of groups. By default, the whole directory.
    pub group_base: Option<String>,
    /// LDAP: a filter that people must also match.
    pub user_filter: Option<String>,
    /// OpenID: the claim that lists groups. By default, `groups` and `roles`.
    pub groups_claim: Option<String>,
    /// OpenID: the console's URL. Required.
    pub console_url: Option<String>,
    /// OpenID: the provider enforces a second factor.
    pub has_second_factor: Option<bool>,
    /// Roles to add.
    #[serde(default)]
    pub map: Vec<GroupRole>,
    /// Groups whose roles are removed first.
    #[serde(default)]
    pub unmap: Vec<String>,
    /// Store the settings without contacting the server.
    #[serde(default)]
    pub skip_test: bool,
}

/// An LDAP directory or an OpenID provider. An empty setting has its default.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct LoginDirectory {
    pub name: String,
    pub urls: Vec<String>,
    pub ca: String,
    pub account: String,
    pub base: String,
    pub group_base: String,
    pub user_filter: String,
    pub groups_claim: String,
    /// The URI to register at an OpenID provider; absent for LDAP.
    pub redirect_uri: Option<String>,
    pub has_second_factor: bool,
    pub roles: Vec<GroupRole>,
    /// The number of the directory's people who are users of the city.
    pub users: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct LoginDirectories {
    pub items: Vec<LoginDirectory>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DirectoryTestRequest {
    /// LDAP: a person to look up.
    pub user: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct DirectoryTest {
    /// The steps that have succeeded.
    pub steps: Vec<String>,
    /// Why the next step has failed, and what to check.
    pub failure: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct LoginMethods {
    /// The console's URL for each OpenID provider. A login starts there, at `/login/start?directory=NAME`.
    pub providers: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginApproval {
    /// The SHA-256 of the client's verifier, in hexadecimal.
    pub challenge: String,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct LoginCode {
    pub code: String,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginExchange {
    pub code: String,
    /// The random text from which the challenge derives.
    pub verifier: String,
}
