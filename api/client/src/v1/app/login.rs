//! The logins of applications at their databases.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::Time;

/// A login that stands for a binding's own.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct StatedLogin {
    pub user: String,
    /// Empty for a user who needs none.
    pub password: String,
    /// A name that stands for the binding's database.
    pub database: Option<String>,
    /// In place of `password`: its hash, as the variables of another application list it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
}

impl fmt::Debug for StatedLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StatedLogin")
            .field("user", &self.user)
            .field("database", &self.database)
            .finish_non_exhaustive()
    }
}

/// The logins and database names that stand for those of an application's bindings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AppLogins {
    /// The users of the accepted logins.
    pub users: Vec<String>,
    pub names: Vec<String>,
    /// The latest logins that nothing states. They were refused, unless the binding accepts any login.
    pub unknown: Vec<UnknownLogin>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnknownLogin {
    /// The number for `accept_logins`.
    pub number: u64,
    /// Absent if only the database's name is unknown.
    pub user: Option<String>,
    /// Absent if only the user or the password is unknown.
    pub database: Option<String>,
    pub at: Time,
}

/// A binding's own login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BindingLogin {
    pub engine: String,
    pub user: String,
    pub password: String,
    pub database: String,
    /// The logins of the Compose service that the database replaces. Another binding accepts them as its `logins`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stated: Vec<StatedLogin>,
}
