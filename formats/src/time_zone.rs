//! The time zones of cron jobs and of guests' clocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use jiff::tz::{TimeZone, TimeZoneDatabase};
use scp_model::{
    Text, Timestamp,
    app::{
        CronJob,
        cron::{Offsets, split_zone},
    },
    vm::hardware::ZoneName,
};

use crate::texts;

/// The zone's name in its usual spelling. Only names of the built-in database are accepted, because every server has those.
pub fn checked(name: &str) -> Result<String, Text> {
    let zone = TimeZoneDatabase::bundled().get(name).ok();
    let usual_name = zone.and_then(|zone| zone.iana_name().map(str::to_owned));
    usual_name.ok_or_else(|| unknown(name))
}

/// The zone for a guest's clock. QEMU reads the server's files, and takes a zone that is missing there for UTC.
pub fn of_guest(name: &str) -> Result<ZoneName, Text> {
    let usual_name = checked(name)?;
    if !Path::new("/usr/share/zoneinfo").join(&usual_name).is_file() {
        return Err(unknown(name));
    }
    ZoneName::try_from(usual_name).map_err(|_| unknown(name))
}

fn unknown(name: &str) -> Text {
    texts::not_time_zone(&format!("{name:?}")).colon(&"timedatectl list-timezones")
}

/// The present offsets of the jobs' zones, by name.
pub fn of_jobs<'a>(jobs: impl Iterator<Item = &'a CronJob>, now: Timestamp) -> BTreeMap<String, Offsets> {
    let names: BTreeSet<&str> = jobs.filter_map(|job| split_zone(&job.schedule).0).collect();
    names.into_iter().filter_map(|name| Some((name.to_owned(), offsets(name, now)?))).collect()
}

/// Returns a zone's offsets. The system's database has priority, because it gets updates between releases.
fn offsets(name: &str, now: Timestamp) -> Option<Offsets> {
    let zone = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok()?;
    let at = |second: i64| jiff::Timestamp::from_second(second).ok();

    // `preceding` excludes a change exactly at its argument, so pass the next second.
    let now_s = i64::try_from(now.0 / 1000).ok()?;
    let changed_s = zone
        .preceding(at(now_s + 1)?)
        .next()
        .map_or(0, |transition| transition.timestamp().as_second().max(0));
    Some(Offsets {
        changed_at: Timestamp(changed_s.unsigned_abs() * 1000),
        before_s: zone.to_offset(at(changed_s - 1)?).seconds(),
        after_s: zone.to_offset(at(now_s)?).seconds(),
    })
}

#[cfg(test)]
mod tests {
    use scp_model::app::cron::{MINUTE_MS, Schedule};

    use super::*;

    #[test]
    fn a_job_runs_once_across_each_change_of_daylight_saving_time() {
        // `expected` lists the job's run times from 00:00 to 04:00 UTC. Madrid changes its clocks at 01:00 UTC.
        for (zone, day, fields, expected) in [
            ("Europe/Madrid", "2024-03-30", "30 2 * * *", "1:30"),
            ("Europe/Madrid", "2024-03-31", "30 2 * * *", "1:00"),
            ("Europe/Madrid", "2024-03-31", "0 2,3,4 * * *", "1:00 2:00"),
            ("Europe/Madrid", "2024-03-31", "30 * * * *", "0:30 1:30 2:30 3:30"),
            ("Europe/Madrid", "2024-04-01", "30 2 * * *", "0:30"),
            ("Europe/Madrid", "2024-10-27", "30 2 * * *", "0:30"),
            ("Europe/Madrid", "2024-10-27", "0 2,3 * * *", "0:00 2:00"),
            ("Europe/Madrid", "2024-10-27", "30 * * * *", "0:30 1:30 2:30 3:30"),
            ("America/St_Johns", "2024-01-01", "0 23 31 dec *", "2:30"),
            ("UTC", "2024-10-27", "30 2 * * *", "2:30"),
        ] {
            let start: jiff::Timestamp = format!("{day}T00:00:00Z").parse().unwrap();
            let start = Timestamp(start.as_millisecond().unsigned_abs());
            let (schedule, mut handled) = (fields.parse::<Schedule>().unwrap(), Timestamp(start.0 - 1));
            let mut runs = Vec::new();
            for minute in 0..240 {
                let now = start.plus_ms(minute * MINUTE_MS);
                if let Some(due) = schedule.last_due_in(offsets(zone, now).unwrap(), handled, now) {
                    handled = due;
                    runs.push(format!("{}:{:02}", minute / 60, minute % 60));
                }
            }
            assert_eq!(runs.join(" "), expected, "{zone} {day} {fields}");
        }
    }

    #[test]
    fn a_zone_means_the_same_on_every_server() {
        assert_eq!(checked("europe/lisbon").unwrap(), "Europe/Lisbon");
        assert!(["localtime", "Europe/Atlantis", "Etc/Unknown", ""].iter().all(|it| checked(it).is_err()));
    }
}
