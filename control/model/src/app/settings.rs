//! What an administrator sets once for all applications of a city.

use serde::{Deserialize, Serialize};

/// Where builds fetch dependencies; none: the default of the package manager.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registries {
    pub pypi: Option<String>,
    pub npm: Option<String>,
    pub composer: Option<String>,
}

/// The mail server that takes the city's mail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MailRelay {
    /// `smtp://…` or `smtps://…`, possibly with a user and a password.
    pub url: String,
    /// The envelope sender of all mail.
    pub sender: String,
}
