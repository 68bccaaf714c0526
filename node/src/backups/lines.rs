//! Finds the lines of backups in a target: a city reports those of other cities, and a rebuild follows exactly one.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use scp_backup::engine::Snapshot;
use scp_client::{
    local::{LocalLine, LocalLines},
    v1::Time,
};
use scp_model::{
    CityId, Name, Timestamp,
    backup::target::{AncestorCity, TargetReport},
};

use super::{about::city_of, job::Job};

impl Job {
    /// Lists the backups of the city's state, with which another city ends each of its runs.
    pub(super) async fn watch(&self) -> Result<()> {
        for open in self.open_all().await? {
            let listing = open.connection.run(open.repository.snapshots()).await?;
            self.report_other_lines(&listing.snapshots).await?;
        }
        Ok(())
    }

    /// Reports the snapshots of other cities that are newer than those that the state knows.
    pub(super) async fn report_other_lines(&self, snapshots: &[Snapshot]) -> Result<()> {
        let state = self.backups.state();
        let known: BTreeMap<_, _> = state.other_lines(&self.key.target).collect();

        // The snapshots are in the order of their times, so each city's last one remains.
        let mut found = BTreeMap::new();
        for snapshot in snapshots {
            let Some(city) = city_of(snapshot) else { continue };
            let is_new = known.get(&city).is_none_or(|line| line.last_at < snapshot.time);
            if is_new && !state.is_on_own_line(city, snapshot.time) {
                found.insert(city, snapshot.time);
            }
        }

        if found.is_empty() || !state.notes_other_lines() {
            return Ok(());
        }
        self.target.report(TargetReport::OtherLines(found)).await
    }
}

/// A city that has saved its state in a target.
#[derive(Debug)]
pub(super) struct WritingCity {
    pub(super) id: CityId,
    pub(super) name: Name,
    pub(super) last_at: Timestamp,
    pub(super) ancestors: Vec<AncestorCity>,
}

impl WritingCity {
    /// Whether a snapshot is on this city's line.
    pub(super) fn includes(&self, snapshot: &Snapshot) -> bool {
        city_of(snapshot).is_some_and(|city| city == self.id || self.continues(city, snapshot.time))
    }

    /// Whether this city descends from `city` by a rebuild at or after `at`.
    fn continues(&self, city: CityId, at: Timestamp) -> bool {
        self.ancestors.iter().any(|ancestor| ancestor.city == city && at <= ancestor.rebuilt_at)
    }

    fn descends_from(&self, city: CityId) -> bool {
        self.ancestors.iter().any(|ancestor| ancestor.city == city)
    }

    fn line(&self) -> LocalLine {
        LocalLine {
            city: self.id,
            name: self.name.to_string(),
            rebuilt_at: self.ancestors.last().map(|ancestor| Time(ancestor.rebuilt_at)),
            last_backup_at: Time(self.last_at),
        }
    }
}

/// The city whose line a rebuild has to follow; `None` if all backups are on one line. Fails with [`LocalLines`] if there
/// are several and none is `wanted`.
pub(super) fn choose(cities: &[WritingCity], wanted: Option<CityId>) -> Result<Option<&WritingCity>> {
    if let Some(id) = wanted {
        let chosen = cities.iter().find(|city| city.id == id);
        let missing = || {
            format!("the target has no intact backup of the city {id}. Without --line, the lines are listed")
        };
        return chosen.map(Some).with_context(missing);
    }

    let is_continued = |city: &WritingCity| cities.iter().any(|other| other.continues(city.id, city.last_at));
    let ends: Vec<&WritingCity> = cities.iter().filter(|city| !is_continued(city)).collect();
    if ends.len() < 2 {
        return Ok(None);
    }

    let lines = ends.iter().map(|city| city.line()).collect();
    bail!(LocalLines { lines, parted_at: parting(&ends).map(Time) })
}

/// The first rebuild of the last city that all these lines have in common.
fn parting(ends: &[&WritingCity]) -> Option<Timestamp> {
    let is_common = |id: CityId| ends.iter().all(|end| end.id == id || end.descends_from(id));
    let last_common =
        ends.iter().filter_map(|end| end.ancestors.iter().rfind(|ancestor| is_common(ancestor.city)));

    // A line that ends with the common city itself names that city's own ancestor, which is one step too early.
    let candidates: Vec<&AncestorCity> = last_common.collect();
    let newest = candidates.iter().max_by_key(|ancestor| ancestor.rebuilt_at)?.city;
    candidates.iter().filter(|ancestor| ancestor.city == newest).map(|ancestor| ancestor.rebuilt_at).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `ancestors` has each ancestor's number, and the time of the rebuild from it.
    fn city(number: u128, last_at: u64, ancestors: &[(u128, u64)]) -> WritingCity {
        let ancestors = ancestors.iter().map(|&(number, at)| AncestorCity {
            city: CityId::from_u128(number),
            state_at: Timestamp(0),
            target: None,
            restored_to: None,
            trusted_until: None,
            rebuilt_at: Timestamp(at),
        });
        WritingCity {
            id: CityId::from_u128(number),
            name: "agueda".parse().expect("a name"),
            last_at: Timestamp(last_at),
            ancestors: ancestors.collect(),
        }
    }

    #[track_caller]
    fn assert_lines(cities: &[WritingCity], numbers: [u128; 2], parted_at: u64) {
        let found = choose(cities, None).expect_err("it asks").downcast::<LocalLines>().expect("lines");
        let ids: Vec<CityId> = found.lines.iter().map(|line| line.city).collect();
        assert_eq!(ids, numbers.map(CityId::from_u128));
        assert_eq!(found.parted_at.map(|at| at.0), Some(Timestamp(parted_at)));
    }

    #[test]
    fn a_rebuild_of_a_rebuilt_city_is_one_line() {
        let cities = [city(3, 50, &[(1, 20), (2, 40)]), city(2, 30, &[(1, 20)]), city(1, 10, &[])];
        assert!(choose(&cities, None).expect("it does not ask").is_none());
    }

    #[test]
    fn a_rebuild_asks_which_of_two_lines_to_follow() {
        // The original wrote after the trial was built.
        assert_lines(&[city(2, 40, &[(1, 20)]), city(1, 30, &[])], [2, 1], 20);
        // So did an original that was itself rebuilt.
        assert_lines(
            &[city(3, 60, &[(1, 20), (2, 40)]), city(2, 50, &[(1, 20)]), city(1, 10, &[])],
            [3, 2],
            40,
        );
        // Two cities were rebuilt from one.
        assert_lines(&[city(3, 60, &[(1, 40)]), city(2, 50, &[(1, 20)]), city(1, 30, &[])], [3, 2], 20);
    }

    #[test]
    fn a_chosen_line_has_its_ancestor_only_up_to_the_rebuild() {
        let cities = [city(2, 40, &[(1, 20)]), city(1, 30, &[])];
        let chosen = choose(&cities, Some(CityId::from_u128(2))).expect("it exists").expect("it is chosen");
        let includes = |number: u128, at: u64| {
            let tags = vec![format!("city:{}", CityId::from_u128(number))];
            chosen.includes(&Snapshot {
                id: scp_model::Digest([0; 32]),
                time: Timestamp(at),
                tags,
                image_name: None,
            })
        };

        assert!(includes(1, 10) && includes(2, 40) && !includes(1, 30) && !includes(3, 10));
        assert!(choose(&cities, Some(CityId::from_u128(3))).is_err());
    }
}
