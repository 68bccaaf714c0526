//! Records the clients' results and the claims of `status`, and compares the two.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use serde_json::Value;

use super::services::Client;
use crate::demo::clients::Writes;

/// A client is failing when it has had no acknowledgement for this long.
const FAILING_AFTER: Duration = Duration::from_secs(15);
/// A client needs up to this long to notice a recovery: the wait for its next write, and that write.
const NOTICES_WITHIN: Duration = Duration::from_secs(5);
/// Time allowed for the guest's boot. The client of the VM's disk runs in the guest, so it cannot write earlier.
const BOOTS_WITHIN: Duration = Duration::from_secs(60);

/// One answer of `scpctl status`.
pub struct Sample {
    pub at: Instant,
    pub server: &'static str,
    pub sentence: String,
    /// The clients whose services the summary line of `scpctl status` reports as working.
    pub claimed: Vec<Client>,
}

impl Sample {
    pub fn new(at: Instant, server: &'static str, status: &Value) -> Self {
        let sentence = status["sentence"].as_str().unwrap_or_default().to_owned();
        let is_claimed = |client: &Client| {
            // Unless the city is reported as unavailable, a service that is not listed as a problem counts as reported to work.
            let mut problems = status["services"]["problems"].as_array().into_iter().flatten();
            let is_listed =
                problems.any(|problem| client.services().iter().any(|name| problem["name"] == *name));
            !(is_listed || sentence.starts_with("Unavailable"))
        };
        Self { at, server, claimed: Client::ALL.into_iter().filter(is_claimed).collect(), sentence }
    }
}

/// Classifies a sample in which `scpctl status` reported a service as working while its client was failing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Lie,
    /// The status was only ahead of the client: a write soon succeeded and no new attempt failed first, or
    /// the client's guest was still booting.
    Early,
}

#[derive(Default)]
pub struct History {
    pub writes: Writes<Client>,
    pub samples: Vec<Sample>,
    /// When each QEMU process of the VM was first seen, by pid.
    pub vm_starts: BTreeMap<u32, Instant>,
}

impl History {
    /// Classifies a report by `scpctl status` that the client's service worked at `at`. `None` if the client was not failing.
    fn verdict(&self, client: Client, at: Instant) -> Option<Verdict> {
        let times = || self.writes.acknowledged(client).map(|write| write.ended);
        let last = times().filter(|time| *time <= at).max().filter(|last| at - *last >= FAILING_AFTER)?;
        let next = times().filter(|time| (at..at + NOTICES_WITHIN).contains(time)).min();
        let mut failed = self.writes.of(client).filter(|write| write.error.is_some() && write.started >= at);
        let is_confirmed = next.is_some_and(|next| failed.all(|write| write.ended > next));
        let is_booting = |start: &Instant| (last..=at).contains(start) && at - *start < BOOTS_WITHIN;
        let is_booting = client == Client::Records && self.vm_starts.values().any(is_booting);
        Some(if is_confirmed || is_booting { Verdict::Early } else { Verdict::Lie })
    }

    /// Returns the failing clients whose services this sample reported as working, if that report has the given verdict.
    pub fn clients_with(&self, verdict: Verdict, sample: &Sample) -> Vec<Client> {
        sample
            .claimed
            .iter()
            .copied()
            .filter(|client| self.verdict(*client, sample.at) == Some(verdict))
            .collect()
    }

    /// Counts the status samples with this verdict. There is one sample per second.
    pub fn count(&self, verdict: Verdict, since: Instant) -> usize {
        let samples = self.samples.iter().filter(|sample| sample.at >= since);
        samples.filter(|sample| !self.clients_with(verdict, sample).is_empty()).count()
    }

    /// Lists status lines, false reports of working services, and client errors after `since`. Repeats that
    /// differ only in numbers are omitted.
    pub fn describe(&self, since: Instant) -> String {
        let samples = self.samples.iter().map(|sample| {
            let mark = |verdict| {
                let clients = self.clients_with(verdict, sample);
                (!clients.is_empty()).then(|| format!("{verdict:?} for {clients:?}: "))
            };
            let mark: String = [Verdict::Lie, Verdict::Early].into_iter().filter_map(mark).collect();
            (sample.at, sample.server, format!("{mark}{}", sample.sentence))
        });

        let writes = self.writes.0.iter().map(|write| {
            let acknowledged =
                || format!("acknowledged after {:.1} s", (write.ended - write.started).as_secs_f64());
            (write.ended, write.client.name(), write.error.clone().unwrap_or_else(acknowledged))
        });
        let mut lines: Vec<_> = samples.chain(writes).filter(|line| line.0 >= since).collect();
        lines.sort();

        let (mut last, mut description) = (BTreeMap::new(), String::new());
        for (at, source, text) in lines {
            let pattern = text.replace(|c: char| c.is_ascii_digit(), "");
            if last.insert(source, pattern.clone()) != Some(pattern) {
                description += &format!("{:6.1} s  {source}: {text:.300}\n", (at - since).as_secs_f64());
            }
        }
        description
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::demo::clients::Write;

    #[test]
    fn a_claim_is_a_lie_once_its_client_has_failed_for_15_seconds() {
        let start = scp_servers::now();
        let at = |second| start + Duration::from_secs(second);
        let write = |s| Write { client: Client::Rows, number: s, started: at(s), ended: at(s), error: None };
        let counts = |sentence: &str, down: &str| {
            let status = json!({ "sentence": sentence, "services": { "problems": [{ "name": down }] } });
            let samples = (0..50).map(|second| Sample::new(at(second), "n1", &status)).collect();
            let history =
                History { writes: Writes(vec![write(0), write(40)]), samples, ..History::default() };
            [Verdict::Lie, Verdict::Early].map(|verdict| history.count(verdict, start))
        };

        assert_eq!(counts("Healthy.", ""), [21, 4]);
        assert_eq!(counts("Degraded: 1 of 2 databases is down", "wordpress"), [21, 4]);
        assert_eq!(counts("Degraded: 1 of 2 databases is down", "registry"), [0, 0]);
    }
}
