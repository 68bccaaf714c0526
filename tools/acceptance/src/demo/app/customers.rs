//! Customers of the shop: clients outside the city that place orders and upload files through the router, by HTTPS.

use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    process::Stdio,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use scp_servers::{City, Outsider, now, pause};

use super::text;
use crate::{
    background::{Loops, lock},
    demo::common::longest_gap,
};

const ORDERING: usize = 2;
const PACE: Duration = Duration::from_millis(100);
const PACE_IN_OUTAGE: Duration = Duration::from_millis(20);
/// After this many orders, customers only browse until a server is killed. The demo can therefore reach its
/// goal of 500 orders only if the shop recovers.
const ORDERS_BEFORE_OUTAGE_MAX: usize = 400;
const UPLOAD_PACE: Duration = Duration::from_millis(150);
/// Request timeout. It is long, so that a busy machine does not turn a slow response into a failure.
const PATIENCE_S: u64 = 30;
/// Request timeout during an outage. It is short, so that the next request detects the recovery sooner.
const PATIENCE_IN_OUTAGE_S: u64 = 1;
/// Request timeout during a restart. It is longer than the router holds requests for a restarting application.
const PATIENCE_IN_RESTART_S: u64 = 45;

/// An HTTPS client for an application.
#[derive(Debug, Clone)]
pub struct Browser {
    pub client: Outsider,
    pub host: String,
    /// The router's floating IP.
    pub address: String,
    /// Working directory, which contains the city's CA as `ca.pem`.
    pub dir: PathBuf,
}

impl Browser {
    /// Creates a client for a pushed application. Its working directory is `name`, in the directory that all test servers share.
    pub fn of_app(city: &City, client: &Outsider, name: &str) -> Result<Self> {
        let (app, dir) = (city.ask("n1", &["app", "show", name])?, city.share().join(name));
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("ca.pem"), city.scpctl("n1", &["app", "ca"])?)?;
        let (host, address) = (text(&app["routes"][0]), text(&app["router_addresses"][0]));
        Ok(Self { client: client.clone(), host, address, dir })
    }

    /// Requests the paths, and returns the response bodies. Fails unless all requests succeed.
    pub fn curl(&self, timeout_s: u64, options: &[&str], paths: &[String]) -> Result<String> {
        let (host, mut curl) = (&self.host, self.client.command("curl"));
        curl.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--cacert", "ca.pem"]);
        curl.current_dir(&self.dir).args(["--max-time", &timeout_s.to_string()]);
        curl.args(["--resolve", &format!("{host}:443:{}", self.address)]);
        curl.args(options).args(paths.iter().map(|path| format!("https://{host}{path}")));

        let done = curl.stdin(Stdio::null()).output().context("curl cannot be started")?;
        ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr).trim());
        Ok(String::from_utf8_lossy(&done.stdout).into_owned())
    }

    pub fn get(&self, path: &str) -> Result<String> {
        self.curl(PATIENCE_S, &[], &[path.to_owned()])
    }

    /// Sends a request, with a long response timeout but a short one for connecting.
    pub fn request(&self, options: &[&str], path: &str) -> Result<String> {
        self.curl(PATIENCE_IN_RESTART_S, &[&["--connect-timeout", "3"], options].concat(), &[path.to_owned()])
    }

    /// Returns the response body for each path, even for a client error such as 404. Fails on a server error,
    /// which does not show whether the file exists.
    pub fn download(&self, paths: &[String]) -> Result<Vec<String>> {
        const END: &str = "\n-- end of the response";

        if paths.is_empty() {
            return Ok(Vec::new());
        }

        let options = ["--no-fail", "--fail-early", "--write-out", &format!("%{{http_code}}{END}")];
        let responses = self.curl(PATIENCE_IN_RESTART_S, &options, paths)?;

        let body = |(response, path): (&str, &String)| {
            let (body, status) = response.split_at(response.len() - 3);
            ensure!(!status.starts_with('5'), "{path} has status {status}");
            Ok(body.to_owned())
        };
        responses.split(END).zip(paths).map(body).collect()
    }
}

/// The requests that the shop has acknowledged, with their times, and those that failed.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    pub orders: Vec<(Instant, u64)>,
    pub uploads: Vec<(Instant, u64)>,
    pub failures: Vec<String>,
}

impl Ledger {
    /// The longest time without an acknowledged order, or without an acknowledged upload, from one moment to another.
    pub fn longest_gap(&self, from: Instant, to: Instant) -> Duration {
        let gap = |acknowledged: &[(Instant, u64)]| longest_gap(acknowledged.iter().map(|it| it.0), from, to);
        gap(&self.orders).max(gap(&self.uploads))
    }

    /// How many acknowledged orders the shop does not have.
    pub fn lost_orders(&self, browser: &Browser) -> Result<u64> {
        let listed = browser.get("/?orders")?;
        let listed: BTreeSet<u64> = listed.lines().filter_map(|line| line.parse().ok()).collect();
        Ok(self.orders.iter().filter(|(_, number)| !listed.contains(number)).count() as u64)
    }

    /// How many acknowledged uploads the shop does not return unchanged.
    pub fn lost_uploads(&self, browser: &Browser) -> Result<u64> {
        let paths: Vec<String> =
            self.uploads.iter().map(|(_, number)| format!("/uploads/{number}.bin")).collect();
        let served = browser.curl(PATIENCE_S, &["--no-fail"], &paths)?;
        Ok(self.uploads.iter().filter(|(_, number)| !served.contains(&content(*number))).count() as u64)
    }
}

/// Generates a few KiB of content that is unique to this upload.
fn content(number: u64) -> String {
    format!("<upload {number}>\n").repeat(400)
}

#[derive(Debug)]
struct Shared {
    browser: Browser,
    ledger: Mutex<Ledger>,
    next: AtomicU64,
    patience_s: AtomicU64,
    limits_orders: AtomicBool,
}

impl Shared {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.ledger)
    }

    fn post(&self, options: &[&str], expected: &str) -> bool {
        let answer = self.browser.curl(self.patience_s.load(Ordering::Relaxed), options, &["/".to_owned()]);
        let failure = match answer {
            Ok(body) if body.trim() == expected => return true,
            Ok(body) => format!("the shop answered {body:?}"),
            Err(error) => error.to_string(),
        };
        self.ledger().failures.push(failure);
        false
    }

    fn order(&self, number: u64) {
        let expects_outage = self.patience_s.load(Ordering::Relaxed) == PATIENCE_IN_OUTAGE_S;
        let is_limited = !expects_outage && self.limits_orders.load(Ordering::Relaxed);
        if is_limited && self.ledger().orders.len() >= ORDERS_BEFORE_OUTAGE_MAX {
            let failure = self.browser.get("/").err();
            self.ledger().failures.extend(failure.map(|error| error.to_string()));
        } else if self.post(&["--data", &format!("product=1&number={number}")], &format!("ordered {number}"))
        {
            self.ledger().orders.push((now(), number));
        }
        pause(if expects_outage { PACE_IN_OUTAGE } else { PACE });
    }

    fn upload(&self, number: u64) {
        let form = format!("photo=@upload;filename={number}.bin");
        let is_written = fs::write(self.browser.dir.join("upload"), content(number)).is_ok();
        if is_written && self.post(&["--form", &form], &format!("stored {number}")) {
            self.ledger().uploads.push((now(), number));
        }
        pause(UPLOAD_PACE);
    }
}

#[derive(Debug)]
pub struct Customers(Loops<Shared>);

impl Customers {
    pub fn start(browser: Browser) -> Self {
        let shared = Shared {
            browser,
            ledger: Mutex::default(),
            next: 1.into(),
            patience_s: PATIENCE_S.into(),
            limits_orders: true.into(),
        };

        let next = |shared: &Shared| shared.next.fetch_add(1, Ordering::Relaxed);
        let uploading = Loops::new(shared).repeat(move |it| it.upload(next(it)));
        Self((0..ORDERING).fold(uploading, |all, _| all.repeat(move |it| it.order(next(it)))))
    }

    pub fn ledger(&self) -> Ledger {
        self.0.shared.ledger().clone()
    }

    pub fn keep_ordering(&self) {
        self.0.shared.limits_orders.store(false, Ordering::Relaxed);
    }

    pub fn orders(&self) -> usize {
        self.0.shared.ledger().orders.len()
    }

    /// Switches to the short request timeout, and pauses to let earlier requests end.
    pub fn expect_outage(&self) {
        self.0.shared.patience_s.store(PATIENCE_IN_OUTAGE_S, Ordering::Relaxed);
        pause(Duration::from_secs(PATIENCE_IN_OUTAGE_S));
    }

    pub fn end(self) -> Ledger {
        self.0.end().ledger().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_the_longest_gap_of_orders_or_of_uploads_and_may_last_to_the_end() {
        let start = now();
        let at = |s: u64| start + Duration::from_secs(s);
        let times = |all: &[u64]| all.iter().map(|s| (at(*s), *s)).collect();
        let ledger =
            Ledger { orders: times(&[1, 4, 5, 9]), uploads: times(&[1, 7, 9]), failures: Vec::new() };
        assert_eq!(ledger.longest_gap(at(0), at(10)), Duration::from_secs(6));
        assert_eq!(ledger.longest_gap(at(0), at(30)), Duration::from_secs(21));
    }
}
