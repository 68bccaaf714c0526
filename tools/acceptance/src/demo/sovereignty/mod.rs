//! The sovereignty demo: a city proves where a project's data is, the project leaves, and the city erases it.
//!
//! ```text
//!   Águeda: n1, n2, n3, and n4 in Britain  ──treaty──  Manchester: n5
//!
//!   plant markers ─ servers fail ─ restore ─ transfer ─ export, import ─ partner backups ─ erase ─ lose the city, restore, erase
//! ```
//! After each step `search.py` searches all servers, with the cities' keys. Every hit needs an entry of `scpctl where`, or after an
//! erasure one of the certificate. The users' commands are in `steps.sh`.

mod risks;
mod scenes;
mod search;

use std::{collections::BTreeSet, path::PathBuf};

use anyhow::Result;
use scp_servers::City;
use serde_json::Value;

use self::{
    risks::Risks,
    search::{Hit, Searcher, text},
};
use super::{
    common::items,
    figures::{Figures, Goals, ZERO, verdict},
    timeline::Timeline,
};
use crate::{
    args, cargo,
    packages::{self, Step},
    progress,
};

const PROJECT: &str = "health";

/// One of the two cities. Commands run on its first server.
#[derive(Debug)]
struct Site {
    name: &'static str,
    servers: &'static [&'static str],
}

const AGUEDA: Site = Site { name: "agueda", servers: &["n1", "n2", "n3", "n4"] };
const MANCHESTER: Site = Site { name: "manchester", servers: &["n5"] };
/// Águeda's server outside the EEA.
const ABROAD: &str = "n4";

const GOALS: Goals = &[
    ("markers_not_found", ZERO),
    ("where_missed_places", ZERO),
    ("exit_lost_records", ZERO),
    ("plain_lost_records", ZERO),
    ("vault_lost_records", ZERO),
    ("markers_after_erase", ZERO),
];

fn source(file: &str) -> PathBuf {
    cargo::root().join("tools/acceptance/src/demo/sovereignty").join(file)
}

struct Demo<'a> {
    city: &'a mut City,
    timeline: Timeline,
    figures: Figures,
    risks: Risks,
    searcher: Searcher,
    /// The records that were acknowledged.
    written: BTreeSet<String>,
    /// The files in which any search found a planted marker before the first erasure.
    seen: BTreeSet<Hit>,
}

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    packages::install(&[Step::Sovereignty])?;

    let mut demo = Demo {
        city,
        timeline: Timeline::begin(),
        figures: Figures::new(GOALS),
        risks: Risks::default(),
        searcher: Searcher::default(),
        written: BTreeSet::new(),
        seen: BTreeSet::new(),
    };

    let played = demo.scenes();
    let Demo { mut figures, risks, .. } = demo;
    figures.set("risks_passed", risks.passed().count());
    figures.set("risks", risks.json());
    figures.report(played, options)?;
    verdict(&risks.not_passed().collect::<Vec<_>>())
}

impl Demo<'_> {
    /// Runs a function of `steps.sh`, and returns its output.
    fn step(&self, site: &Site, words: &[&str]) -> Result<String> {
        self.city.step(site.servers[0], &source("steps.sh"), words)
    }

    fn run(&self, site: &Site, step: &str) -> Result<()> {
        self.step(site, &[step]).map(drop)
    }

    /// Counts the acknowledged records that are missing from the output of a function in `steps.sh`.
    fn count_lost(&mut self, figure: &'static str, site: &Site, step: &str) -> Result<usize> {
        let printed = self.step(site, &[step])?;
        let read: BTreeSet<&str> = printed.lines().collect();
        let lost = self.written.iter().filter(|record| !read.contains(record.as_str())).count();
        self.figures.add(figure, lost);
        Ok(lost)
    }

    /// Returns the data locations that `scpctl where` lists, including those removed after `since`.
    fn holdings(&self, site: &Site, since: &str) -> Result<Value> {
        Ok(self.city.ask(site.servers[0], &["where", "--since", since])?["holdings"].take())
    }

    fn search(&mut self) -> Result<Vec<Hit>> {
        self.figures.add("searches", 1);
        self.searcher.search(self.city, &[&AGUEDA, &MANCHESTER])
    }

    /// Searches for the planted markers, and counts the locations that `scpctl where` did not list at any time during the search.
    /// `erased` is Manchester's erasure certificate, if it exists yet; data that it lists as remaining is not counted.
    fn compare_with_where(&mut self, after: &str, erased: &Value) -> Result<Vec<Hit>> {
        let start = self.city.ask(AGUEDA.servers[0], &["where"])?["answered_at"].take();
        let hits = self.search()?;
        let (home, partner) =
            (self.holdings(&AGUEDA, text(&start))?, self.holdings(&MANCHESTER, text(&start))?);
        let missed = hits.iter().filter(|hit| !self.is_listed(hit, &home, &partner) && !hit.is_left(erased));
        let missed = missed.inspect(|hit| progress!("scpctl where does not list {hit:?}"));
        let missed: BTreeSet<_> = missed.map(|hit| (&hit.server, hit.place())).collect();
        self.figures.add("where_missed_places", missed.len());
        self.timeline.reached(format!(
            "{after}: {} hits, and {} places that scpctl where misses",
            hits.len(),
            missed.len()
        ));

        Ok(hits)
    }

    /// Whether `scpctl where` in either city accounts for a file that the search found. Águeda (`home`) lists
    /// its own servers and the data that it sent away; Manchester (`partner`) lists the imported project.
    fn is_listed(&self, hit: &Hit, home: &Value, partner: &Value) -> bool {
        if !MANCHESTER.servers.contains(&hit.server.as_str()) {
            return hit.is_listed(home, &self.searcher.names);
        }

        let has = |reason: &str| items(home).any(|it| it["outside"]["reason"] == reason);
        let mut in_vault = items(home).filter(|it| it["outside"]["reason"] == "partner_backup");
        in_vault.any(|it| hit.is_object_of(it, &self.searcher.names))
            || (is_pulled_image(hit) && has("transferred"))
            || (has("exported") && hit.is_listed(partner, &self.searcher.names))
    }

    /// Counts the files that still contain a planted marker, but are listed in neither city's erasure certificate.
    fn compare_with_certificates(&mut self, home: &Value, partner: &Value) -> Result<()> {
        let hits = self.search()?;
        let in_partner = |kind: &str| {
            items(&home["left"]).any(|it| it["kind"] == kind && text(&it["place"]).contains(MANCHESTER.name))
        };
        let is_left = |hit: &&Hit| match MANCHESTER.servers.contains(&hit.server.as_str()) {
            true if hit.place() == "vault" => items(&home["left"])
                .filter(|it| text(&it["place"]).contains(MANCHESTER.name) && it["expected_end"].is_string())
                .any(|it| hit.is_object_of(it, &self.searcher.names)),
            true => hit.is_left(partner) || (is_pulled_image(hit) && in_partner("image")),
            false => hit.is_left(home),
        };

        let (left, unlisted): (Vec<&Hit>, Vec<&Hit>) = hits.iter().partition(is_left);
        unlisted.iter().for_each(|hit| progress!("no certificate lists {hit:?}"));
        self.figures.add("markers_after_erase", unlisted.len());
        self.figures.set("markers_left_as_certified", left.len());

        let places: BTreeSet<&str> = left.iter().map(|hit| hit.place()).collect();
        self.timeline.reached(format!(
            "after the erasure: {} hits that no certificate lists, and {} that one does, in {places:?}",
            unlisted.len(),
            left.len()
        ));
        Ok(())
    }
}

fn is_pulled_image(hit: &Hit) -> bool {
    hit.marker == "shared" && hit.place() == "image_copy"
}
