//! `cargo xtask bench app`: the response times of pushed applications, beside the same code under plain Apache and MariaDB.
//!
//! ```text
//!   client ─TLS─┬─▶ router ─▶ a city of three servers:  wordpress and `persistent`, pushed without flags
//!               │                                       `share`, with two instances and a shared directory
//!               └─▶ plain Apache and MariaDB, on another machine of the same network
//! ```
//! The sides take turns, and the medians count. A turn of a page is one connection, whose first request is left out because it
//! includes the handshake. Every response is checked. Plain PHP does not sync an upload, whereas the city has it on two replicas
//! before it responds. The empty page has no goal: it shows what the path costs every request.
//!
//! `SCP_BENCH_APP` selects parts and shortens a run, for example `wordpress,files,upload,turns=2`. The binaries are those of
//! `cargo xtask release`, or those in `SCP_BINARIES`.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::Path,
    process::Command,
};

use anyhow::{Context, Result, bail, ensure};
use scp_servers::{City, Options, Outsider};
use serde_json::{Value, json};

use super::db::median;
use crate::{
    demo::{
        self,
        app::{Browser, third_party, wordpress},
        common::create_public_network,
    },
    guest,
    packages::{self, Step},
    progress,
};

const CLIENT: &str = "10.77.0.201";
const PLAIN: &str = "10.77.0.202";
const PERSISTENT: &str = "persistent";
const SHARE: &str = "share";
const TURNS: usize = 9;
const PAGES_IN_TURN: usize = 20;
const UPLOAD_BYTES: u64 = 100 << 20;
/// Request timeout. It is long, so that a slow upload is still measured.
const TIMEOUT_S: u64 = 600;

#[derive(Clone, Copy)]
enum Request {
    /// A path, and a text that the response must contain.
    Page(&'static str, &'static str),
    Upload,
}

struct Case {
    name: &'static str,
    part: &'static str,
    app: &'static str,
    request: Request,
    goal: Option<f64>,
}

const FRONT_PAGE: Request = Request::Page("/", "Hello world!");
const EMPTY_PAGE: Request = Request::Page("/files.php", "no file calls");
const FILE_CALLS: Request = Request::Page("/files.php?do=read", "read 80000 bytes");

const CASES: [Case; 6] = [
    Case { name: "wordpress", part: "wordpress", app: wordpress::NAME, request: FRONT_PAGE, goal: Some(1.3) },
    Case { name: "empty_page", part: "files", app: PERSISTENT, request: EMPTY_PAGE, goal: None },
    Case { name: "files_persistent", part: "files", app: PERSISTENT, request: FILE_CALLS, goal: Some(1.3) },
    Case { name: "files_share", part: "files", app: SHARE, request: FILE_CALLS, goal: Some(3.0) },
    Case {
        name: "upload_persistent",
        part: "upload",
        app: PERSISTENT,
        request: Request::Upload,
        goal: Some(3.0),
    },
    Case { name: "upload_share", part: "upload", app: SHARE, request: Request::Upload, goal: Some(3.0) },
];

struct Selection {
    cases: Vec<&'static Case>,
    turns: usize,
}

impl Selection {
    fn parse(list: &str) -> Result<Self> {
        let (mut parts, mut turns) = (Vec::new(), TURNS);
        for item in list.split_terminator(',') {
            match item.strip_prefix("turns=").and_then(|number| number.parse().ok()) {
                Some(number @ 1..) => turns = number,
                _ if CASES.iter().any(|case| case.part == item) => parts.push(item),
                _ => bail!("SCP_BENCH_APP has {item:?}; use wordpress, files, upload or turns=N"),
            }
        }

        Ok(Self {
            cases: CASES.iter().filter(|it| parts.is_empty() || parts.contains(&it.part)).collect(),
            turns,
        })
    }

    fn needs(&self, app: &str) -> bool {
        self.cases.iter().any(|case| case.app == app)
    }
}

pub fn measure() -> Result<Vec<Value>> {
    let selection = Selection::parse(&std::env::var("SCP_BENCH_APP").unwrap_or_default())?;
    packages::install(&[Step::Build, Step::Runtimes, Step::Servers])?;

    let mut city = guest::city(&super::release_binaries()?, &Options::default())?;
    demo::found_quietly(&mut city)?;

    let client = city.servers.outsider("visitor", CLIENT)?;
    let plain = deploy(&city, &client, &selection)?;
    let mut measures = Vec::new();
    for case in &selection.cases {
        let pushed = Browser::of_app(&city, &client, case.app)?;
        measures.extend(compare(case, &pushed, &plain, selection.turns).context(case.name)?);
    }

    city.servers.end()?;
    Ok(measures)
}

/// Pushes the applications, and serves their files with plain Apache too. Returns a client for that Apache.
fn deploy(city: &City, client: &Outsider, selection: &Selection) -> Result<Browser> {
    let (dir, package) = (city.share().join("plain"), city.share().join("files"));
    create_public_network(city)?;
    write_pages(&package)?;
    fs::write(package.join("index.php"), "<?php require 'files.php';")?;
    io::copy(
        &mut File::open("/dev/urandom")?.take(UPLOAD_BYTES),
        &mut File::create(city.share().join("upload.bin"))?,
    )?;

    let mut sites = Vec::new();
    for (name, flags) in [(PERSISTENT, &[][..]), (SHARE, &["--instances", "2", "--shared", "data"])] {
        if selection.needs(name) {
            city.scpctl("n1", &[&["app", "push", "files", "--name", name], flags].concat())?;
            sites.push(Browser::of_app(city, client, name)?);
        }
    }

    if selection.needs(wordpress::NAME) {
        third_party::fetch(city, wordpress::NAME)?;
        scp_servers::run(Command::new("cp").arg("-r").arg(city.share().join(wordpress::NAME)).arg(&dir))?;
        city.scpctl("n1", &["app", "push", "wordpress/site", "--name", wordpress::NAME, "--db", "mysql"])?;
        third_party::set_up(&Browser::of_app(city, client, wordpress::NAME)?, wordpress::NAME)?;
    }

    write_pages(&dir.join("site"))?;
    let mut start = city.servers.outsider("plain", PLAIN)?.command("sh");
    scp_servers::run(start.args(["-c", include_str!("plain.sh"), "plain.sh", PLAIN]).current_dir(&dir))?;

    let plain = Browser { client: client.clone(), host: PLAIN.into(), address: PLAIN.into(), dir };
    if selection.needs(wordpress::NAME) {
        third_party::set_up(&plain, wordpress::NAME)?;
    }

    for site in sites.iter().chain([&plain]) {
        site.request(&["--data", ""], "/files.php?do=create")?;
    }
    Ok(plain)
}

fn write_pages(site: &Path) -> Result<()> {
    fs::create_dir_all(site.join("data"))?;
    fs::write(site.join("data/index.html"), "")?;
    Ok(fs::write(site.join("files.php"), include_str!("files.php"))?)
}

/// Measures a case alternately on the pushed application and on plain Apache. The first turn only warms the caches.
fn compare(case: &Case, pushed: &Browser, plain: &Browser, turns: usize) -> Result<[Value; 3]> {
    let mut times = [Vec::new(), Vec::new()];
    for turn in 0..=turns {
        for (browser, times) in [pushed, plain].into_iter().zip(&mut times) {
            let took = match case.request {
                Request::Page(path, expected) => pages(browser, path, expected)?,
                Request::Upload => upload(browser)?,
            };
            times.extend(took.into_iter().filter(|_| turn > 0));
        }
    }

    let (name, [pushed, plain]) = (case.name, times.map(median));
    progress!("{name}: {pushed:.2} ms, and {plain:.2} ms under plain Apache");

    let measure = |suffix: &str, value: f64, unit: &str| json!({ "bench": "app", "name": format!("{name}{suffix}"), "value": (value * 1e3).round() / 1e3, "unit": unit });
    let mut ratio = measure("", pushed / plain, "times plain Apache");
    if let Some(goal) = case.goal {
        (ratio["goal"], ratio["met"]) = (json!(goal), json!(pushed / plain <= goal));
    }
    Ok([ratio, measure("_ms", pushed, "ms"), measure("_ms_plain", plain, "ms")])
}

/// The milliseconds of each request, as curl measures them.
fn timed(browser: &Browser, options: &[&str], paths: &[String], expected: &str) -> Result<Vec<f64>> {
    const MARK: &str = "\n-- seconds: ";

    // As in a browser, the router's cookie keeps the requests on one instance.
    let common = ["--fail-early", "--cookie", "route", "--cookie-jar", "route"];
    let format = ["--write-out", &format!("{MARK}%{{time_total}}{MARK}")];
    let output = browser.curl(TIMEOUT_S, &[&common[..], &format, options].concat(), paths)?;
    let parts: Vec<&str> = output.split(MARK).collect();

    let time = |[response, seconds]: &[&str; 2]| {
        ensure!(
            response.contains(expected),
            "the response of {} lacks {expected:?}: {response:.200}",
            browser.host
        );
        Ok(seconds.parse::<f64>()? * 1e3)
    };
    parts.as_chunks::<2>().0.iter().map(time).collect()
}

fn pages(browser: &Browser, path: &str, expected: &str) -> Result<Vec<f64>> {
    Ok(timed(browser, &[], &vec![path.to_owned(); 1 + PAGES_IN_TURN], expected)?.split_off(1))
}

/// Times an upload. Verifying and removing the stored file afterwards is not timed.
fn upload(browser: &Browser) -> Result<Vec<f64>> {
    // Disable curl's `Expect` header, because browsers do not wait for `100 Continue`.
    let form = ["--form", "file=@../upload.bin", "--header", "Expect:"];
    let took = timed(browser, &form, &["/files.php?do=upload".into()], "stored")?;
    let digest = scp_servers::output(Command::new("md5sum").arg("../upload.bin").current_dir(&browser.dir))?;
    let digest = digest.split(' ').next().unwrap_or_default();
    timed(browser, &["--data", ""], &["/files.php?do=remove".into()], digest)?;
    Ok(took)
}
