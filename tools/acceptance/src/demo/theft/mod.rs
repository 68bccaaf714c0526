//! The theft demo: a server is stolen, its disks disclose no tenant's secret, and one command locks it out.
//!
//! ```text
//!   Águeda: n1, n2, n3  ──treaty──  Braga: n4
//!
//!   plant secrets ─ n3 is stolen ─ search the disks ─ replace the keys under load ─ the stolen n3 is switched on
//! ```
//! No result is trusted without a control: the searches must find the secrets in a city of the newest release, and each probe must
//! succeed before the replacement. The users' commands are in `steps.sh`.

use std::{collections::BTreeSet, fs, time::Duration};

use anyhow::{Context, Result, ensure};
use scp_servers::{City, Options, pause};

use super::{
    SERVERS,
    figures::{Figures, Goals, ZERO},
    timeline::Timeline,
};
use crate::{
    args, cargo, guest,
    packages::{self, Step},
    progress, released,
};

const STOLEN: &str = "n3";
const PARTNER: &str = "n4";
/// The secrets that `docs/operating/encryption.md` lists as not encrypted.
const LISTED: [&str; 3] = ["relay_password", "mirror_password", "webhook"];
/// The secrets that the released version stores unencrypted.
const FOUND_IN_RELEASE: [&str; 10] = [
    "variable",
    "application_database_password",
    "user_data",
    "totp_secret",
    "certificate_key",
    "openstack_credential",
    "engine_log",
    "package",
    "written_file",
    "image",
];
const GOALS: Goals = &[
    ("readable_by_nobody", ZERO),
    ("plaintext_secrets", ZERO),
    ("stolen_identity_accepted", ZERO),
    ("rotation_failed_requests", ZERO),
];
/// How long the load runs before and after the keys are replaced. It exceeds the 5 s interval at which
/// gateways check their connections.
const MARGIN: Duration = Duration::from_secs(8);

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    packages::install(&[Step::Sovereignty])?;
    let (mut figures, mut timeline) = (Figures::new(GOALS), Timeline::begin());
    let played = steal(city, &mut timeline, &mut figures).and_then(|()| search_release(&mut figures));
    figures.report(played, options)
}

/// Runs a function of `steps.sh`, and returns its output.
fn step(city: &City, server: &str, words: &[&str]) -> Result<String> {
    city.step(server, &cargo::root().join("tools/acceptance/src/demo/theft/steps.sh"), words)
}

fn found_and_plant(city: &mut City) -> Result<()> {
    city.start_all()?;
    step(city, "n1", &["found"])?;
    city.join("n1", &SERVERS[1..])?;
    step(city, "n1", &["plant"]).map(drop)
}

fn sign_treaty(city: &City) -> Result<()> {
    [("n1", "invite"), (PARTNER, "accept"), ("n1", "ratify")]
        .into_iter()
        .try_for_each(|(server, word)| step(city, server, &[word]).map(drop))
}

/// The lines that a step prints on each of the city's servers.
fn on_each(run: impl Fn(&str) -> Result<String>) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for server in SERVERS {
        lines.extend(run(server)?.lines().map(str::to_owned));
    }
    Ok(lines)
}

fn readable(city: &City) -> Result<Vec<String>> {
    on_each(|server| step(city, server, &["readable"]))
}

/// Returns a line `KIND FILE` for each secret that is stored unencrypted. All servers' disks are searched,
/// because any server could be stolen.
fn plaintext(city: &City) -> Result<Vec<String>> {
    on_each(|server| step(city, server, &["search", &city.server(server)?.disks().to_string_lossy()]))
}

fn kind_of(hit: &str) -> &str {
    hit.split(' ').next().unwrap_or(hit)
}

fn search_release(figures: &mut Figures) -> Result<()> {
    let city = guest::city(&released::binaries(released::THIRD)?, &Options::default())?;
    let (readable, hits) =
        city.run(|city| found_and_plant(city).and_then(|()| Ok((readable(city)?, plaintext(city)?))))?;
    let kinds: BTreeSet<&str> =
        hits.iter().map(|hit| kind_of(hit)).filter(|it| !LISTED.contains(it)).collect();
    figures.set("released_readable_by_nobody", readable.len());
    figures.set("released_plaintext_secrets", kinds.len());

    let missed: Vec<_> = FOUND_IN_RELEASE.iter().filter(|kind| !kinds.contains(*kind)).collect();
    ensure!(missed.is_empty() && !readable.is_empty(), "the searches are blind in the release: {missed:?}");

    Ok(())
}

fn steal(city: &mut City, timeline: &mut Timeline, figures: &mut Figures) -> Result<()> {
    found_and_plant(city)?;
    step(city, PARTNER, &["found_partner"])?;
    sign_treaty(city)?;
    step(city, "n1", &["sign"])?;
    figures.set("kinds_of_secrets", fs::read_dir(city.share().join("markers"))?.count());
    timeline.reached("every kind of secret is planted");

    let (readable, hits) = (readable(city)?, plaintext(city)?);
    readable.iter().for_each(|path| progress!("nobody can read {path}"));
    let unlisted = hits.iter().filter(|hit| !LISTED.contains(&kind_of(hit)));
    let unlisted: BTreeSet<&str> =
        unlisted.inspect(|hit| progress!("in the clear: {hit}")).map(|it| kind_of(it)).collect();
    figures.set("readable_by_nobody", readable.len());
    figures.set("plaintext_secrets", unlisted.len());

    for probe in [&["by_mesh"][..], &["by_gateway"], &["by_scpctl", "old.pem"]] {
        step(city, STOLEN, probe).context("a probe fails before the theft")?;
    }

    city.power_off(STOLEN)?;
    step(city, "n1", &["recovered"])?;
    timeline.reached(format!("{STOLEN} is stolen, and the city has failed over"));
    replace_under_load(city, figures)?;
    step(city, "n1", &["update_clients"])?;
    timeline.reached("the keys are replaced, a client has the new CA, and an earlier document verifies");
    figures.set("stolen_identity_accepted", probe(city)?);

    timeline.reached(format!("{STOLEN} was switched on again, and has tried its identity"));
    city.power_off(STOLEN)?;
    SERVERS[..2].iter().try_for_each(|server| city.power_off(server))?;
    SERVERS[..2].iter().try_for_each(|server| city.power_on(server))?;
    step(city, "n1", &["recovered"])?;
    step(city, "n1", &["secrets_open"])?;
    timeline.reached("after a power cut, the remaining servers open the secrets");
    Ok(())
}

fn replace_under_load(city: &City, figures: &mut Figures) -> Result<()> {
    let requests = std::thread::scope(|scope| {
        let load = scope.spawn(|| step(city, "n2", &["load"]));
        pause(MARGIN);
        let replaced = step(city, "n1", &["replace_keys"]);
        pause(MARGIN);
        city.write("stop", "")?;
        replaced.and(load.join().expect("a step does not panic"))
    })?;

    let failed = requests.lines().filter(|line| !line.starts_with("ok ")).count();
    if failed > 0 {
        progress!("{}", fs::read_to_string(city.share().join("load-errors"))?);
    }
    figures.set("rotation_requests", requests.lines().count());
    figures.set("rotation_failed_requests", failed);
    Ok(())
}

/// Powers the stolen server on, and counts the probes in which the city or its partner still accepts that server.
fn probe(city: &mut City) -> Result<usize> {
    city.power_on(STOLEN)?;
    let accepts =
        |probe: &[&str]| step(city, STOLEN, probe).inspect(|_| progress!("accepted {probe:?}")).is_ok();
    let by_city = [accepts(&["by_mesh"]), accepts(&["by_gateway"]), accepts(&["by_scpctl", "new.pem"])];
    step(city, STOLEN, &["run_alone"])?;
    step(city, STOLEN, &["eventually", "by_partner"])
        .context("the partner refuses it before the new treaty")?;
    sign_treaty(city)?;
    Ok(by_city.into_iter().chain([accepts(&["by_partner"])]).filter(|it| *it).count())
}
