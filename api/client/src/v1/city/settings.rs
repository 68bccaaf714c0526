//! City-wide settings for failover, background work and maintenance.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::Time;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CitySettings {
    /// How long a node must be down before its VMs restart elsewhere.
    pub evacuation_delay_s: u32,
    /// How long a node must be down before its replicas and database members are rebuilt elsewhere.
    pub rebuild_delay_s: u32,
    /// The rate that all background work of one server shares, in MiB/s.
    pub background_mib_s: u32,
    /// How long a guest may take to shut down before it is powered off.
    pub shutdown_timeout_s: u32,
    /// The end of the current maintenance, if there is one.
    pub maintenance_until: Option<Time>,
    /// A login without a second factor can only enable one. API tokens are not affected.
    #[serde(default)]
    pub requires_second_factor: bool,
    /// The hour, in UTC, at which the daily window for restarts with security updates opens.
    #[serde(default)]
    pub update_hour: u32,
    /// The length of that window in hours. 0: services restart only on request.
    #[serde(default)]
    pub update_window_h: u32,
    /// Whether only administrators and operators give a project a new host name.
    #[serde(default)]
    pub restricts_hosts: bool,
    /// The time zone of new databases, applications and cron jobs; absent for UTC.
    #[serde(default)]
    pub time_zone: Option<String>,
    /// The locale of new databases and applications; absent if the city has none.
    #[serde(default)]
    pub locale: Option<String>,
}

/// Changes to the city's settings. An omitted setting keeps its value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingsChange {
    /// Evacuation delay in seconds; at most a day.
    pub evacuation_delay_s: Option<u32>,
    /// Rebuild delay in seconds; at most seven days.
    pub rebuild_delay_s: Option<u32>,
    /// Bandwidth of background work in MiB/s, from 1 to 100,000.
    pub background_mib_s: Option<u32>,
    /// Shutdown timeout in seconds, from one second to one hour.
    pub shutdown_timeout_s: Option<u32>,
    /// The duration of maintenance from now on, at most three days; 0 ends maintenance.
    pub maintenance_s: Option<u32>,
    /// Only an administrator can change this setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requires_second_factor: Option<bool>,
    /// Hour at which the update window starts, from 0 to 23.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update_hour: Option<u32>,
    /// Length of the update window in hours, from 0 to 24.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update_window_h: Option<u32>,
    /// Build or check all runtimes in use now, and restart the services that are outdated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub updates_now: bool,
    /// Whether only administrators and operators give a project a new host name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restricts_hosts: Option<bool>,
    /// A name such as `Europe/Lisbon`. Existing objects keep their time zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// A locale such as `pt-PT`, or an empty text for none. Existing objects keep their locale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale: Option<String>,
}
