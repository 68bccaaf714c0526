//! Identity providers: the LDAP directories and OpenID providers whose people can log in. Users know them as *directories*.
//!
//! A person is linked to a user by the provider's stable subject, never by a name or a mail address. That user's roles follow from
//! the person's groups.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    Name, ProjectId, Since, Subject, Timestamp, UserId,
    tenancy::{CityRole, ProjectRole, directory::Blob},
};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provider {
    /// LDAP servers, which are tried in order; or one `https` URL, the OpenID issuer.
    pub urls: Vec<String>,
    /// CA certificates in PEM; if empty, the system's CAs are used.
    pub ca: String,
    /// The LDAP service account, or the OpenID client id.
    pub account: String,
    /// The account's password or client secret; sealed with the city's key.
    pub secret: Blob,
    /// LDAP: the subtree of people. Empty: the server's naming context.
    pub base: String,
    /// LDAP: the subtree of groups. Empty: the server's naming context.
    pub group_base: String,
    /// LDAP: an additional search filter that a user's entry must match.
    pub user_filter: String,
    /// OpenID: the claim that lists groups. Empty: `groups` and `roles`.
    pub groups_claim: String,
    /// OpenID: the console's origin, to which the provider returns browsers.
    pub console_url: String,
    /// OpenID: the provider enforces a second factor.
    pub has_second_factor: bool,
    /// Groups, in lower case, with their roles.
    pub roles: BTreeSet<(String, MappedRole)>,
    /// The Raft index of the last change. In a command, the version that the command replaces, or 0.
    pub version: u64,
    /// The provider was added beside another, so its groups count only in the staff rules that name it.
    #[serde(default, with = "Since::<5>")]
    pub is_secondary: bool,
    /// The provider was added at level 5 or later, so all of its people who have used a staff-only site have a stored name.
    #[serde(default, with = "Since::<5>")]
    pub has_staff_names: bool,
}

impl Provider {
    /// The OpenID issuer's URL; `None` for an LDAP directory.
    pub fn issuer(&self) -> Option<&str> {
        self.urls.first().map(String::as_str).filter(|url| url.starts_with("https://"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MappedRole {
    City(CityRole),
    Project(ProjectId, ProjectRole),
}

/// A person's details. Unknown fields are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    pub full_name: String,
    pub email: String,
}

impl Person {
    /// Maximum size of each field.
    pub const BYTES_MAX: usize = 256;
}

/// A person's account at a provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalAccount {
    pub provider: Name,
    pub subject: String,
    /// The account's name at the provider.
    pub login: String,
    /// Group names, in lower case.
    pub groups: BTreeSet<String>,
    /// The identity provider reports the account as disabled or deleted. The provider can enable the user again.
    pub has_left: bool,
    /// When the password was last changed, by the LDAP directory's clock; zero if the directory has no record of a change.
    /// `None` until the directory was asked.
    #[serde(default, with = "Since::<5>")]
    pub password_changed_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeLogins {
    SetProvider {
        name: Name,
        provider: Provider,
    },
    /// Removes the provider and disables its users.
    RemoveProvider {
        name: Name,
    },
    /// Creates or updates a user from what this version of the provider's settings has reported. `name`
    /// applies only to a new user.
    Sync {
        user: UserId,
        name: Name,
        account: ExternalAccount,
        person: Person,
        version: u64,
    },
    /// The provider has disabled or deleted the account.
    Leave {
        user: UserId,
        version: u64,
    },
    /// Gives an account its name for staff-only sites, unless it has one.
    NameStaff(StaffNaming),
    /// Counts a password that is about to be sent to a directory as a failure. Refused if the account has `limit` failures.
    CountFailure {
        subject: String,
        limit: u32,
        window_ms: u64,
    },
    /// The directory has accepted the account's password.
    ForgetFailures {
        subject: String,
    },
}

/// The consecutive wrong passwords that were sent to a directory for one account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedLogins {
    pub count: u32,
    /// When the directory has forgotten them. Each failure postpones that.
    pub forgotten_at: Timestamp,
}

impl FailedLogins {
    pub fn with_another(self, now: Timestamp, window_ms: u64) -> Self {
        Self { count: self.count.saturating_add(1), forgotten_at: Timestamp(now.0.saturating_add(window_ms)) }
    }
}

/// A person's first login to a staff-only site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaffNaming {
    pub staff_name: String,
    pub account: ExternalAccount,
    /// The account's user. If there is none, it is created without roles, with `name` and `person`.
    pub user: UserId,
    pub name: Name,
    pub person: Person,
}

impl ChangeLogins {
    pub fn subject(&self) -> Subject {
        match self {
            Self::SetProvider { .. }
            | Self::RemoveProvider { .. }
            | Self::CountFailure { .. }
            | Self::ForgetFailures { .. } => Subject::City,
            Self::Sync { user, .. } | Self::Leave { user, .. } => Subject::User(*user),
            Self::NameStaff(naming) => Subject::User(naming.user),
        }
    }
}
