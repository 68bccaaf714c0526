//! Tests of the ring files.

use scp_backend::history::LATENCY_BUCKETS;
use scp_model::ResourceId;

use super::*;

const NODE: Object = Object::Node(NodeId(1));
/// A time that is a multiple of the time step of every range but the year.
const START_S: u64 = 1_800_000_000;

fn store() -> (tempfile::TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::new(dir.path().join("history"));
    (dir, store)
}

fn path_of(store: &Store, object: Object) -> PathBuf {
    store.paths(object).remove(0)
}

fn values(store: &Store, range: HistoryRange, from_s: u64) -> Vec<Option<f32>> {
    let rows = store.read(NODE, range, from_s / range.step_s());
    rows.iter().map(|row| row.first().copied().flatten()).collect()
}

#[test]
fn longer_ranges_have_the_means_and_a_file_stops_growing() {
    let (_dir, store) = store();
    for sample in 0..40_u16 {
        let row = vec![(sample != 39).then(|| f32::from(sample))];
        store.record(START_S + 15 * u64::from(sample), &[(NODE, row)]).unwrap();
    }
    assert_eq!(values(&store, HistoryRange::Hour, START_S)[37..41], [Some(37.0), Some(38.0), None, None]);
    assert_eq!(values(&store, HistoryRange::Day, START_S)[..3], [Some(9.5), Some(29.0), None]);
    assert_eq!(values(&store, HistoryRange::Week, START_S)[..2], [Some(19.0), None]);

    for step in 1..700 {
        store.record(START_S + 1800 * step, &[(NODE, vec![Some(1.0)])]).unwrap();
    }
    assert!(values(&store, HistoryRange::Week, START_S).iter().all(Option::is_none));
    assert_eq!(values(&store, HistoryRange::Week, START_S + 1800 * 364), [Some(1.0); 336]);
    assert!(path_of(&store, NODE).metadata().unwrap().len() <= 103 << 10);
}

#[test]
fn a_histogram_is_read_from_all_its_files_or_not_at_all() {
    let (_dir, store) = store();
    let latency = Object::Latency(ResourceId::from_u128(1));
    let row: Row = (0..LATENCY_BUCKETS).map(|bucket| Some(bucket as f32)).collect();
    let read = || store.read(latency, HistoryRange::Hour, START_S / 15);

    store.record(START_S, &[(latency, row.clone())]).unwrap();
    assert_eq!(read()[0], row);

    remove(&store.paths(latency)[2]);
    store.record(START_S + 15, &[(latency, row.clone())]).unwrap();
    assert_eq!(read()[..2], [Row::new(), row]);
}

#[test]
fn the_year_has_the_mean_of_each_of_400_days() {
    let (_dir, store) = store();
    let start_s = START_S.next_multiple_of(86_400);
    for day in 0..420_u16 {
        for (hour, value) in [(1, 0.0), (13, 2.0 * f32::from(day))] {
            let at_s = start_s + u64::from(day) * 86_400 + hour * 3600;
            store.record(at_s, &[(NODE, vec![Some(value)])]).unwrap();
        }
    }

    let expected: Vec<_> = (20..420_u16).map(|day| Some(f32::from(day))).collect();
    assert_eq!(values(&store, HistoryRange::Year, start_s + 20 * 86_400), expected);
}

#[test]
fn the_week_of_release_0_4_is_read_and_enters_the_longer_ranges() {
    let (_dir, store) = store();
    store.record(START_S, &[(NODE, vec![Some(7.0)])]).unwrap();
    let file = open_to_write(&path_of(&store, NODE)).unwrap();
    file.set_len((242 + 290 + 338) * 64).unwrap();
    assert_eq!(offset(HistoryRange::Week, 0), (242 + 290) * 64);
    assert_eq!(values(&store, HistoryRange::Week, START_S)[0], Some(7.0));
    assert_eq!(values(&store, HistoryRange::Year, START_S)[0], None);

    store.record(START_S + 3 * 86_400, &[(NODE, vec![Some(1.0)])]).unwrap();
    assert_eq!(values(&store, HistoryRange::Year, START_S)[..4], [Some(7.0), None, None, Some(1.0)]);
}

#[test]
fn a_replica_equals_its_origin_after_each_pass_and_survives_pruning() {
    let (_dir, origin) = store();
    let (_other_dir, holder) = store();
    let replica = holder.replica(NodeId(1));
    let mut since_s = 0;
    for sample in 0..600_u16 {
        let at_s = START_S + 15 * u64::from(sample);
        origin.record(at_s, &[(NODE, vec![Some(f32::from(sample))])]).unwrap();
        origin.observe("1", at_s, Condition::ALL[usize::from(sample / 200)], "").unwrap();
        if sample % 4 == 3 && sample > 100 {
            replica.apply(origin.changes(since_s, at_s + 15, "").files).unwrap();
            since_s = at_s;
        }
    }

    holder.prune(OBJECTS_MAX);
    assert_eq!(holder.origins(), [NodeId(1)]);
    assert_eq!(replica.spans("1"), origin.spans("1"));
    for range in HistoryRange::ALL {
        let from_s = START_S + 9000 - range.step_s() * (range.steps() - 1);
        assert_eq!(values(&replica, range, from_s), values(&origin, range, from_s), "{range:?}");
    }
}

#[test]
fn damage_reads_as_a_gap_and_is_overwritten() {
    let (_dir, store) = store();
    let record = || store.record(START_S, &[(NODE, vec![Some(7.0)])]).unwrap();
    let first = || values(&store, HistoryRange::Hour, START_S).first().copied().flatten();
    let path = path_of(&store, NODE);
    let at = offset(HistoryRange::Hour, START_S / 15) as usize;
    record();

    let whole = fs::read(&path).unwrap();
    let flipped = (at..at + SLOT_BYTES).map(|at| {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        bytes
    });

    for damaged in flipped.chain([whole[..at + 9].to_vec(), Vec::new(), vec![0xff; 1 << 20]]) {
        fs::write(&path, damaged).unwrap();
        assert_eq!(first(), None);
        record();
        assert_eq!(first(), Some(7.0));
    }

    remove(&path);
    fs::create_dir(&path).unwrap();
    record();
    assert_eq!(first(), Some(7.0));

    remove(&store.dir);
    fs::write(&store.dir, "not a directory").unwrap();
    record();
    assert_eq!(first(), Some(7.0));
}

#[test]
fn files_of_400_days_ago_and_the_oldest_beyond_the_limit_are_deleted() {
    let (_dir, store) = store();
    let objects = [0, 1, 399, 401].map(|days| {
        let object = Object::Node(NodeId(days));
        store.record(START_S, &[(object, vec![Some(1.0)])]).unwrap();
        let written = SystemTime::now() - Duration::from_secs(days * 86_400);
        File::open(path_of(&store, object)).unwrap().set_modified(written).unwrap();
        object
    });

    let kept = || objects.map(|object| path_of(&store, object).exists());
    store.prune(OBJECTS_MAX);
    assert_eq!(kept(), [true, true, true, false]);

    store.prune(2);
    assert_eq!(kept(), [true, true, false, false]);
}
