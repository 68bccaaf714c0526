//! The first settings of a new city.

use scp_model::{Text, settings::region::RegionSettings};

use super::Client;
use crate::v1::SettingsChange;

impl Client {
    /// Restricts who may add host names, and sets the country's time zone and locale. Those are the defaults
    /// for a new city but not for an upgraded one. The error is a warning to show to the user who creates the city.
    pub async fn configure_new_city(&self, country: &str) -> Result<(), Text> {
        let RegionSettings { time_zone, locale } = RegionSettings::of_country(country);
        let change =
            SettingsChange { restricts_hosts: Some(true), time_zone, locale, ..SettingsChange::default() };
        self.change_settings(&change).await.map(drop).map_err(|error| {
            format!("Any member can add host names, and the city has no time zone or locale ({error}). Set them: scpctl settings set --help").into()
        })
    }
}
