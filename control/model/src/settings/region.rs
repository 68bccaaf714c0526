//! The time zone and the locale that new databases, applications and cron jobs take from their dump or from the city.

use serde::{Deserialize, Serialize};

pub const UTC: &str = "UTC";
/// The variables that give an instance its application's region.
pub const TIME_ZONE_VARIABLE: &str = "SCP_TIME_ZONE";
pub const LOCALE_VARIABLE: &str = "SCP_LOCALE";

/// Countries whose main language has a [locale](crate::database::locale), with that language and their capital's time zone.
const COUNTRIES: [(&str, &str, &str); 30] = [
    ("AT", "de", "Europe/Vienna"),
    ("BE", "nl", "Europe/Brussels"),
    ("BG", "bg", "Europe/Sofia"),
    ("CH", "de", "Europe/Zurich"),
    ("CY", "el", "Asia/Nicosia"),
    ("CZ", "cs", "Europe/Prague"),
    ("DE", "de", "Europe/Berlin"),
    ("DK", "da", "Europe/Copenhagen"),
    ("EE", "et", "Europe/Tallinn"),
    ("ES", "es", "Europe/Madrid"),
    ("FI", "fi", "Europe/Helsinki"),
    ("FR", "fr", "Europe/Paris"),
    ("GB", "en", "Europe/London"),
    ("GR", "el", "Europe/Athens"),
    ("HR", "hr", "Europe/Zagreb"),
    ("HU", "hu", "Europe/Budapest"),
    ("IE", "en", "Europe/Dublin"),
    ("IS", "is", "Atlantic/Reykjavik"),
    ("IT", "it", "Europe/Rome"),
    ("LT", "lt", "Europe/Vilnius"),
    ("LU", "fr", "Europe/Luxembourg"),
    ("LV", "lv", "Europe/Riga"),
    ("NL", "nl", "Europe/Amsterdam"),
    ("NO", "nb", "Europe/Oslo"),
    ("PL", "pl", "Europe/Warsaw"),
    ("PT", "pt", "Europe/Lisbon"),
    ("RO", "ro", "Europe/Bucharest"),
    ("SE", "sv", "Europe/Stockholm"),
    ("SI", "sl", "Europe/Ljubljana"),
    ("SK", "sk", "Europe/Bratislava"),
];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionSettings {
    /// A name such as `Europe/Lisbon`; `None` for UTC.
    pub time_zone: Option<String>,
    /// A language tag such as `pt-PT`; `None` for the default of the engine or runtime.
    pub locale: Option<String>,
}

impl RegionSettings {
    /// The region of a new city in the country with this code.
    pub fn of_country(code: &str) -> Self {
        let found = COUNTRIES.iter().find(|(country, ..)| country.eq_ignore_ascii_case(code));
        Self {
            time_zone: found.map(|(_, _, zone)| (*zone).to_owned()),
            locale: found.map(|(country, language, _)| format!("{language}-{country}")),
        }
    }

    /// Sets the values that are given. `UTC` and an empty text restore the defaults.
    pub fn change(&mut self, time_zone: Option<&str>, locale: Option<&str>) {
        if let Some(zone) = time_zone {
            self.time_zone = if ["", UTC].contains(&zone) { None } else { Some(zone.to_owned()) };
        }
        if let Some(locale) = locale {
            self.locale = if locale.is_empty() { None } else { Some(locale.to_owned()) };
        }
    }
}
