//! Client methods for the city's settings and capacity.

use reqwest::Method;
use scp_model::settings::region::RegionSettings;

use super::{Client, Result, send::Call};
use crate::v1::{
    AppCapacity, CapacityQuery, CitySettings, MailQueue, OutboundReport, OutboundTest, SettingsChange,
};

impl Client {
    pub async fn settings(&self) -> Result<CitySettings> {
        self.get(&["v1", "settings"]).await
    }

    /// Restricts who may add host names, and sets the country's time zone and locale. Those are the defaults
    /// for a new city but not for an upgraded one. The error is a warning to show to the user who creates the city.
    pub async fn configure_new_city(&self, country: &str) -> std::result::Result<(), String> {
        let RegionSettings { time_zone, locale } = RegionSettings::of_country(country);
        let change =
            SettingsChange { restricts_hosts: Some(true), time_zone, locale, ..SettingsChange::default() };
        self.change_settings(&change).await.map(drop).map_err(|error| {
            format!("Any member can add host names, and the city has no time zone or locale ({error}). Set them: scpctl settings set --help")
        })
    }

    pub async fn change_settings(&self, change: &SettingsChange) -> Result<CitySettings> {
        self.json(Call::new(Method::PATCH, &["v1", "settings"]).body(change)).await
    }

    pub async fn test_outbound(&self, test: &OutboundTest) -> Result<OutboundReport> {
        self.json(Call::new(Method::POST, &["v1", "outbound-test"]).body(test)).await
    }

    pub async fn mail_queue(&self) -> Result<MailQueue> {
        self.get(&["v1", "mail-queue"]).await
    }

    /// Fails with `no_room` or `quota_exceeded` if the application does not fit.
    pub async fn check_app_capacity(&self, query: &CapacityQuery) -> Result<AppCapacity> {
        self.json(Call::new(Method::GET, &["v1", "app-capacity"]).query(query)).await
    }
}
