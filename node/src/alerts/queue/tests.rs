//! Tests of which notices are due, and when.

use super::*;

/// A time at which the clock is far from zero, as a real one is.
const START_S: u64 = 1_000_000;
const POLL_S: u64 = 5;

/// Builds a warning from `ID` or `ID=MESSAGE`. It is critical if it starts with `!`.
fn warning(text: &str) -> Warning {
    let severity = if text.starts_with('!') { Severity::Critical } else { Severity::Warning };
    let text = text.trim_start_matches('!');
    let (id, message) = text.split_once('=').unwrap_or((text, text));
    let code = id.split(':').next().unwrap_or_default().to_owned();
    let project = code.starts_with("app_").then(String::new);
    Warning { project, code, id: id.to_owned(), message: message.into(), severity, ..Warning::default() }
}

/// A recipient, with the records that the state has for it.
struct Reader {
    queue: Queue,
    told: Records,
    at_s: u64,
    has_quorum: bool,
    origins: Vec<(&'static str, &'static str)>,
}

impl Reader {
    fn new() -> Self {
        Self {
            queue: Queue::new(20_000),
            told: Records::new(),
            at_s: 0,
            has_quorum: true,
            origins: Vec::new(),
        }
    }

    /// Lets the warnings stand for some seconds, and returns the notices as `SECOND KIND ID…`.
    fn during(&mut self, seconds: u64, warnings: &[&str]) -> Vec<String> {
        let warnings: Vec<Warning> = warnings.iter().map(|text| warning(text)).collect();
        let origins = self.origins.iter().copied().collect();
        let situation =
            Situation { warnings: warnings.iter().collect(), origins, has_quorum: self.has_quorum };

        let mut notices = Vec::new();
        for _ in 0..seconds / POLL_S {
            self.queue.observe(&situation, &self.told, Timestamp((START_S + self.at_s) * 1000));
            let eased = self.queue.eased(&self.told);
            apply(&mut self.told, &eased);

            for batch in self.queue.due(&situation, &self.told) {
                let kind = match (batch.event, batch.severity) {
                    (NoticeEvent::Begun, Severity::Critical) => "critical",
                    (NoticeEvent::Begun, Severity::Warning) => "warning",
                    (NoticeEvent::Ended | NoticeEvent::Test, _) => "over",
                };
                let ids: Vec<&str> = batch.warnings.iter().map(|line| line.id.as_str()).collect();
                notices.push(format!("{} {kind} {}", self.at_s, ids.join(" ")));
                self.queue.note_sent(&batch.changes);
                apply(&mut self.told, &batch.changes);
            }

            self.at_s += POLL_S;
        }
        notices
    }
}

const NOTHING: [&str; 0] = [];

#[test]
fn a_warning_and_its_end_are_sent_once_each_whoever_leads() {
    let mut reader = Reader::new();
    assert_eq!(reader.during(500, &["clock_off:n2"]), ["60 warning clock_off:n2"]);
    reader.queue = Queue::new(20_000);
    assert_eq!(reader.during(500, &["clock_off:n2"]), NOTHING);
    assert_eq!(reader.during(500, &[]), ["1015 over clock_off:n2"]);
}

#[test]
fn a_brief_outage_sends_nothing_and_one_that_keeps_returning_is_sent() {
    let mut reader = Reader::new();
    for _ in 0..10 {
        assert_eq!(reader.during(15, &["!app_unavailable:shop"]), NOTHING);
        assert_eq!(reader.during(300, &[]), NOTHING);
    }

    let mut notices = Vec::new();
    for _ in 0..100 {
        notices.extend(reader.during(15, &["!app_unavailable:shop"]));
        notices.extend(reader.during(5, &[]));
    }
    assert_eq!(notices, ["3260 critical app_unavailable:shop"]);
}

#[test]
fn a_dead_server_is_one_notice_and_its_return_another() {
    let mut reader = Reader::new();
    let server = "!node_down:n2";
    let replicas = "volume_under_replicated";
    assert_eq!(reader.during(10, &["!app_unavailable:shop", "services_unchecked"]), NOTHING);
    assert_eq!(
        reader.during(20, &["!app_unavailable:shop", "!database_unavailable:orders", server, replicas]),
        ["20 critical node_down:n2 database_unavailable:orders app_unavailable:shop volume_under_replicated"]
    );

    assert_eq!(reader.during(3600, &[server, replicas, "no_spare_room"]), NOTHING);
    assert_eq!(
        reader.during(300, &[replicas]),
        ["3645 over node_down:n2 app_unavailable:shop database_unavailable:orders"]
    );
    assert_eq!(reader.during(900, &[replicas]), ["4525 warning volume_under_replicated"]);
}

#[test]
fn a_service_that_fails_again_while_a_server_is_still_down_is_sent_again() {
    let mut reader = Reader::new();
    let server = "!node_down:n2";
    let shop = "!app_unavailable:shop";
    assert_eq!(reader.during(30, &[server, shop]).len(), 1);
    assert_eq!(reader.during(7170, &[server]), NOTHING);

    reader.queue = Queue::new(20_000);
    assert_eq!(reader.during(100, &[server, shop]), ["7220 critical app_unavailable:shop"]);
    assert_eq!(reader.during(100, &[server]), ["7315 over app_unavailable:shop"]);
    assert_eq!(reader.during(100, &[]), ["7415 over node_down:n2"]);
}

#[test]
fn services_that_fail_together_for_different_reasons_end_separately() {
    let all = ["!app_unavailable:a", "!app_unavailable:b", "!app_unavailable:c", "!app_unavailable:shop"];
    let mut reader = Reader::new();
    reader.origins = vec![("a", "a"), ("b", "b"), ("c", "c"), ("shop", "orders"), ("orders", "orders")];
    assert_eq!(reader.during(100, &[&all[..], &["!database_unavailable:orders"]].concat()).len(), 1);

    reader.origins.clear();
    assert_eq!(reader.during(100, &all[2..]), ["115 over app_unavailable:a app_unavailable:b"]);
    assert_eq!(reader.during(100, &all[2..3]), ["215 over database_unavailable:orders app_unavailable:shop"]);
    assert_eq!(reader.during(100, &[]), ["315 over app_unavailable:c"]);
}

#[test]
fn a_drained_server_is_reported_only_when_it_stays_off() {
    let mut reader = Reader::new();
    let off = ["node_down:n2", "database_under_replicated"];
    assert_eq!(reader.during(600, &off), NOTHING);
    assert_eq!(reader.during(3000, &off), ["900 warning node_down:n2"]);
}

#[test]
fn a_warning_is_sent_again_each_time_that_it_becomes_critical() {
    let mut reader = Reader::new();
    assert_eq!(reader.during(1000, &["route_certificate:a"]), ["60 warning route_certificate:a"]);
    assert_eq!(reader.during(9000, &["!route_certificate:a"]), ["1020 critical route_certificate:a"]);
    assert_eq!(reader.during(1000, &["route_certificate:a"]), NOTHING);
    assert_eq!(reader.during(1000, &["!route_certificate:a"]), ["11020 critical route_certificate:a"]);
}

#[test]
fn a_service_that_was_partly_down_is_sent_again_when_it_dies() {
    let mut reader = Reader::new();
    reader.origins = vec![("shop", "shop")];
    assert_eq!(reader.during(60, &["!app_unavailable:shop=slow"]).len(), 1);
    assert_eq!(reader.during(8940, &["!app_unavailable:shop=partly down"]), NOTHING);
    assert_eq!(reader.during(9000, &["!app_unavailable:shop=down"]), ["9020 critical app_unavailable:shop"]);
}

#[test]
fn a_flapping_service_sends_few_notices_and_another_cause_is_still_sent() {
    let mut reader = Reader::new();
    let mut notices = Vec::new();
    for round in 0..60 {
        notices.extend(reader.during(60, &[&format!("!app_unavailable:shop={round} requests failed")]));
        notices.extend(reader.during(60, &[]));
    }

    // Once the first notices are an hour old, the service may be reported as over once more.
    assert!((3..=7).contains(&notices.len()), "{notices:?}");
    assert_eq!(
        reader.during(60, &["!app_unavailable:shop=its certificate has expired"]),
        ["7220 critical app_unavailable:shop"]
    );
    assert_eq!(reader.during(1000, &[]), ["7275 over app_unavailable:shop"]);
}

#[test]
fn symptoms_of_an_outage_wait_and_other_warnings_do_not() {
    let mut reader = Reader::new();
    let all = ["!vm_unavailable:web", "service_failing:n1:leavers", "emergency_access:1"];
    assert_eq!(reader.during(100, &all), ["20 critical vm_unavailable:web", "60 warning emergency_access:1"]);
    assert_eq!(reader.during(100, &[all[0], all[1], all[2], "!vm_pending"]), NOTHING);
    assert_eq!(reader.during(1000, &all), ["955 warning service_failing:n1:leavers"]);
}

#[test]
fn what_cannot_be_seen_is_not_over() {
    let mut reader = Reader::new();
    assert_eq!(reader.during(100, &["!disk_full:n2", "!app_unavailable:shop"]).len(), 1);
    reader.origins = vec![("shop", "shop")];
    assert_eq!(reader.during(100, &[]), NOTHING);
    reader.origins.clear();
    reader.has_quorum = false;
    assert_eq!(reader.during(100, &[]), NOTHING);
    reader.has_quorum = true;
    assert_eq!(reader.during(100, &[]), ["315 over disk_full:n2 app_unavailable:shop"]);

    assert_eq!(reader.during(100, &["disk_fills_up:n2"]), ["460 warning disk_fills_up:n2"]);
    assert_eq!(reader.during(100, &["!node_down:n2"]), ["520 critical node_down:n2"]);
    assert_eq!(reader.during(100, &[]).len(), 2);
}

#[test]
fn the_warnings_of_projects_leave_room_for_that_of_a_dead_server() {
    let mut all: Vec<String> = (0..2 * TOLD_MAX).map(|number| format!("!app_unavailable:{number}")).collect();
    let mut reader = Reader::new();
    assert_eq!(reader.during(100, &all.iter().map(String::as_str).collect::<Vec<_>>()).len(), 1);

    all.push("!node_down:n2".to_owned());
    let notices = reader.during(100, &all.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(notices, ["120 critical node_down:n2"]);
    assert!(reader.told.len() <= TOLD_MAX);
}
