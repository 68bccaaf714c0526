//! Tests of the verdict: which evidence gives which state and cause.

use proptest::{
    collection::vec,
    prelude::{Just, Strategy, prop_assert, prop_assert_eq, prop_oneof, proptest},
};

use super::{
    traffic::{Answer, Purpose, Recorder, Request},
    *,
};

fn refused() -> Cause {
    Cause::Check("GET / returned 500".into())
}

fn expired() -> Cause {
    Cause::CertificateExpired { host: "shop.example".into() }
}

fn with_checks(checks: Vec<Finding>) -> Evidence {
    Evidence { now: Timestamp(100_000), checks, ..Evidence::default() }
}

fn moving_until(ms: u64) -> Option<Pause> {
    Some(Pause { reason: Planned::Move, until: Timestamp(ms) })
}

fn needing(database: &Evidence, application: Evidence) -> Evidence {
    let name = "ledger".parse().expect("a name");
    let dependency =
        Dependency { kind: ServiceKind::Database, id: "1".into(), name, verdict: database.verdict() };
    Evidence { dependencies: vec![dependency], ..application }
}

fn read(target: &str, visitor: u32) -> Request<'_> {
    Request { method: "GET", target, visitor, is_front_page: false, purpose: Purpose::Unknown, code: None }
}

/// Twenty seconds in which five visitors get this status.
fn traffic(status: u16) -> Vec<Traffic> {
    let mut recorder = Recorder::default();
    for second in 0..20 {
        recorder.record(read("/news", second % 5), Answer::Status(status), 1, u64::from(second) * 1_000);
    }
    Vec::from_iter(recorder.report(20_000))
}

fn said(evidence: &Evidence) -> (ServiceState, String) {
    let verdict = evidence.verdict();
    (verdict.state, verdict.cause.map(|cause| cause.english()).unwrap_or_default())
}

#[test]
fn a_cause_is_reported_instead_of_its_effect() {
    let share = with_checks(vec![Finding::Failed(Cause::ShareFull { volume_mib: 64 })]);
    let application =
        needing(&share, Evidence { traffic: traffic(500), ..with_checks(vec![Finding::Failed(refused())]) });
    assert_eq!(said(&application), (ServiceState::Down, "database ledger: its file system is full".into()));

    let step = Box::new(Step::Enlarge { to_mib: 128 });
    let verdict = application.verdict();
    assert_eq!(verdict.step(), Some(Step::Of { kind: ServiceKind::Database, id: "1".into(), step }));
    assert_eq!(verdict.cause.expect("it is down").origin("2"), "1");
}

#[test]
fn nobody_waits_for_an_application_that_only_lacks_space_on_its_share() {
    for cause in [Cause::ShareFull { volume_mib: 64 }, Cause::NoInode { volume_mib: 64 }] {
        let share = with_checks(vec![Finding::Failed(cause)]);
        assert!(share.verdict().answers);

        let verdict = needing(&share, with_checks(vec![Finding::Passed])).verdict();
        assert_eq!((verdict.state, verdict.answers), (ServiceState::Down, true));
        assert!(!needing(&share, with_checks(vec![Finding::Failed(refused())])).verdict().answers);
    }
}

#[test]
fn failing_requests_degrade_a_service_that_passes_its_checks() {
    let evidence = Evidence { traffic: traffic(500), ..with_checks(vec![Finding::Passed]) };
    let expected = "20 of its last 20 requests have failed: GET /news returns 500";
    assert_eq!(said(&evidence), (ServiceState::Degraded, expected.into()));
    assert!(evidence.verdict().answers);
}

#[test]
fn missing_pages_degrade_a_service_unless_a_new_release_has_removed_them() {
    let verdict = |code: Option<crate::ImageId>| {
        let mut recorder = Recorder::default();
        for second in 0..60u32 {
            let request = read(["/news", "/fees", "/hours"][second as usize % 3], second % 5);
            let now_ms = u64::from(second) * 1_000;
            match second {
                0..30 => recorder.record(request, Answer::Status(200), 1, now_ms),
                _ => recorder.record(Request { code, ..request }, Answer::Status(404), 1, now_ms),
            };
        }

        Evidence { traffic: Vec::from_iter(recorder.report(59_000)), ..with_checks(vec![]) }.verdict()
    };

    let lost = verdict(None);
    assert_eq!((lost.state, lost.step()), (ServiceState::Degraded, Some(Step::FindPages)));
    assert_eq!(
        lost.cause.expect("it is degraded").english(),
        "pages that have worked are missing (30 of its last 30 requests have failed: GET /news returns 404)"
    );

    let removed = verdict(Some(crate::ImageId::from_u128(2)));
    assert_eq!(removed.state, ServiceState::Working);
    assert!(matches!(removed.concern, Some(Concern::PagesRemoved(_))));
}

#[test]
fn a_service_is_down_only_if_no_way_of_a_kind_is_left() {
    let state = |ways: Vec<Finding>| {
        Evidence { ways: vec![vec![Finding::Passed], ways], ..Evidence::default() }.verdict().state
    };
    assert_eq!(state(vec![]), ServiceState::Working);
    assert_eq!(state(vec![Finding::Passed, Finding::Failed(expired())]), ServiceState::Degraded);
    assert_eq!(state(vec![Finding::Failed(expired()); 2]), ServiceState::Down);
}

#[test]
fn served_visitors_refute_a_suspicion_but_not_a_failure() {
    let state = |way: Finding, traffic| {
        Evidence { ways: vec![vec![way]], traffic, ..Evidence::default() }.verdict().state
    };
    assert_eq!(state(Finding::Suspected(refused()), traffic(200)), ServiceState::Working);
    assert_eq!(state(Finding::Suspected(refused()), vec![]), ServiceState::Down);
    assert_eq!(state(Finding::Failed(refused()), traffic(200)), ServiceState::Down);
}

#[test]
fn maintenance_explains_failing_requests_but_no_other_fault() {
    let evidence =
        Evidence { traffic: traffic(503), ..with_checks(vec![Finding::Failed(Cause::Maintenance)]) };
    assert_eq!(evidence.verdict().state, ServiceState::Maintenance);
    let evidence = Evidence { ways: vec![vec![Finding::Failed(expired())]], ..evidence };
    assert_eq!(evidence.verdict().cause, Some(expired()));
}

#[test]
fn an_application_pauses_with_its_database_until_the_pause_is_an_outage() {
    let failing = || with_checks(vec![Finding::Failed(refused())]);
    let state =
        |until| needing(&Evidence { pause: moving_until(until), ..failing() }, failing()).verdict().state;
    assert_eq!(state(100_001), ServiceState::Paused);
    assert_eq!(state(100_000), ServiceState::Down);
}

fn finding() -> impl Strategy<Value = Finding> {
    prop_oneof![
        6 => Just(Finding::Passed),
        1 => Just(Finding::Failed(refused())),
        1 => Just(Finding::Failed(expired())),
        1 => Just(Finding::Failed(Cause::Maintenance)),
        1 => Just(Finding::Pending(refused())),
        1 => Just(Finding::Unknown(refused())),
    ]
}

fn evidence() -> impl Strategy<Value = Evidence> {
    (vec(finding(), 0..3), vec(vec(finding(), 0..3), 0..3), vec(finding(), 0..2)).prop_map(
        |(checks, ways, of_database)| {
            needing(&with_checks(of_database), Evidence { ways, ..with_checks(checks) })
        },
    )
}

proptest! {
    #[test]
    fn a_service_works_exactly_if_everything_has_passed(evidence in evidence(), until in 0..200_000u64) {
        let has_passed = evidence.checks.iter().chain(evidence.ways.iter().flatten()).all(|finding| *finding == Finding::Passed)
            && evidence.dependencies[0].verdict.state == ServiceState::Working;
        let verdict = Evidence { pause: moving_until(until), ..evidence }.verdict();
        prop_assert_eq!(verdict.state == ServiceState::Working, has_passed);
        prop_assert_eq!(verdict.step().is_none(), has_passed);
        prop_assert!(verdict.answers || !has_passed);
    }

    #[test]
    fn a_pause_that_is_over_changes_nothing(evidence in evidence()) {
        let late = Evidence { pause: moving_until(100_000), ..evidence.clone() };
        prop_assert_eq!(late.verdict(), evidence.verdict());
    }

    #[test]
    fn no_pause_hides_an_expired_certificate(mut evidence in evidence()) {
        evidence.pause = moving_until(200_000);
        evidence.ways.push(vec![Finding::Failed(expired())]);
        prop_assert_eq!(evidence.verdict().state, ServiceState::Down);
    }
}
