//! A log's way from its spool to a search, on files.

use std::{fs, io::Write, time::Duration};

use scp_backend::logs::{Found, LogSearch, TALLIES};
use scp_host::file::parsed_names;
use scp_model::{
    app::order::LogLine,
    tally::{Tallies, Tally, Topic},
};

use super::{retention::Tidying, segment::Stage, *};
use crate::peers::wire::StoreLog;

const OWNER: Owner = Owner {
    id: ResourceId::from_u128(1),
    project: ProjectId::from_u128(2),
    is_database: false,
    is_encrypted: true,
    is_forwarded: false,
    kept_from_us: 0,
    addresses_from_us: 0,
};

struct Node {
    dir: tempfile::TempDir,
    id: NodeId,
    logs: Logs,
}

impl Node {
    fn new(id: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let logs = open(dir.path(), Keyring::for_tests());
        Self { dir, id: NodeId(id), logs }
    }

    fn restart(&mut self, keys: Keyring) {
        self.logs = open(self.dir.path(), keys);
    }

    fn log(&self, hour: u64, text: &str) {
        let dir = self.logs.spools[1].join(OWNER.id.to_string());
        fs::create_dir_all(&dir).unwrap();
        let line = LogLine {
            time_us: hour * HOUR_US,
            source: "router".into(),
            release: 0,
            epoch: 0,
            text: text.into(),
        };
        let mut file = fs::File::options().create(true).append(true).open(dir.join("router.log")).unwrap();
        writeln!(file, "{}", serde_json::to_string(&line).unwrap()).unwrap();
    }

    fn search(&self, search: LogSearch) -> Found {
        self.logs.search_until(&OWNER, self.id, search, in_an_hour()).unwrap()
    }

    fn texts(&self) -> Vec<String> {
        self.search(newest(100)).lines.into_iter().map(|line| line.text).collect()
    }

    /// Finishes the open segments by a restart, and brings all to their stage.
    fn tidy(&mut self, owner: Owner, quota_bytes: u64) {
        self.restart(Keyring::for_tests());
        let tidying =
            Tidying { logs: &self.logs, me: self.id, deadline: in_an_hour(), checks_encryption: true };
        tidying.run(&[owner], &BTreeMap::from([(owner.project, quota_bytes)])).unwrap();
    }

    fn segments(&self) -> Vec<(Segment, PathBuf)> {
        let dir = self.logs.dir_of(OWNER.id);
        let mut segments: Vec<Segment> = parsed_names(&dir).unwrap();
        segments.sort();
        segments.into_iter().map(|segment| (segment, dir.join(segment.to_string()))).collect()
    }

    fn send_all_to(&self, other: &Self) {
        for (segment, path) in self.segments() {
            let part = bytes::Bytes::from(fs::read(path).unwrap());
            let total = part.len() as u64;
            let request = StoreLog { owner: OWNER.id, segment, offset: 0, total, part };
            assert_eq!(other.logs.write_part(self.id, &request).unwrap(), Some(total));
        }
    }
}

fn open(dir: &Path, keys: Keyring) -> Logs {
    Logs::new(dir, &dir.join("run"), keys)
}

fn in_an_hour() -> Instant {
    Instant::now() + Duration::from_secs(3600)
}

fn newest(lines_max: u64) -> LogSearch {
    LogSearch { lines_max, ..LogSearch::default() }
}

fn with_three_hours() -> Node {
    let node = Node::new(1);
    for (hour, text) in [(10, "a client=192.0.2.1"), (20, "b client=192.0.2.2"), (30, "c client=192.0.2.3")] {
        node.log(hour, text);
    }
    assert_eq!(node.texts().len(), 3);
    node
}

#[test]
fn a_plain_text_is_found_in_any_case() {
    let node = Node::new(1);
    node.log(10, "GET /Refund");
    node.log(10, "GET /news");

    let found = node.search(LogSearch { grep: Some("get /reFUND".into()), ..newest(10) });
    assert_eq!(found.lines.iter().map(|line| &line.text).collect::<Vec<_>>(), ["GET /Refund"]);
}

#[test]
fn tallies_reach_the_replica_and_only_a_search_for_them_finds_them() {
    let node = Node::new(1);
    let memory = Topic::Memory { service: None, limit_mib: 64 };
    let sample = Tally { count: 1, ..Tally::default() };
    let tallies = vec![
        (Topic::Query("SELECT ?".into()), Tally::slow(300)),
        (Topic::Connections { max: 100 }, sample),
        (memory.clone(), Tally { failures: 1, ..Tally::default() }),
    ];
    let with_idle_sample = [tallies.clone(), vec![(memory, sample)]].concat();
    node.logs.add_tallies_of(&OWNER, &with_idle_sample, Timestamp(10 * HOUR_US / 1000)).unwrap();
    node.log(10, "a request");
    assert_eq!(node.texts(), ["a request"]);

    let other = Node::new(2);
    node.send_all_to(&other);
    let found = other.search(LogSearch { source: Some(TALLIES.into()), ..newest(10) });
    assert_eq!(serde_json::from_str::<Tallies>(&found.lines[0].text).unwrap(), tallies);
}

#[test]
fn a_line_waits_for_its_key_and_is_then_in_no_file_as_plain_text() {
    let mut node = Node::new(1);
    let keys = Keyring::default();
    node.restart(keys.clone());
    node.log(10, "Ana Silva");
    assert_eq!(node.texts(), ["Ana Silva"]);
    assert!(node.segments().is_empty() && node.search(newest(100)).has_unreadable);

    keys.replace(BTreeMap::from([(OWNER.project, [7; 32].into())]));
    node.log(10, "Rui Costa");
    assert_eq!(node.texts(), ["Ana Silva", "Rui Costa"]);
    let spool = node.logs.spools[1].join(format!("{}/router.log", OWNER.id));
    for path in node.segments().into_iter().map(|(_, path)| path).chain([spool]) {
        assert!(!fs::read(path).unwrap().windows(5).any(|bytes| bytes == b"Silva"));
    }

    node.restart(Keyring::default());
    let locked = node.search(newest(100));
    assert!(locked.lines.is_empty() && locked.has_unreadable);
}

#[test]
fn a_search_that_stops_says_where_and_continuing_it_misses_nothing() {
    let mut node = with_three_hours();
    node.tidy(OWNER, u64::MAX);

    for deadline in [in_an_hour(), Instant::now()] {
        let mut texts = Vec::new();
        let mut until_us = None;
        loop {
            let search = LogSearch { until_us, grep: Some("CLIENT".into()), ..newest(1) };
            let found = node.logs.search_until(&OWNER, node.id, search, deadline).unwrap();
            texts.extend(found.lines.iter().map(|line| line.text[..1].to_owned()));
            let Some(stopped_at_us) = found.stopped_at_us else { break };
            until_us = Some(stopped_at_us + 1);
        }
        assert_eq!(texts, ["c", "b", "a"]);
    }
}

#[test]
fn addresses_leave_the_files_before_their_lines_do() {
    let mut node = with_three_hours();
    node.tidy(Owner { kept_from_us: 15 * HOUR_US, addresses_from_us: 25 * HOUR_US, ..OWNER }, u64::MAX);

    assert_eq!(node.texts(), ["b client=(removed)", "c client=192.0.2.3"]);
    let stages: Vec<Stage> = node.segments().iter().map(|(segment, _)| segment.stage).collect();
    assert_eq!(stages, [Stage::Anonymous, Stage::Packed]);
}

#[test]
fn a_full_quota_drops_the_oldest_lines_and_a_search_says_so() {
    let mut node = with_three_hours();
    node.tidy(OWNER, u64::MAX);
    let bytes: u64 = node.segments().iter().map(|(_, path)| path.metadata().unwrap().len()).sum();
    node.tidy(OWNER, bytes - 1);

    let found = node.search(newest(100));
    assert_eq!((found.lines.len(), found.dropped_until_us), (2, Some(10 * HOUR_US)));
}

#[test]
fn a_replica_has_the_lines_of_its_origin_and_the_packed_one_replaces_it() {
    let mut origin = with_three_hours();
    let mut holder = Node::new(2);
    origin.send_all_to(&holder);
    assert_eq!(holder.search(newest(100)), origin.search(newest(100)));

    origin.tidy(OWNER, u64::MAX);
    origin.send_all_to(&holder);
    assert_eq!(holder.texts(), origin.texts());
    holder.tidy(OWNER, u64::MAX);
    assert_eq!((holder.segments().len(), holder.texts()), (3, origin.texts()));
}

#[test]
fn a_damaged_segment_costs_only_its_lines_and_is_reported() {
    let mut node = with_three_hours();
    node.tidy(OWNER, u64::MAX);
    let (_, path) = node.segments().remove(1);
    let whole = fs::read(&path).unwrap();

    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        for damaged in [&flipped[..], &whole[..at]] {
            fs::write(&path, damaged).unwrap();
            let found = node.search(newest(100));
            assert_eq!((found.lines.len(), found.has_unreadable), (2, true), "byte {at}");
        }
    }
}
