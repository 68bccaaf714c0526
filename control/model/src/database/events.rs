//! Whether MariaDB runs its scheduled events. A quiet copy does not, because an event could delete the rescued rows again.

use super::{Database, Engine, settings::Settings};
use crate::ServiceActivity;

pub const SETTING: &str = "event_scheduler";
pub const ON: &str = "ON";
pub const OFF: &str = "OFF";

pub fn are_enabled(settings: &Settings) -> bool {
    settings.get(SETTING).is_none_or(|value| value == ON)
}

impl Database {
    /// The settings that the engine gets. The owner's own stay as they are, and apply again after the activation.
    pub fn settings_for(&self, activity: ServiceActivity) -> Settings {
        let mut settings = self.effective_settings();
        if self.engine == Engine::Mysql && activity.is_quiet() {
            settings.insert(SETTING.into(), OFF.into());
        }
        settings
    }
}
