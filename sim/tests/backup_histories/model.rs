//! What the data was at each moment, and what the target holds. Nothing here asks the state.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{CityId, Digest, ImageId, Timestamp, backup::target::CatalogEntry};
use scp_state::State;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Store {
    /// The application's share.
    Files,
    /// The application's database.
    Shop,
    /// Whichever database has this name.
    Ledger,
}

impl Store {
    pub fn name(self) -> &'static str {
        match self {
            Self::Files => "files",
            Self::Shop => "shop",
            Self::Ledger => "ledger",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        [Self::Files, Self::Shop, Self::Ledger].into_iter().find(|store| store.name() == name)
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Contents {
    /// Files or rows. A row of the application refers to the file with its number.
    pub records: BTreeSet<u64>,
    /// The package whose migration has shaped the tables.
    pub schema: Option<ImageId>,
}

/// Each change of a city's stores, and of its ancestors' up to each rebuild. `None` is a deletion.
#[derive(Clone, Default)]
pub struct Timeline(BTreeMap<(Store, Timestamp), Option<Contents>>);

impl Timeline {
    pub fn record(&mut self, store: Store, at: Timestamp, contents: Option<Contents>) {
        self.0.insert((store, at), contents);
    }

    pub fn at(&self, store: Store, at: Timestamp) -> Option<&Contents> {
        self.0.range((store, Timestamp(0))..=(store, at)).next_back()?.1.as_ref()
    }

    /// The contents of one store at `from`, and its changes up to `to`.
    pub fn between(&self, store: Store, from: Timestamp, to: Timestamp) -> Self {
        let changes = self.0.range((store, from)..=(store, to));
        let mut part = Self(changes.map(|(key, contents)| (*key, contents.clone())).collect());
        part.record(store, from, self.at(store, from).cloned());
        part
    }
}

pub struct Snapshot {
    pub entry: CatalogEntry,
    pub data: Timeline,
    /// The package in the application's saved settings.
    pub code: ImageId,
    /// Set in a backup of the city.
    pub state: Option<State>,
}

#[derive(Default)]
pub struct Target {
    pub snapshots: BTreeMap<Digest, Snapshot>,
    /// When each city last removed a snapshot.
    pub removals: BTreeMap<CityId, Timestamp>,
}

impl Target {
    /// What a restore of a snapshot to `at` assembles; `None` if the snapshot is gone.
    pub fn read(&self, store: Store, entry: &CatalogEntry, at: Timestamp) -> Option<&Contents> {
        let snapshot = self.snapshots.get(&entry.snapshot)?;
        let backup = &snapshot.entry.backup;
        let range = backup.earliest()..=backup.at;
        assert!(range.contains(&at), "{at:?} is not within the backup of {store:?}, {range:?}");
        Some(snapshot.data.at(store, at).expect("the snapshot is of this store"))
    }
}
