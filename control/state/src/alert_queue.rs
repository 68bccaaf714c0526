//! Decides which alerts are due. A warning is announced once it has lasted for a while, and its end once it has been gone
//! for as long, so a warning that comes and goes sends nothing.

use std::collections::BTreeMap;

use scp_model::{Timestamp, alert::Told};

use crate::limits::TOLD_MAX;

/// Tracks, by warning id, when each warning appeared and when it disappeared.
#[derive(Debug)]
pub struct AlertQueue {
    settle_ms: u64,
    present_since: BTreeMap<String, Timestamp>,
    absent_since: BTreeMap<String, Timestamp>,
}

impl AlertQueue {
    pub fn new(settle_ms: u64) -> Self {
        Self { settle_ms, present_since: BTreeMap::new(), absent_since: BTreeMap::new() }
    }

    /// Discards all observations.
    pub fn clear(&mut self) {
        self.present_since.clear();
        self.absent_since.clear();
    }

    /// Records the current warnings. `sent` has the warnings that some recipient was notified of.
    pub fn observe<'a>(&mut self, present: &[&str], sent: impl Iterator<Item = &'a String>, now: Timestamp) {
        let is_present = |id: &String| present.contains(&id.as_str());
        self.present_since.retain(|id, _| is_present(id));
        for id in present {
            self.present_since.entry((*id).to_owned()).or_insert(now);
        }
        let gone = sent.filter(|id| !is_present(id) && !hidden_by(id).iter().any(is_present));
        let absent = gone.map(|id| (id.clone(), self.absent_since.get(id).copied().unwrap_or(now)));
        self.absent_since = absent.collect();
    }

    /// The warnings in `present` that are due to be sent to a recipient, each with the time of its first
    /// observation. `sent` holds the warnings that the recipient already has.
    pub fn begun<'a>(
        &self,
        present: &[&'a str],
        sent: &BTreeMap<String, Told>,
        now: Timestamp,
    ) -> BTreeMap<&'a str, Timestamp> {
        let since = |id: &&'a str| Some((*id, *self.present_since.get(*id)?));
        let new = present.iter().filter(|id| !sent.contains_key(**id)).filter_map(since);
        new.filter(|(_, since)| self.is_settled(*since, now))
            .take(TOLD_MAX.saturating_sub(sent.len()))
            .collect()
    }

    /// Whether the end of a warning is to be announced.
    pub fn has_ended(&self, id: &str, now: Timestamp) -> bool {
        self.absent_since.get(id).is_some_and(|since| self.is_settled(*since, now))
    }

    fn is_settled(&self, since: Timestamp, now: Timestamp) -> bool {
        now.since_ms(since) >= self.settle_ms
    }
}

/// Ids of the more severe warnings that replace this one. While any of them is present, this warning is not
/// announced as resolved.
fn hidden_by(id: &str) -> Vec<String> {
    let mut parts = id.split(':');
    let (Some(code), Some(about)) = (parts.next(), parts.next()) else { return Vec::new() };
    let worse: &[&str] = match code {
        "disk_fills_up" => &["disk_full", "disk_faulty"],
        "disk_full" => &["disk_faulty"],
        "agreement_stands_still" => &["read_only"],
        _ => &[],
    };
    worse.iter().chain(&["node_down"]).map(|code| format!("{code}:{about}")).collect()
}
