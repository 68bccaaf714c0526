//! The outbound proxy, the mail relay's OAuth client, and the mail queue.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::Time;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OutboundProxy {
    pub url: String,
    pub has_login: bool,
    pub has_ca: bool,
    pub exceptions: Vec<String>,
    pub build_domains: Vec<String>,
}

/// Changes to the outbound proxy. An absent field keeps its value, and an empty one removes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct OutboundProxyChange {
    /// The proxy's URL, `http://HOST:PORT`. A new URL does not inherit the login.
    pub url: Option<String>,
    /// `USER:PASSWORD`, for Basic authentication.
    pub login: Option<String>,
    /// PEM of the CA of a proxy that inspects TLS.
    pub ca: Option<String>,
    /// Reached directly: domains with their subdomains, addresses and CIDR blocks.
    pub exceptions: Option<Vec<String>>,
    /// Domains whose names the proxy resolves for builds; `*` for all.
    pub build_domains: Option<Vec<String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct OutboundTest {
    /// `https://`, `http://` or `sftp://`. Absent: the destinations in the city's settings.
    pub url: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OutboundReport {
    pub checks: Vec<OutboundCheck>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OutboundCheck {
    pub node: String,
    pub destination: String,
    /// Absent for a direct connection.
    pub proxy: Option<String>,
    pub failure: Option<String>,
}

/// A client for OAuth 2's client credentials grant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MailOauth {
    /// The token endpoint. An empty value removes the client.
    pub token_url: String,
    pub client_id: String,
    pub client_secret: String,
    /// The scope; if absent, that of Microsoft 365.
    pub scope: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MailQueue {
    /// The number of mails on the nodes that responded.
    pub total: u64,
    /// Queued mail, oldest first; at most 200 per node.
    pub mails: Vec<QueuedMail>,
    /// The nodes that did not respond.
    pub unreachable: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueuedMail {
    pub node: String,
    pub project: String,
    pub app: String,
    pub queued_at: Time,
    pub bytes: u64,
    /// Why the last attempt failed.
    pub error: Option<String>,
}
