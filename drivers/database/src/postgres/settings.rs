//! The owner's settings in PostgreSQL.
//!
//! A standby refuses to start, or pauses its replay, with lower [`LIMITS`] than its primary has. So it keeps the primary's until
//! the primary has restarted with lower ones, and then needs another restart.

use std::{fs, io, os::unix::fs::FileExt};

use scp_model::database::{Engine, settings::default_max_connections};

use super::Postgres;

/// Options that shield the platform's own sessions from the owner's settings.
pub(super) const OWN_SESSIONS: &str = "-c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0 \
    -c log_min_duration_statement=-1 -c timezone=UTC -c datestyle=ISO,MDY \
    -c local_preload_libraries= -c session_preload_libraries= -c idle_session_timeout=0";

/// Settings that take effect only at startup, and that a standby must not set lower than its primary. Each
/// has the offset in `pg_control` of the primary's value, which no SQL function returns.
const LIMITS: [(&str, u64); 2] = [("max_connections", 180), ("max_locks_per_transaction", 196)];
const LOCKS_DEFAULT: u64 = 64;
/// The `pg_control` versions for which the offsets in `LIMITS` are valid: PostgreSQL 13 to 16, and 17.
const CONTROL_VERSIONS: [u32; 2] = [1300, 1700];
const CONTROL_VERSION_OFFSET: u64 = 8;

impl Postgres {
    fn is_missing_zone(&self, name: &str, value: &str) -> bool {
        name == "timezone" && !self.site.programs.root.tree.join("usr/share/zoneinfo").join(value).is_file()
    }

    fn in_control_file(&self, offset: u64) -> Option<u64> {
        let file = fs::File::open(self.data().join("global/pg_control")).ok()?;
        let number = |offset| {
            let mut bytes = [0; 4];
            file.read_exact_at(&mut bytes, offset).ok().map(|()| u32::from_ne_bytes(bytes))
        };

        let value = number(offset)?;
        let version = number(CONTROL_VERSION_OFFSET)?;
        CONTROL_VERSIONS.contains(&version).then_some(u64::from(value))
    }

    /// The values of [`LIMITS`] that the engine would start with.
    fn limits(&self, is_standby: bool) -> [(&'static str, String); 2] {
        let settings = self.site.valid_settings(Engine::Postgres);
        let defaults = [default_max_connections(self.site.resources.memory_mib), LOCKS_DEFAULT];
        std::array::from_fn(|index| {
            let (name, offset) = LIMITS[index];
            let set = settings
                .iter()
                .find(|(setting, _)| setting.name == name)
                .and_then(|(_, value)| value.parse().ok());
            let least = if is_standby { self.in_control_file(offset).unwrap_or_default() } else { 0 };
            (name, set.unwrap_or(defaults[index]).max(least).to_string())
        })
    }

    /// Returns the owner's settings. A time zone that this server lacks is omitted, because PostgreSQL would
    /// not start with it.
    pub(super) fn owners_settings(&self, is_standby: bool) -> Vec<(&'static str, String)> {
        let mut settings = self.site.valid_settings(Engine::Postgres);
        settings
            .retain(|(setting, value)| !setting.needs_restart && !self.is_missing_zone(setting.name, value));
        settings
            .into_iter()
            .map(|(setting, value)| (setting.name, value))
            .chain(self.limits(is_standby))
            .collect()
    }

    pub(super) async fn reload_settings(&self) -> io::Result<()> {
        self.write_main_config(self.data().join("standby.signal").exists())?;
        self.write_login_rules()?;
        self.query("SELECT pg_reload_conf()").await?;

        let settings = self.site.valid_settings(Engine::Postgres);
        match settings.iter().find(|(setting, value)| self.is_missing_zone(setting.name, value)) {
            Some((_, zone)) => {
                Err(io::Error::other(format!("its server does not know the time zone {zone}")))
            }
            None => Ok(()),
        }
    }

    pub(super) async fn runs_with_other_limits(&self) -> io::Result<bool> {
        let columns = LIMITS.map(|(name, _)| format!("current_setting('{name}')")).join(", ");
        let row = self.query(&format!("SELECT pg_is_in_recovery(), {columns}")).await?.concat();
        let (is_standby, running) = row.split_first().ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(self.limits(is_standby == "t").map(|(_, value)| value) != running)
    }
}
