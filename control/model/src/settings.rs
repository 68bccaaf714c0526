//! City-wide settings for failover, background work, maintenance and logins.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

const DAY_S: u32 = 86_400;

/// The defaults are part of the stored format: a snapshot omits settings that equal them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CitySettings {
    /// How long a node must be down before its VMs restart elsewhere.
    pub evacuation_delay_s: u32,
    /// How long a node must be down before its replicas and database members are rebuilt elsewhere.
    pub rebuild_delay_s: u32,
    /// The rate that all background work of one server shares, in MiB/s.
    pub background_mib_s: u32,
    /// How long a guest may take to shut down before it is powered off.
    pub shutdown_timeout_s: u32,
    /// Until this time, VMs stay on nodes that are down, and no node's replicas are rebuilt.
    pub maintenance_until: Option<Timestamp>,
    /// A login without a second factor can only enable one.
    pub requires_second_factor: bool,
}

impl Default for CitySettings {
    fn default() -> Self {
        Self {
            evacuation_delay_s: 0,
            // A firmware update reboots a server several times.
            rebuild_delay_s: 1800,
            // About half of a 1 Gbit/s link.
            background_mib_s: 64,
            // The default of libvirt-guests.
            shutdown_timeout_s: 300,
            maintenance_until: None,
            requires_second_factor: false,
        }
    }
}

impl CitySettings {
    pub fn is_in_maintenance(&self, now: Timestamp) -> bool {
        self.maintenance_until.is_some_and(|until| now < until)
    }
}

/// Changes the given settings. Refused if a value is out of range.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsChange {
    pub evacuation_delay_s: Option<u32>,
    pub rebuild_delay_s: Option<u32>,
    pub background_mib_s: Option<u32>,
    pub shutdown_timeout_s: Option<u32>,
    /// The duration of maintenance from now on; 0 ends maintenance.
    pub maintenance_s: Option<u32>,
    pub requires_second_factor: Option<bool>,
}

impl SettingsChange {
    /// The name, the value and the valid range of each given setting.
    pub fn values(&self) -> impl Iterator<Item = (&'static str, u32, RangeInclusive<u32>)> {
        let all = [
            ("evacuation_delay_s", self.evacuation_delay_s, 0..=DAY_S),
            ("rebuild_delay_s", self.rebuild_delay_s, 0..=7 * DAY_S),
            ("background_mib_s", self.background_mib_s, 1..=100_000),
            ("shutdown_timeout_s", self.shutdown_timeout_s, 1..=3600),
            ("maintenance_s", self.maintenance_s, 0..=3 * DAY_S),
        ];
        all.into_iter().filter_map(|(name, value, range)| Some((name, value?, range)))
    }

    pub fn applied_to(&self, old: CitySettings, now: Timestamp) -> CitySettings {
        let end = |seconds: u32| (seconds > 0).then(|| now.plus_ms(u64::from(seconds) * 1000));
        CitySettings {
            evacuation_delay_s: self.evacuation_delay_s.unwrap_or(old.evacuation_delay_s),
            rebuild_delay_s: self.rebuild_delay_s.unwrap_or(old.rebuild_delay_s),
            background_mib_s: self.background_mib_s.unwrap_or(old.background_mib_s),
            shutdown_timeout_s: self.shutdown_timeout_s.unwrap_or(old.shutdown_timeout_s),
            maintenance_until: self.maintenance_s.map_or(old.maintenance_until, end),
            requires_second_factor: self.requires_second_factor.unwrap_or(old.requires_second_factor),
        }
    }
}
