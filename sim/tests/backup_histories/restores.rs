//! Assembles what the state chooses for a restore or a rebuild, and compares it with the model.

use scp_model::{
    CityId, Timestamp,
    backup::target::{CatalogEntry, HOUR_MS, RecoveryChoice, SavedKind},
};
use scp_state::{
    NewBeginning,
    backup_targets::{ChosenBackup, RecoverySource, RestorePoint, RestoreQuery, misses_moment},
};

use crate::{
    History, Outcome,
    city::City,
    model::{Contents, Store},
    support::backup_targets::nas,
};

/// No moment, a recent one, or one near the end of any city's backup of the store.
fn draw_moment(store: Store, now: Timestamp, history: &mut History) -> Option<Timestamp> {
    let backups = history.target.snapshots.values().map(|snapshot| &snapshot.entry.backup);
    let of_store = backups.filter(|backup| backup.item.name.as_str() == store.name());
    let mut ends: Vec<Timestamp> = of_store.map(|backup| backup.at).collect();
    ends.push(now);

    match history.random.below(5) {
        0 => None,
        1 => Some(Timestamp(now.0 - history.random.below(HOUR_MS))),
        _ => Some(Timestamp(history.random.pick(&ends).0 + 2000 - history.random.below(10_000))),
    }
}

impl City {
    fn point(&self, kind: SavedKind, name: &str, to: Option<Timestamp>) -> Option<RestorePoint<'_>> {
        let projects = [self.project];
        self.world.state.restore_point(&RestoreQuery { kind, name, projects: &projects, to, from: None }).ok()
    }

    /// A city may lack a backup only if another one has removed snapshots since its founding.
    #[track_caller]
    fn accept_lack(&self, history: &mut History) {
        let mut removals = history.target.removals.iter();
        let has_excuse = removals.any(|(city, at)| *city != self.id() && *at >= self.founded_at);
        assert!(has_excuse, "a backup is missing that only this city could have removed");
        history.say("another city has removed a backup that is needed".into());
    }

    /// Reads a snapshot, and checks it against this city's timeline.
    fn assemble(
        &self,
        store: Store,
        entry: &CatalogEntry,
        at: Timestamp,
        history: &mut History,
    ) -> Option<Contents> {
        history.say(format!("{} returns to {}", store.name(), at.0));
        let Some(contents) = history.target.read(store, entry, at).cloned() else {
            self.accept_lack(history);
            return None;
        };
        assert_eq!(Some(&contents), self.timeline.at(store, at), "the restored data is not the model's");
        Some(contents)
    }

    pub fn restore_app(&self, history: &mut History) {
        let to = draw_moment(Store::Files, self.now(), history);
        history.say(format!("asked for {to:?}"));
        let Some(point) = self.point(SavedKind::App, "shop", to) else {
            if to.is_none() {
                self.accept_lack(history);
            }
            return;
        };
        assert!(to.is_none_or(|to| point.at <= to), "the restore point is later: {:?}", point.at);

        let Some(files) = self.assemble(Store::Files, point.entry, point.at, history) else { return };
        let Some(rows) = self.assemble(Store::Shop, point.used[0], point.at, history) else { return };
        let code = history.target.snapshots[&point.entry.snapshot].code;
        assert!(rows.records.is_subset(&files.records), "a row lacks its file");
        assert_eq!(rows.schema, Some(code), "the tables are of another release");
        history.reach(Outcome::AppRestored);
    }

    pub fn restore_database(&self, history: &mut History) {
        let store = *history.random.pick(&[Store::Shop, Store::Ledger]);
        let to = draw_moment(store, self.now(), history);
        history.say(format!("asked for {} at {to:?}", store.name()));

        // As in the API, the newest point identifies the database if the moment is before its first backup.
        let found = self.point(SavedKind::Database, store.name(), to);
        let Some(point) = found.or_else(|| self.point(SavedKind::Database, store.name(), None)) else {
            return;
        };
        let database = point.object.subject;
        if let Some(to) = to
            && misses_moment(point.object.kind, point.at, to)
        {
            history.reach(Outcome::MomentRefused);
            let (earlier, later) = self.world.state.nearest_moments(self.project, database, to);
            for offered in earlier.into_iter().chain(later) {
                let point = self.point(SavedKind::Database, &database.id(), Some(offered));
                let point = point.expect("an offered moment has a restore point");
                assert_eq!(point.at, offered, "an offered moment would be refused too");
                self.assemble(store, point.entry, offered, history);
            }
            return;
        }

        assert!(to.is_none_or(|to| point.at == to), "it succeeds with another moment: {:?}", point.at);
        if self.assemble(store, point.entry, point.at, history).is_none() {
            return;
        }
        if to.is_some() {
            history.reach(Outcome::ExactMoment);
        }
        if self.world.state.saved_object(database).is_none() {
            history.reach(Outcome::DeletedRestored);
        }
    }

    /// The recovery's plan for a store; `None` if the state does not have it.
    fn source(&self, store: Store, choice: &RecoveryChoice) -> Option<RecoverySource> {
        let state = &self.world.state;
        let kind = if store == Store::Files { "volume" } else { "database" };
        let title = format!("{kind} {}", store.name());
        let mut plan = state.recovery_plan(choice).into_iter();
        plan.find(|lost| state.title(lost.subject) == title.as_str()).map(|lost| lost.source)
    }

    /// The backup that returns a store together with the rest of its application.
    fn backup_with_app(&self, store: Store, origin: &City, history: &mut History) -> Option<ChosenBackup> {
        match self.source(store, &RecoveryChoice::default()) {
            Some(RecoverySource::Backup(backup)) if backup.app.is_some() => Some(backup),
            _ => {
                origin.accept_lack(history);
                None
            }
        }
    }

    fn fill_database(&mut self, store: Store, rows: Contents, operation: &str) {
        let name = store.name();
        self.run(&format!(
            "operation {operation} fetch fetched={operation}-{name}
            step-database {name} restore fetched={operation}-{name} step-of={operation}
            member {name} a\n report a member {name} serving full=yes"
        ));
        self.start(store, rows);
    }

    /// Returns `None` if the recovery would fail, or would end with a warning about the release.
    fn recover_app(&mut self, origin: &City, operation: &str, history: &mut History) -> Option<()> {
        let chosen = self.backup_with_app(Store::Shop, origin, history)?;
        let rows = origin.assemble(Store::Shop, &chosen.entry, chosen.at, history)?;
        let Some(release) = chosen.releases[&self.app] else {
            let mut packages = self.app_status().releases.values().map(|release| release.template.package);
            assert!(packages.all(|package| Some(package) != rows.schema), "the data's release is overlooked");
            history.say("the state lacks the release of all remaining data".into());
            return None;
        };

        let latest = RecoveryChoice { latest_databases: Some(true), ..RecoveryChoice::default() };
        if let Some(RecoverySource::Backup(later)) = self.source(Store::Shop, &latest)
            && later.at != chosen.at
        {
            let later_rows = origin.assemble(Store::Shop, &later.entry, later.at, history)?;
            assert_eq!(later.files_at, Some(chosen.at), "the report would not mention the earlier files");
            assert_eq!(later_rows.schema, rows.schema, "the latest tables are of another release");
            history.reach(Outcome::LaterRows);
        }

        if self.world.state.template_for_return(self.app, release).is_some() {
            self.run(&format!("operation {operation} return shop release={release}"));
            history.reach(Outcome::ReturnedToRelease);
        }
        assert_eq!(rows.schema, Some(self.live_package()), "the tables are of another release");
        self.fill_database(Store::Shop, rows.clone(), operation);

        // The recovery plans again after it has made progress.
        let share = self.backup_with_app(Store::Files, origin, history)?;
        let files = origin.assemble(Store::Files, &share.entry, share.at, history)?;
        assert_eq!((share.at, &share.releases), (chosen.at, &chosen.releases));
        assert!(rows.records.is_subset(&files.records), "a row lacks its file");

        self.run(&format!(
            "operation {operation} fill files begin\n copy files a\n operation {operation} fill files finish
            report a head-gone files\n serve-share files a"
        ));
        self.start(Store::Files, files);
        Some(())
    }

    fn recover_ledger(&mut self, origin: &City, operation: &str, history: &mut History) -> Option<()> {
        self.timeline.record(Store::Ledger, self.now(), None);
        match self.source(Store::Ledger, &RecoveryChoice::default()) {
            Some(RecoverySource::Backup(chosen)) => {
                let rows = origin.assemble(Store::Ledger, &chosen.entry, chosen.at, history)?;
                self.fill_database(Store::Ledger, rows, operation);
            }
            // The state was saved before the ledger's first backup.
            Some(_) => self.run("delete database ledger"),
            None => {}
        }
        Some(())
    }
}

/// Rebuilds a city from its newest saved state, or else from its original's. Returns `None` if that fails.
pub fn rebuild(cities: &[City], mut index: usize, history: &mut History) -> Option<City> {
    let now = cities[index].now();
    let mut state = loop {
        let city = &cities[index];
        let own =
            history.target.snapshots.values().filter(|snapshot| snapshot.entry.backup.city == city.id());
        if let Some(state) = own.filter_map(|snapshot| snapshot.state.as_ref()).next_back() {
            break state.clone();
        }

        let Some(original) = city.original else {
            city.accept_lack(history);
            return None;
        };
        index = original;
    };

    let origin = &cities[index];
    history.say(format!("city {} begins from city {index}'s state of {}", cities.len(), state.time.0));
    let mut city =
        City { original: Some(index), founded_at: now, owns_target: false, is_lost: false, ..origin.clone() };
    city.wait_until(now);

    let number = history.number();
    let mut identity = state.city.clone().expect("it is founded");
    identity.id = CityId::from_u128(number.into());
    let beginning = NewBeginning {
        city: identity,
        node: city.world.node("a"),
        public_key: city.world.key("a"),
        profile: city.world.profile("a").expect("each city has this node"),
        now,
    };
    let access = state.backups.targets[&nas()].access.clone();
    state.expect_recovery(&nas(), access, None).expect("the target exists");
    city.world.state = state.begin_again(&beginning).expect("the saved state is consistent");

    let operation = format!("recovery-{number}");
    city.run(&format!("target-reach\n report a engines\n report a runtimes\n operation {operation} start"));
    city.list(history);
    city.recover_app(origin, &operation, history)?;
    city.recover_ledger(origin, &operation, history)?;

    // The script language cannot complete an operation. Its cancellation leaves the finished restores.
    city.run(&format!("operation {operation} cancel\n target-recovered"));
    city.add_replica(history);
    for store in [Store::Files, Store::Shop, Store::Ledger] {
        assert_eq!(city.source(store, &RecoveryChoice::default()), None, "{store:?} is still lost");
    }
    history.reach(Outcome::Rebuilt);
    Some(city)
}
