//! Whether MariaDB runs its scheduled events. A restored copy does not, because an event could delete the rescued rows again.

use super::{Database, Engine, settings::Settings};

pub const SETTING: &str = "event_scheduler";
pub const ON: &str = "ON";
pub const OFF: &str = "OFF";
/// Like [`OFF`], but the state removes this value when an application is bound to the database.
pub const WHEN_BOUND: &str = "WHEN_BOUND";

pub fn are_enabled(settings: &Settings) -> bool {
    settings.get(SETTING).is_none_or(|value| value == ON)
}

impl Database {
    /// Pauses the events with [`OFF`] or [`WHEN_BOUND`], unless the owner has turned them off.
    pub fn pause_events(&mut self, value: &str) {
        if self.engine == Engine::Mysql && self.settings.get(SETTING).is_none_or(|present| present != OFF) {
            self.settings.insert(SETTING.into(), value.into());
        }
    }

    pub fn events_await_binding(&self) -> bool {
        self.settings.get(SETTING).is_some_and(|value| value == WHEN_BOUND)
    }
}
