//! Measures the space of shares, volumes and added disks, and keeps a forecast for everything whose space this node samples.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use scp_backend::{
    forecast::{Forecast, Sample, forecast},
    history::{Object, Reading, Row, column_of_series, measures, merge},
    space::SpaceReport,
};
use scp_client::v1::HistoryRange;
use scp_model::{
    DiskId, Kind, NodeId, ResourceId, ResourceKey, Timestamp, Unit, operation::OperationKind,
    unit::sandbox::Power, volume::Volume,
};
use scp_state::State;
use scp_volume::disks::copies_dir;

use super::store::Store;
use crate::workloads::chunks::Engines;

/// The unit in which `stat` counts blocks.
pub(super) const SECTOR_BYTES: u64 = 512;
/// A database takes no writes from this use on.
const DATABASE_FULL_PERCENT: u64 = 95;
/// A forecast reads a month of samples, so it is repeated only at this interval, unless something below applies.
const FORECAST_VALID_S: u64 = 1800;
/// A forecast is repeated when the free space has changed by this fraction of itself.
const CHANGE_DIVISOR: u64 = 500;
/// A date that is nearer is checked with every sample.
const URGENT_S: u64 = 6 * 3600;
/// The operations that fill a disk quickly, once.
const LOADING: [OperationKind; 9] = [
    OperationKind::Push,
    OperationKind::RehearsedPush,
    OperationKind::AppRollback,
    OperationKind::BackupRestore,
    OperationKind::CityRecovery,
    OperationKind::DatabaseRestore,
    OperationKind::DatabaseUpgrade,
    OperationKind::DumpImport,
    OperationKind::ProjectImport,
];

#[derive(Debug, Clone, Copy)]
pub struct Space {
    pub used_bytes: u64,
    pub size_bytes: Option<u64>,
}

impl Space {
    pub(super) fn of_file_system(path: &Path) -> Option<Self> {
        let stats = rustix::fs::statvfs(path).ok()?;
        let used_bytes = stats.f_blocks.saturating_sub(stats.f_bavail) * stats.f_frsize;
        Some(Self { used_bytes, size_bytes: Some(stats.f_blocks * stats.f_frsize) })
    }

    fn in_reading(object: Object, reading: &Reading) -> Option<Self> {
        let value = |series: &str| Some((*reading.get(column_of_series(object.kind(), series)?)?)? as u64);
        Some(Self { used_bytes: value("disk_used")?, size_bytes: value("disk_total") })
    }

    pub(super) fn add_to(self, object: Object, reading: &mut Reading) {
        reading.resize(measures(object.kind()).len(), None);
        for (series, bytes) in [("disk_used", Some(self.used_bytes)), ("disk_total", self.size_bytes)] {
            if let Some(column) = column_of_series(object.kind(), series) {
                reading[column] = bytes.map(|bytes| bytes as f64);
            }
        }
    }
}

/// The shares that this node serves, as of their watchdogs' last probes.
pub(super) fn of_shares(engines: &Engines, state: &State, me: NodeId) -> Vec<(Object, Space)> {
    let Some(apps) = &engines.apps else { return Vec::new() };
    let measured = state.units_on(me).filter_map(|unit| {
        let Unit::Head(id) = unit else { return None };
        let usage = apps.share_usage(id)?;
        Some((
            Object::Volume(id),
            Space { used_bytes: usage.used_bytes, size_bytes: Some(usage.total_bytes) },
        ))
    });
    measured.collect()
}

/// This node's added disks with the directories of their replicas, except those that have failed, and so may hang.
pub(super) fn added_disks(data_dir: &Path, state: &State, me: NodeId) -> BTreeMap<DiskId, PathBuf> {
    let usable = state.disks_on(me).filter(|(_, disk)| disk.seen.fault.is_none());
    usable.map(|(id, _)| (id, copies_dir(&data_dir.join("disks"), id))).collect()
}

/// Measures the added disks, and the replicas of volumes that are no shares. It blocks.
pub(super) fn on_disks(data_dir: &Path, state: &State, me: NodeId) -> Vec<(Object, Space)> {
    let disks = added_disks(data_dir, state, me);
    let of_replica = |id: ResourceId| {
        let volume = state.spec_of::<Volume>(id).filter(|volume| volume.share.is_none())?;
        let replica =
            state.storage.volumes.get(&id)?.replicas.get(&me).filter(|replica| replica.is_in_sync)?;
        let dir = match replica.disk {
            Some(disk) => disks.get(&disk)?.join(format!("{id}-{}", replica.epoch.0)),
            None => data_dir.join(format!("volumes/{id}/{}", replica.epoch.0)),
        };

        let file =
            fs::metadata(dir.join("disk.raw")).or_else(|_| fs::metadata(dir.join("disk.qcow2"))).ok()?;
        let size_bytes = volume.size_mib << 20;
        Some(Space { used_bytes: size_bytes.min(file.blocks() * SECTOR_BYTES), size_bytes: Some(size_bytes) })
    };

    let volumes = state.units_on(me).filter_map(|unit| {
        let Unit::Replica(id) = unit else { return None };
        Some((Object::Volume(id), of_replica(id)?))
    });
    let added = disks.iter().filter_map(|(id, dir)| Some((Object::Disk(*id), Space::of_file_system(dir)?)));
    volumes.chain(added).collect()
}

/// A report, and what its forecast was made from.
#[derive(Debug, Clone, Copy)]
pub(super) struct Outlook {
    pub(super) report: SpaceReport,
    made_s: u64,
    free_bytes: u64,
}

impl Outlook {
    fn is_valid(&self, now_s: u64, free_bytes: u64) -> bool {
        let is_urgent = self.report.full_at.is_some_and(|at| at.0 / 1000 < now_s + URGENT_S);
        let has_changed = free_bytes.abs_diff(self.free_bytes) > self.free_bytes / CHANGE_DIVISOR;
        !is_urgent && !has_changed && now_s.abs_diff(self.made_s) < FORECAST_VALID_S
    }
}

pub(super) type Outlooks = BTreeMap<Object, Outlook>;

/// Makes the outlooks for the latest readings, and reuses the forecasts of `before` that are still valid. It blocks.
pub(super) fn outlooks(
    store: &Store,
    state: &State,
    readings: &[(Object, Reading)],
    before: &Outlooks,
    now_s: u64,
) -> Outlooks {
    let mut outlooks = Outlooks::new();
    for (object, reading) in readings {
        let object = *object;
        let Some(Space { used_bytes, size_bytes }) = Space::in_reading(object, reading) else { continue };
        let limit_bytes = size_bytes.map(|size_bytes| limit_bytes(state, object, size_bytes));
        let free_bytes = limit_bytes.unwrap_or(u64::MAX).saturating_sub(used_bytes);

        let outlook = match before.get(&object).filter(|known| known.is_valid(now_s, free_bytes)) {
            Some(known) => Outlook {
                report: SpaceReport { used_bytes, size_bytes, limit_bytes, ..known.report },
                ..*known
            },
            None => {
                let samples =
                    samples(store, object, ranges(state, object), loaded_s(state, object, now_s), now_s);
                let Forecast { growth_bytes_per_day, full_at_s } =
                    forecast(&samples, Sample { at_s: now_s, used_bytes }, limit_bytes);
                let full_at = full_at_s.map(|at_s| Timestamp(at_s * 1000));
                let report = SpaceReport {
                    object,
                    used_bytes,
                    size_bytes,
                    limit_bytes,
                    growth_bytes_per_day,
                    full_at,
                };
                Outlook { report, made_s: now_s, free_bytes }
            }
        };
        outlooks.insert(object, outlook);
    }
    outlooks
}

fn limit_bytes(state: &State, object: Object, size_bytes: u64) -> u64 {
    if let Object::Volume(id) = object {
        let (room_mib, _) = state.growth_room_mib(id);
        return size_bytes + (room_mib << 20);
    }
    if matches!(object, Object::Database(_)) { size_bytes / 100 * DATABASE_FULL_PERCENT } else { size_bytes }
}

/// The ranges from which an object's forecast is made, the finest first. Minutes of steady growth are normal for a database
/// during an import, and for volumes and disks during an installation or a resync, so their finer ranges are left out.
fn ranges(state: &State, object: Object) -> &'static [HistoryRange] {
    use HistoryRange::{Day, Hour, Month, Week};
    if matches!(object, Object::Volume(id) if state.is_share_in_use(id)) {
        &[Hour, Day, Week, Month]
    } else if matches!(object, Object::Database(_)) {
        &[Day, Week, Month]
    } else {
        &[Week, Month]
    }
}

/// When the platform has last loaded a share, a volume or a database with data; `now_s` while it does. An operation names only
/// its project for certain.
fn loaded_s(state: &State, object: Object, now_s: u64) -> u64 {
    let key = match object {
        Object::Volume(id) => ResourceKey { kind: Kind::Volume, id },
        Object::Database(id) => ResourceKey { kind: Kind::Database, id },
        _ => return 0,
    };
    let Some(resource) = state.resources.get(&key) else { return 0 };

    let mut times = vec![resource.created_at.0 / 1000];
    for operation in state.operations.all() {
        let is_of_project = operation.work.project().is_none_or(|project| resource.project == Some(project));
        if is_of_project && operation.work.kind().is_some_and(|kind| LOADING.contains(&kind)) {
            times.push(operation.ended_at.map_or(now_s, |at| at.0 / 1000));
        }
    }

    // A rollout merges files and migrates tables, also without an operation.
    for app in state.users_of(key).filter_map(|user| state.app(user.id)) {
        if app.status.next.is_some() && app.spec.power == Power::Running {
            return now_s;
        }
        times.extend(app.status.releases.values().map(|release| release.live_at.0 / 1000));
    }
    times.into_iter().max().unwrap_or_default()
}

/// An object's use over time, each period from the finest range that covers it. The replicas have the time before it moved here.
/// The time before `loaded_s` comes only from the month, whose steps are too long for an import to look like steady growth.
fn samples(store: &Store, object: Object, ranges: &[HistoryRange], loaded_s: u64, now_s: u64) -> Vec<Sample> {
    let replicas: Vec<Store> = store.origins().into_iter().map(|origin| store.replica(origin)).collect();
    let mut samples = Vec::new();
    let mut covered_from_s = u64::MAX;
    for range in ranges {
        let step_s = range.step_s();
        let first = (now_s / step_s + 1).saturating_sub(range.steps());
        let records: Vec<Vec<Row>> =
            replicas.iter().chain([store]).map(|source| source.read(object, *range, first)).collect();
        let series = merge(object.kind(), &records, range.steps() as usize);
        let Some(used) = series.into_iter().find(|series| series.name == "disk_used") else { continue };

        let from_s = if *range == HistoryRange::Month { 0 } else { loaded_s };
        for (step, value) in (first..).zip(used.values) {
            let start_s = step * step_s;
            let end_s = (step + 1) * step_s;
            if let Some(value) = value
                && start_s >= from_s
                && end_s <= covered_from_s
            {
                samples.push(Sample { at_s: start_s.midpoint(end_s.min(now_s)), used_bytes: value as u64 });
            }
        }
        covered_from_s = from_s.max(first * step_s);
    }

    samples.sort_by_key(|sample| sample.at_s);
    samples
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_that_has_moved_keeps_its_samples_and_gets_its_date() {
        const START_S: u64 = 1_800_000_000;
        let dir = tempfile::tempdir().unwrap();
        let store = Store::new(dir.path().join("history"));
        let former = store.replica(NodeId(2));
        let share = Object::Volume(ResourceId::from_u128(1));

        for step in 0..8 {
            let mut reading = Reading::new();
            Space { used_bytes: step * 15_000, size_bytes: None }.add_to(share, &mut reading);
            let row = reading.into_iter().map(|value| value.map(|value| value as f32)).collect();
            let server = if step < 5 { &former } else { &store };
            server.record(START_S + step * 15, &[(share, row)]).unwrap();
        }

        let now = Sample { at_s: START_S + 120, used_bytes: 105_000 };
        let ranges = [HistoryRange::Hour, HistoryRange::Day];
        assert_eq!(samples(&store, share, &ranges, START_S + 70, now.at_s).len(), 3, "after a push");

        let samples = samples(&store, share, &ranges, 0, now.at_s);
        assert_eq!(samples.len(), 8);
        assert_eq!(forecast(&samples, now, Some(405_000)).full_at_s, Some(now.at_s + 300));
    }
}
