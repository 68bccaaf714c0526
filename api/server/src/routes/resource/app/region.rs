//! The time zone and the locale of an application, and the time zones of its cron jobs.

use scp_api_core::invalid::Invalid;
use scp_formats::time_zone;
use scp_model::{
    Level,
    app::{
        CronJob, Template,
        cron::{in_zone, split_zone},
    },
    database::locale,
    settings::region::RegionSettings,
};
use scp_state::State;

use crate::v1;

/// Below format level 5 the change is dropped, so that a push still works during a city upgrade.
pub(super) fn change(state: &State, template: &mut Template, body: &v1::AppChange, invalid: &mut Invalid) {
    if state.level < Level::FIFTH {
        return;
    }

    let zone = body.time_zone.as_deref().and_then(|name| invalid.take("time_zone", time_zone::checked(name)));
    let locale = body.locale.as_deref().and_then(|text| match text {
        "" => Some(String::new()),
        text => invalid.take("locale", locale::checked(text)),
    });
    template.region.change(zone.as_deref(), locale.as_deref());
}

/// The time zone for new jobs that state none. `region` is the application's, with the request's change.
pub(super) fn zone_of_new_jobs(
    state: &State,
    region: &RegionSettings,
    body: &v1::AppChange,
) -> Option<String> {
    match body.time_zone {
        Some(_) => region.time_zone.clone(),
        None => region.time_zone.clone().or(state.region().time_zone),
    }
}

/// Completes a schedule that states no time zone. A job that is replaced keeps its zone, so that a push never moves it.
pub(super) fn schedule(stated: &str, replaced: Option<&CronJob>, default: Option<&str>) -> String {
    let zone = replaced.map_or(default, |job| split_zone(&job.schedule).0);
    in_zone(stated, split_zone(stated).0.or(zone))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_job_without_a_zone_gets_the_default() {
        let default = Some("Europe/Lisbon");
        let in_utc = CronJob { schedule: "0 1 * * *".into(), command: "true".into() };

        assert_eq!(schedule("0 2 * * *", None, default), "CRON_TZ=Europe/Lisbon 0 2 * * *");
        assert_eq!(schedule("0 2 * * *", Some(&in_utc), default), "0 2 * * *");
        assert_eq!(schedule("CRON_TZ=UTC 0 2 * * *", None, default), "CRON_TZ=UTC 0 2 * * *");
    }
}
