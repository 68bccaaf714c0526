//! Tests of the judgement of visitors' requests.

use super::*;

/// One request: its visitor, its method and URL, and its answer.
type Visit = (u64, String, Answer);

const OK: Answer = Answer::Status(200);
const ERROR: Answer = Answer::Status(500);
const MISSING: Answer = Answer::Status(404);

fn read(target: &str, visitor: u32) -> Request<'_> {
    Request { method: "GET", target, visitor, is_front_page: false, purpose: Purpose::Unknown, code: None }
}

/// A service behind some routers, which take requests in turn.
struct Site {
    routers: Vec<Recorder>,
    now_ms: u64,
    requests: u64,
    seed: u64,
}

impl Site {
    fn new(routers: usize, seed: u64) -> Self {
        let routers = std::iter::repeat_with(Recorder::default).take(routers).collect();
        Self { routers, now_ms: seed % 100_000, requests: 0, seed }
    }

    /// SplitMix64.
    fn random(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.seed ^ (self.seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) >> 8
    }

    fn reports(&self) -> Vec<Traffic> {
        self.routers.iter().filter_map(|router| router.report(self.now_ms)).collect()
    }

    fn failing(&self) -> Option<Failing> {
        let reports = self.reports();
        failing(&reports, u64::MAX).or_else(|| match missing(&reports, u64::MAX)? {
            Missing::Lost(failing) => Some(failing),
            Missing::Removed(_) => None,
        })
    }

    /// Sends `rate` requests a second, and returns for each second whether the service is failing after it. `visit` gets the
    /// request's number and a random number.
    fn run(&mut self, seconds: u64, rate: u64, visit: impl Fn(u64, u64) -> Visit) -> Vec<bool> {
        let mut verdicts = Vec::new();
        for _ in 0..seconds {
            for _ in 0..rate {
                self.requests += 1;
                let (visitor, line, answer) = visit(self.requests, self.random());
                let (method, target) = line.split_once(' ').expect("a method and a URL");
                let visitor = Request::visitor(&[&visitor.to_le_bytes()]);
                let request = Request { method, is_front_page: line == "GET /", ..read(target, visitor) };
                let waited_ms = if answer == Answer::Awaited { 5_000 } else { 20 };
                let router = self.random() as usize % self.routers.len();
                self.routers[router].record(request, answer, waited_ms, self.now_ms);
            }

            self.now_ms += 1_000;
            verdicts.push(self.failing().is_some());
        }
        verdicts
    }

    fn stays_fine(&mut self, rate: u64, visit: impl Fn(u64, u64) -> Visit) -> bool {
        !self.run(200, rate, visit).contains(&true)
    }

    /// Whether the failure is reported within 40 s, and from then on.
    fn fails(&mut self, rate: u64, visit: impl Fn(u64, u64) -> Visit) -> bool {
        !self.run(200, rate, visit)[39..].contains(&false)
    }

    fn recovers(&mut self, rate: u64, visit: impl Fn(u64, u64) -> Visit) -> bool {
        !self.run(200, rate, visit)[29..].contains(&true)
    }
}

/// Visitors read the front page and an order, and write one, in turn.
fn shopping(visitors: u64, answers: [Answer; 3]) -> impl Fn(u64, u64) -> Visit {
    move |number, random| {
        let lines = ["GET /".into(), format!("GET /index.php?page=order&id={number}"), "POST /order".into()];
        let page = number as usize % 3;
        (random % visitors, lines[page].clone(), answers[page])
    }
}

fn word(number: u64) -> String {
    (0..6).map(|place| char::from(b'a' + (number >> (4 * place)) as u8 % 16)).collect()
}

/// Guesses paths, some of which crash the application, and attacks a parameter.
fn scanning(visitor: u64, random: u64) -> Visit {
    match random % 5 {
        0 => (visitor, "GET /index.php?page=order&id='".into(), ERROR),
        1 => (visitor, format!("POST /{}.php", word(random / 5 % 40)), ERROR),
        _ => (visitor, format!("GET /{}", word(random / 5)), MISSING),
    }
}

/// A site with one to three routers, up to eight visitors and up to five requests a second.
struct Case {
    seed: u64,
    site: Site,
    visitors: u64,
    rate: u64,
}

fn cases() -> impl Iterator<Item = Case> {
    (0..21).map(|seed| {
        let mut site = Site::new(1 + seed as usize % 3, seed);
        Case { seed, visitors: 1 + site.random() % 8, rate: 1 + site.random() % 5, site }
    })
}

#[test]
fn pages_that_stop_working_are_reported_until_they_are_repaired() {
    let outages = [
        [OK, ERROR, ERROR],
        [OK, ERROR, OK],
        [OK, OK, ERROR],
        [OK, Answer::Awaited, Answer::Awaited],
        [Answer::Unreachable; 3],
        [Answer::Status(403); 3],
        [Answer::Blank; 3],
    ];

    for Case { seed, mut site, visitors, rate } in cases() {
        assert!(site.stays_fine(rate, shopping(visitors, [OK; 3])), "seed {seed}");
        assert!(site.fails(rate, shopping(visitors, outages[seed as usize % 7])), "seed {seed}");
        assert!(site.recovers(rate, shopping(visitors, [OK; 3])), "seed {seed}");
    }
}

#[test]
fn a_service_that_fails_from_its_first_day_is_reported() {
    for Case { seed, mut site, visitors, rate } in cases() {
        assert!(site.fails(rate + 1, shopping(visitors, [OK, ERROR, ERROR])), "seed {seed}");
    }
}

#[test]
fn a_scanner_raises_no_alarm_and_hides_none() {
    for Case { seed, mut site, rate, .. } in cases() {
        // The scanner looks like a visitor, has a name of its own, or takes a new one for each request.
        let scanner = seed / 3 % 3;
        let mixed = |answers| {
            move |number: u64, random: u64| match number % 4 {
                0 => shopping(3, answers)(number / 4, random),
                _ if scanner == 2 && random % 5 < 2 => (random, format!("GET /{}", word(random)), ERROR),
                _ => scanning(scanner * 100, random),
            }
        };

        assert!(site.stays_fine(4 * rate, |_, random| scanning(100, random)), "seed {seed}");
        assert!(site.stays_fine(4 * rate, mixed([OK; 3])), "seed {seed}");
        assert!(site.fails(4 * rate, mixed([OK, ERROR, ERROR])), "seed {seed}");
    }
}

#[test]
fn one_client_that_repeats_a_broken_url_raises_no_alarm() {
    for Case { seed, mut site, visitors, rate } in cases() {
        let line = ["GET /broken", "GET /index.php?page=order&id=999999"][seed as usize % 2];
        let client = visitors % 4;
        let beside_others = |number: u64, random: u64| match number % 4 {
            0 => shopping(3, [OK; 3])(number / 4, random),
            _ => (client, line.into(), ERROR),
        };
        assert!(site.stays_fine(3, shopping(3, [OK; 3])), "seed {seed}");
        assert!(site.stays_fine(3 * rate, beside_others), "seed {seed}");
        assert!(site.stays_fine(3 * rate, |_, _| (client, line.into(), ERROR)), "seed {seed}");
    }
}

fn failing_one_in(period: u64) -> impl Fn(u64, u64) -> Visit {
    move |number, random| {
        (random % 20, "GET /news".into(), if number.is_multiple_of(period) { ERROR } else { OK })
    }
}

#[test]
fn a_share_is_compared_with_the_usual_one_and_an_outage_never_becomes_usual() {
    // Failures come in bursts, as they do when a slow query holds a lock.
    let bursts = |length: u64| {
        move |number: u64, random: u64| {
            let is_failing = number % 100 < 2 * length && number.is_multiple_of(2);
            (random % 20, "GET /news".to_owned(), if is_failing { ERROR } else { OK })
        }
    };
    let after = |usual: &dyn Fn(u64, u64) -> Visit| {
        let mut site = Site::new(1, 1);
        assert!(site.stays_fine(10, usual));
        site
    };
    assert!(after(&bursts(7)).stays_fine(10, failing_one_in(6)));

    let mut site = after(&failing_one_in(1_000));
    for _ in 0..10 {
        assert!(site.fails(10, failing_one_in(6)));
    }
}

#[test]
fn writes_that_all_fail_are_reported_however_rare_they_are() {
    let busy = |answer| {
        move |number: u64, random: u64| match number % 100 {
            0 => (random % 50, "POST /pay/4711?card=1".to_owned(), answer),
            _ => (random % 50, "GET /style.css".to_owned(), OK),
        }
    };
    let mut site = Site::new(1, 2);
    assert!(site.stays_fine(50, busy(OK)));
    assert!(site.fails(50, busy(ERROR)));

    let Failing { method, path, fault, .. } = site.failing().expect("it fails");
    assert_eq!((method.as_str(), path.as_str(), fault), ("POST", "/pay/*?card=*", Fault::Status(500)));
}

/// One request in twenty submits a form. `submit` gets a random number, and returns the visitor and the answer.
fn applying(submit: impl Fn(u64) -> (u64, Answer)) -> impl Fn(u64, u64) -> Visit {
    move |number, random| {
        if !number.is_multiple_of(20) {
            return (random % 50, "GET /news".to_owned(), OK);
        }
        let (visitor, answer) = submit(random);
        (visitor, "POST /apply".to_owned(), answer)
    }
}

#[test]
fn a_form_that_answers_everybody_with_an_errors_text_is_reported_until_it_is_repaired() {
    for routers in 1..=3 {
        let mut site = Site::new(routers, 12);
        assert!(site.stays_fine(20, applying(|random| (random % 50, OK))));
        assert!(site.fails(20, applying(|random| (random % 50, Answer::ErrorText))));

        let Failing { path, fault, .. } = site.failing().expect("it fails");
        assert_eq!((path.as_str(), fault), ("/apply", Fault::ErrorText));
        assert!(site.recovers(20, applying(|random| (random % 50, OK))));
    }
}

#[test]
fn an_errors_text_for_few_visitors_or_some_input_raises_no_alarm() {
    let repeating = |_: u64, random: u64| (random % 2, "POST /apply".to_owned(), Answer::ErrorText);
    assert!(Site::new(1, 13).stays_fine(5, repeating));

    let mut site = Site::new(1, 13);
    assert!(site.stays_fine(20, applying(|random| (random % 50, OK))));
    assert!(site.stays_fine(5, repeating));

    let quoting = |number: u64, random: u64| {
        (
            random % 50,
            "POST /preview".to_owned(),
            if number.is_multiple_of(2) { Answer::ErrorText } else { OK },
        )
    };
    assert!(Site::new(1, 14).stays_fine(5, quoting));
}

#[test]
fn a_failover_of_a_few_seconds_is_no_outage() {
    let mut site = Site::new(1, 3);
    site.run(60, 20, shopping(8, [OK; 3]));
    assert!(!site.run(8, 20, shopping(8, [ERROR; 3])).contains(&true));
    assert!(site.stays_fine(20, shopping(8, [OK; 3])));
}

#[test]
fn a_page_that_always_takes_long_does_not_hang() {
    let mut recorder = Recorder::default();
    let report = read("/report", 1);
    recorder.record(report, OK, 25_000, 0);
    assert!(!recorder.record(report, Answer::Awaited, 20_000, 20_000));
    assert!(recorder.record(report, Answer::Awaited, 80_000, 80_000));
}

#[test]
fn one_patient_visitor_does_not_hide_that_a_quick_page_hangs() {
    let mut recorder = Recorder::default();
    let news = read("/news", 1);
    for waited_ms in [50; 20].into_iter().chain([25_000]) {
        recorder.record(news, OK, waited_ms, 0);
    }
    assert!(recorder.record(news, Answer::Awaited, 5_000, 30_000));
}

#[test]
fn a_front_page_may_refuse_visitors_who_have_not_logged_in() {
    let mut recorder = Recorder::default();
    let staff = read("/", 0);
    recorder.record(staff, OK, 50, 0);

    for second in 1..30 {
        let anonymous = Request { visitor: second, is_front_page: true, ..staff };
        recorder.record(anonymous, Answer::Status(403), 50, u64::from(second) * 1_000);
    }
    assert_eq!(failing(&Vec::from_iter(recorder.report(30_000)), u64::MAX), None);
}

#[test]
fn a_front_page_may_refuse_strangers() {
    let mut site = Site::new(1, 6);
    site.run(30, 3, shopping(8, [OK; 3]));
    assert!(site.stays_fine(1, |_, random| (100 + random % 5, "GET /".into(), Answer::Status(403))));
}

#[test]
fn failures_of_earlier_instances_do_not_count() {
    let mut site = Site::new(1, 4);
    assert!(site.fails(3, shopping(8, [ERROR; 3])));
    let reports = Vec::from_iter(site.routers[0].report(site.now_ms + 5_000));
    assert!(failing(&reports, 60_000).is_some());
    assert_eq!(failing(&reports, 4_000), None);
}

#[test]
fn the_record_is_bounded_and_keeps_the_pages_that_people_use() {
    let mut site = Site::new(1, 5);
    site.run(30, 3, shopping(1, [OK; 3]));
    site.run(200, 100, |_, random| {
        (random, format!("GET /{}", word(random)), [OK, ERROR, MISSING][random as usize % 3])
    });
    assert!(site.routers[0].entries() < 600);
    assert!(site.fails(3, shopping(1, [OK, ERROR, OK])));
}

/// Eight visitors read the front page, a style sheet and `pages` inner pages in turn. The first `gone` of those get `answer`.
fn reading(pages: u64, gone: u64, answer: Answer) -> impl Fn(u64, u64) -> Visit {
    move |number, random| match number % (pages + 2) {
        page if page < pages => {
            (random % 8, format!("GET /{}", word(page)), if page < gone { answer } else { OK })
        }
        page if page == pages => (random % 8, "GET /style.css".into(), OK),
        _ => (random % 8, "GET /".into(), OK),
    }
}

/// A site whose routers know all of its pages and visitors.
fn well_read(routers: usize, pages: u64) -> Site {
    let mut site = Site::new(routers, 7);
    assert!(site.stays_fine(10, reading(pages, 0, OK)));
    site
}

#[test]
fn inner_pages_that_vanish_are_reported_until_they_return() {
    for answer in [MISSING, Answer::Status(400), Answer::Status(403), Answer::Status(410), Answer::Blank] {
        for (routers, pages) in [(1, 2), (3, 10)] {
            let mut site = well_read(routers, pages);
            assert!(site.fails(4, reading(pages, pages, answer)), "{answer:?}, {pages} pages");
            assert!(site.recovers(4, reading(pages, 0, OK)), "{answer:?}, {pages} pages");
        }
    }
}

#[test]
fn pages_with_ids_that_vanish_are_reported() {
    let mut site = Site::new(1, 8);
    assert!(site.stays_fine(4, shopping(8, [OK; 3])));
    assert!(site.fails(4, shopping(8, [OK, MISSING, MISSING])));
}

#[test]
fn an_editor_may_delete_pages() {
    assert!(well_read(1, 10).stays_fine(4, reading(10, 4, MISSING)));
    // Nobody requests another page than the two deleted ones.
    assert!(well_read(1, 10).stays_fine(4, reading(2, 2, MISSING)));

    let shared = |answer| {
        move |number: u64, random: u64| match number % 2 {
            0 => (random % 8, "GET /".to_owned(), OK),
            _ => (random % 8, format!("GET /fair?fbclid={number}"), answer),
        }
    };
    let mut site = Site::new(1, 9);
    assert!(site.stays_fine(4, shared(OK)));
    assert!(site.stays_fine(4, shared(MISSING)));
}

#[test]
fn one_crawler_or_refused_strangers_prove_no_loss_of_pages() {
    let page = |number: u64| format!("GET /{}", word(number % 10));
    assert!(well_read(1, 10).stays_fine(4, |number, _| (100, page(number), MISSING)));
    assert!(well_read(1, 10).stays_fine(4, |number, random| (
        100 + random % 8,
        page(number),
        Answer::Status(403)
    )));

    let mut site = Site::new(1, 10);
    site.run(30, 3, shopping(8, [OK; 3]));
    let guessed = |number: u64, random: u64| {
        (100 + random % 8, format!("GET /index.php?page=order&id={number}"), MISSING)
    };
    assert!(site.stays_fine(4, guessed));
}

#[test]
fn long_polls_and_streams_do_not_hang() {
    let mut recorder = Recorder::default();
    let stream = Request { purpose: Purpose::Stream, ..read("/events", 1) };
    assert!(!recorder.record(stream, Answer::Awaited, 200_000, 0));
    assert!(!recorder.record(read("/changes?feed=longpoll", 1), Answer::Awaited, 200_000, 0));
    let opened = Request { purpose: Purpose::Navigation, ..read("/polling-stations", 1) };
    assert!(recorder.record(opened, Answer::Awaited, 5_000, 0));

    // A script's first request may wait, and so may those after a burst of events.
    let chat = Request { purpose: Purpose::Background, ..read("/chat", 1) };
    assert!(!recorder.record(chat, Answer::Awaited, 40_000, 0));
    for waited_ms in [25_000].into_iter().chain([10; 100]) {
        recorder.record(chat, OK, waited_ms, 0);
    }
    assert!(!recorder.record(chat, Answer::Awaited, 40_000, 0));
    assert!(recorder.record(chat, Answer::Awaited, 80_000, 0));

    let search = Request { target: "/search", ..chat };
    for _ in 0..10 {
        recorder.record(search, OK, 10, 0);
    }
    assert!(recorder.record(search, Answer::Awaited, 5_000, 0));
}

#[test]
fn pages_are_slow_if_they_take_far_longer_than_usual_for_more_than_a_moment() {
    // A page takes each time for so many seconds.
    let after = |periods: &[(u64, u64)]| {
        let mut recorder = Recorder::default();
        let mut now_ms = 0;
        for &(waited_ms, seconds) in periods {
            for _ in 0..seconds {
                now_ms += 1_000;
                recorder.record(read("/news", 1), OK, waited_ms, now_ms);
            }
        }
        slowness(&Vec::from_iter(recorder.report(now_ms)))
    };

    assert_eq!(after(&[(100, 60), (3_000, 59)]), Some(Slowness { slow: 30, requests: 30 }));
    assert!(after(&[(100, 60), (3_000, 3_600)]).is_some());
    assert_eq!(after(&[(100, 60), (3_000, 20)]), None);
    assert_eq!(after(&[(100, 60), (3_000, 60), (100, 30)]), None);
    assert_eq!(after(&[(10, 60), (900, 60)]), None);
    assert_eq!(after(&[(3_000, 120)]), None);
}

#[test]
fn a_shortened_report_still_shows_the_outage() {
    let mut site = Site::new(1, 11);
    assert!(site.fails(30, shopping(50, [ERROR; 3])));
    let mut reports = site.reports();
    assert!(reports[0].records() > 200);

    reports[0].shorten(0);
    assert!(reports[0].records() <= 100);
    assert!(failing(&reports, u64::MAX).is_some());
}

const WHOLE: Delivery<'static> = Delivery::Page { bytes: 6_000 };
const SHORT: Delivery<'static> = Delivery::Page { bytes: 90 };
const INNER: [&str; 3] = ["/board", "/news", "/tasks"];
const ASSETS: [&str; 6] = ["/up/1.jpg", "/up/2.jpg", "/map.png", "/logo.svg", "/site.css", "/site.js"];

/// One router, whose visitors follow redirects.
#[derive(Default)]
struct Browsed {
    recorder: Recorder,
    now_ms: u64,
    code: Option<crate::ImageId>,
}

impl Browsed {
    /// A site whose front page and inner pages have always had this answer, for the visitors 0 to 4.
    fn with_usual(delivery: Delivery<'static>) -> Self {
        let mut site = Self::default();
        assert_eq!(site.browse(0..5, &["/"], |_| delivery), None);
        assert_eq!(site.browse(0..5, &INNER, |_| delivery), None);
        site
    }

    /// The visitors open the pages for a minute. Returns the fault that is then reported.
    fn browse(
        &mut self,
        visitors: std::ops::Range<u32>,
        pages: &[&'static str],
        answer: impl Fn(&str) -> Delivery<'static>,
    ) -> Option<Fault> {
        for (visitor, page) in visitors.cycle().zip(pages.iter().cycle()).take(60) {
            self.now_ms += 1_000;
            let mut target = *page;
            for _ in 0..20 {
                let request =
                    Request { is_front_page: target == "/", code: self.code, ..read(target, visitor) };
                let delivery = answer(target);
                self.recorder.record(request, OK, 20, self.now_ms);
                self.recorder.deliver(request, delivery, self.now_ms);

                let Delivery::Redirect { target: next } = delivery else { break };
                target = next;
            }
        }

        let reports = Vec::from_iter(self.recorder.report(self.now_ms));
        undelivered(&reports, u64::MAX).map(|failing| failing.fault)
    }

    /// The visitors load [`ASSETS`] for a minute, of which the first `gone` are missing. Returns whether that is then reported.
    fn misses_assets(&mut self, visitors: std::ops::Range<u32>, gone: usize) -> bool {
        for (visitor, (place, target)) in
            visitors.cycle().zip(ASSETS.into_iter().enumerate().cycle()).take(60)
        {
            self.now_ms += 1_000;
            let request = Request { purpose: Purpose::Background, code: self.code, ..read(target, visitor) };
            self.recorder.record(request, if place < gone { MISSING } else { OK }, 20, self.now_ms);
        }
        missing_assets(&Vec::from_iter(self.recorder.report(self.now_ms)), u64::MAX).is_some()
    }
}

#[test]
fn pages_that_collapse_to_a_few_bytes_are_reported_until_they_return() {
    let mut site = Browsed::with_usual(WHOLE);
    for _ in 0..10 {
        assert_eq!(site.browse(0..5, &INNER, |_| SHORT), Some(Fault::Collapsed));
    }
    assert_eq!(site.browse(0..5, &INNER, |_| WHOLE), None);

    // Newcomers count once the front page has collapsed too.
    assert_eq!(site.browse(100..105, &["/", "/news"], |_| SHORT), Some(Fault::Collapsed));
}

#[test]
fn small_pages_updates_editors_and_strangers_prove_no_collapse() {
    let mut small = Browsed::with_usual(Delivery::Page { bytes: 300 });
    assert_eq!(small.browse(0..5, &INNER, |_| SHORT), None);

    let mut updated = Browsed::with_usual(WHOLE);
    updated.code = Some(crate::ImageId::from_u128(1));
    assert_eq!(updated.browse(0..5, &INNER, |_| SHORT), None);

    assert_eq!(Browsed::with_usual(WHOLE).browse(0..5, &["/news"], |_| SHORT), None);
    assert_eq!(Browsed::with_usual(WHOLE).browse(0..1, &INNER, |_| SHORT), None);
    assert_eq!(Browsed::with_usual(WHOLE).browse(100..105, &INNER, |_| SHORT), None);
}

#[test]
fn inner_pages_that_redirect_in_a_loop_are_reported_until_they_return() {
    let looping =
        |target: &str| Delivery::Redirect { target: if target == "/login" { "/start" } else { "/login" } };
    let to_login =
        |target: &str| if target == "/login" { WHOLE } else { Delivery::Redirect { target: "/login" } };

    let mut site = Browsed::with_usual(WHOLE);
    assert_eq!(site.browse(0..5, &INNER, to_login), None);
    // A crawler that keeps no cookies can loop at a site that works.
    assert_eq!(site.browse(100..105, &INNER, looping), None);
    assert_eq!(site.browse(0..5, &INNER, looping), Some(Fault::Loop));
    assert_eq!(site.browse(0..5, &INNER, |_| WHOLE), None);
}

#[test]
fn images_that_vanish_are_reported_until_they_return() {
    let mut site = Browsed::with_usual(WHOLE);
    assert!(!site.misses_assets(0..5, 0));
    assert!(site.misses_assets(0..5, 5));
    assert!(!site.misses_assets(0..5, 0));
}

#[test]
fn old_links_editors_strangers_and_updates_prove_no_loss_of_images() {
    assert!(!Browsed::with_usual(WHOLE).misses_assets(0..5, 6));

    let illustrated = || {
        let mut site = Browsed::with_usual(WHOLE);
        assert!(!site.misses_assets(0..5, 0));
        site
    };
    assert!(!illustrated().misses_assets(0..5, 3));
    assert!(!illustrated().misses_assets(0..1, 6));
    assert!(!illustrated().misses_assets(100..105, 6));

    let mut updated = illustrated();
    updated.code = Some(crate::ImageId::from_u128(1));
    assert!(!updated.misses_assets(0..5, 6));
}
