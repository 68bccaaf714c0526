//! Staff-only sites: the rule that restricts a site, and the login requests of a router to its `scpd`.
//!
//! The router talks to browsers. `scpd` talks to the directory, and signs *passes* with the node's identity key, so a pass is valid
//! on every node and needs no storage. A connection to `staff.sock` carries one [`Request`] and its [`Reply`].

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use serde::{Deserialize, Serialize};

use crate::{Name, Since, Timestamp, network::IpRange};

/// The login page's subdomain below the city's domain. It is a separate origin, so no tenant's script runs
/// there.
pub const LOGIN_LABEL: &str = "scp-login";

/// Maximum size of a pass, which the router stores in two cookies. A request with one fits in the 8 KiB that proxies allow for a
/// URL or a header.
pub const PASS_BYTES_MAX: usize = 7_400;

/// Who may reach a site. A request must meet each condition that is not empty, so the default admits everybody.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessRule {
    /// Requires a login as a member of one of these directory groups.
    pub groups: BTreeSet<String>,
    /// Requires a client address in one of these networks.
    pub networks: BTreeSet<IpRange>,
    /// The directories in which each of `groups` counts. A group has no entry if its rule was made below level 5, or
    /// before the city had a directory. The state then supplies the directories that are not
    /// [secondary](crate::tenancy::provider::Provider::is_secondary).
    #[serde(default, with = "Since::<5>")]
    pub directories: BTreeMap<String, BTreeSet<Name>>,
}

impl AccessRule {
    pub fn is_public(&self) -> bool {
        self.groups.is_empty() && self.networks.is_empty()
    }

    /// Whether the members of a directory's group are allowed.
    pub fn admits_group(&self, directory: &str, group: &str) -> bool {
        let has_directory = |names: &BTreeSet<Name>| names.iter().any(|name| name.as_str() == directory);
        self.groups.contains(group) && self.directories.get(group).is_none_or(has_directory)
    }

    /// Whether the client's address is allowed. An unknown address matches no network.
    pub fn admits_address(&self, address: Option<IpAddr>) -> bool {
        self.networks.is_empty()
            || address.is_some_and(|address| self.networks.iter().any(|network| network.contains(address)))
    }
}

/// A person from an identity provider (LDAP or OpenID Connect), who needs no role in the city.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    /// `PROVIDER PROOF ACCOUNT`.
    pub subject: String,
    /// The name that sites get: the login name as the directory spells it, with a number for a namesake.
    pub user: String,
    /// The person's full name; empty if unknown, like `email`.
    pub full_name: String,
    pub email: String,
    /// Those of the person's groups that sites' access rules name, spelled as in those rules.
    pub groups: BTreeSet<String>,
}

impl Person {
    fn subject_part(&self, index: usize) -> &str {
        self.subject.splitn(3, ' ').nth(index).unwrap_or_default()
    }

    /// The name of the person's provider.
    pub fn directory(&self) -> &str {
        self.subject_part(0)
    }

    /// What a recheck of the login needs: the encrypted OpenID refresh token, or the time at which the LDAP password was set.
    /// It can be empty.
    pub fn proof(&self) -> &str {
        self.subject_part(1)
    }

    /// The account's subject, which is unique among all providers and survives a renaming.
    pub fn account(&self) -> &str {
        self.subject_part(2)
    }
}

/// A person's login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    pub person: Person,
    pub expires_at: Timestamp,
    /// Whether the city has checked a code from the person's authenticator.
    #[serde(default)]
    pub has_code: bool,
}

/// The ways to log in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Methods {
    pub has_password: bool,
    /// The names of the OpenID Connect providers.
    pub providers: Vec<String>,
    /// Set if a password needs a code from an authenticator: a new secret for a person who has none, in Base32.
    #[serde(default)]
    pub offered_secret: Option<String>,
}

/// The second factor of a login with a password.
#[derive(Default, Serialize, Deserialize)]
pub struct LoginCode {
    pub code: String,
    /// For a person without an authenticator, the [secret](Methods::offered_secret) that the login page has shown.
    pub new_secret: String,
}

/// The start of an OpenID Connect login.
#[derive(Serialize, Deserialize)]
pub struct Redirect {
    pub url: String,
    /// The state, the nonce and the PKCE verifier. The browser stores them in a cookie.
    pub pending: String,
}

/// A router's login request to `scpd`. It contains secrets, so it does not implement `Debug`.
#[derive(Serialize, Deserialize)]
pub enum Request {
    Methods,
    Password {
        user: String,
        password: String,
        #[serde(default)]
        code: LoginCode,
        client: IpAddr,
    },
    StartOidc {
        provider: String,
        redirect_uri: String,
    },
    FinishOidc {
        redirect_uri: String,
        query: String,
        pending: String,
        client: IpAddr,
    },
    /// Signs a pass (a login token) that is valid only for `audience`, and for at most `lifetime_s`.
    Sign {
        login: Login,
        audience: String,
        lifetime_s: Option<u32>,
    },
    /// Verifies a pass (a signed login token), and checks the person's account at the identity provider again.
    Verify {
        pass: String,
        audience: String,
    },
}

#[derive(Serialize, Deserialize)]
pub enum Reply {
    Methods(Methods),
    Redirect(Redirect),
    Login(Login),
    Pass(String),
    Refused(Refusal),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The credentials or the login token (pass) are invalid, or the account is disabled or deleted.
    Denied,
    Throttled,
    /// The directory or `scpd` did not answer.
    Unavailable,
    /// The password is correct, but has expired or was reset.
    PasswordMustChange,
    /// The password is correct, but the code is missing, wrong or used.
    WrongCode,
    /// The password is correct, and the person has to set up an authenticator.
    NoAuthenticator,
    /// The city requires a second factor, and the person's OpenID provider is not known to enforce one.
    SingleFactorProvider,
}
