//! The ports of a Compose application's services that clients reach.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A route to another port than the one that gets the application's requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AppServiceRoute {
    /// `HOST` or `HOST/PATH`.
    pub route: String,
    /// `SERVICE:PORT`.
    pub target: String,
    /// Why it is not served now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<String>,
}

/// A TCP or UDP port, or a range of ports, at the router's addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AppPort {
    /// Such as `2222/tcp` or `10000-10010/udp`.
    pub published: String,
    /// The first of those ports.
    pub port: u16,
    /// Such as `git:22/tcp`.
    pub target: String,
    /// The networks that may connect.
    pub allow: Vec<String>,
    /// Why it is not served now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<String>,
}

/// Publishes a port of a service, or replaces the networks of one that is published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AppPortPublish {
    /// `SERVICE:PORT[-LAST][/udp]`, with the ports inside the container.
    pub target: String,
    /// The first port at the router. By default it is the present one, or a free one from 20000 to 29999. Others need an operator.
    #[serde(default)]
    pub port: Option<u16>,
    /// The IPv4 networks that may connect; `0.0.0.0/0` admits everybody.
    pub allow: Vec<String>,
}
