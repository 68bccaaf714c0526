//! The leader's query to a node's observers: how long the node has been silent.
//!
//! A queried observer may itself have just died, undetected. The leader therefore waits only for the responses that it needs:
//! once more than half of the queried observers agree, the others cannot outvote them.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use scp_codec::CodecError;
use scp_model::{NodeId, node::SILENCE_MS_MIN};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::{Observer, choose::observers_of};
use crate::{
    lane::Lane,
    transport::{Refusal, RefusalKind},
    wire::VERSION,
};

/// Maximum number of nodes that one request may ask about.
pub const SUBJECTS_MAX: usize = 1_000;

/// Extra time for the remaining observers to respond once their responses can no longer change the verdict,
/// so that the recorded evidence is more complete.
const GRACE_PERIOD: Duration = Duration::from_millis(20);

/// Asks how long each of these nodes has been silent (probe channel, leader to observer).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilenceAsk {
    pub subjects: Vec<NodeId>,
}

/// How long each requested node has been silent, in the order of the request. `None` means that this observer
/// does not watch the node, or was itself stalled and abstains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilenceReport {
    pub silences_ms: Vec<Option<u64>>,
}

impl Observer {
    /// Answers a request of the probe lane; the node's `Service` passes it here.
    pub fn answer(&self, request: &[u8]) -> Result<Bytes, Refusal> {
        let invalid = |why: String| Refusal::new(RefusalKind::Invalid, why);
        let ask = decode_ask(request).map_err(|error| invalid(error.to_string()))?;
        if ask.subjects.len() > SUBJECTS_MAX {
            return Err(invalid(format!("at most {SUBJECTS_MAX} nodes in one question")));
        }

        let detector = self.shared.detector();
        let now = self.shared.now();
        let silences_ms =
            ask.subjects.iter().map(|subject| detector.observed_silence(*subject, now)).collect();
        let report = scp_codec::encode(VERSION, &SilenceReport { silences_ms });
        report.map(Bytes::from).map_err(|error| Refusal::new(RefusalKind::Failed, error.to_string()))
    }

    /// Queries all of the subject's observers except ourselves, concurrently. Those that have not responded
    /// in time, or soon after the others agree, report `None`.
    pub async fn ask(&self, subject: NodeId, timeout: Duration) -> Vec<(NodeId, Option<u64>)> {
        let watchlist = self.shared.watchlist.borrow().clone();
        let us = self.shared.transport.node();
        let observers = observers_of(subject, &watchlist.seats).into_iter().filter(|node| *node != us);
        let mut evidence: Vec<_> = observers.map(|observer| (observer, None)).collect();

        // Skip observers that have been silent for longer than the timeout, because they would not respond
        // now either.
        let may_respond =
            |node: NodeId| self.silence(node).is_none_or(|silence| u128::from(silence) < timeout.as_millis());
        let reachable = evidence.iter().enumerate().filter(|(_, (observer, _))| may_respond(*observer));
        let mut answers: FuturesUnordered<_> =
            reachable.map(|(at, (observer, _))| self.ask_one(at, *observer, subject, timeout)).collect();
        let asked = answers.len();

        let mut deadline = Instant::now() + timeout;
        while let Ok(Some((at, silence))) = timeout_at(deadline, answers.next()).await {
            let (_, observed_silence) = &mut evidence[at];
            *observed_silence = silence;
            if is_settled(&evidence, asked) {
                deadline = deadline.min(Instant::now() + GRACE_PERIOD);
            }
        }

        evidence
    }

    async fn ask_one(
        &self,
        at: usize,
        observer: NodeId,
        subject: NodeId,
        timeout: Duration,
    ) -> (usize, Option<u64>) {
        let ask = scp_codec::encode(VERSION, &SilenceAsk { subjects: vec![subject] });
        let ask = ask.expect("one id fits into a frame");
        let answer = self.shared.transport.request(observer, Lane::Probe, ask.into(), timeout).await;
        let report = answer.ok().and_then(|answer| decode_report(&answer).ok());
        (at, report.and_then(|report| report.silences_ms.first().copied().flatten()))
    }
}

/// Whether the outstanding responses of the `asked` observers could no longer change the verdict.
fn is_settled(evidence: &[(NodeId, Option<u64>)], asked: usize) -> bool {
    let answers = evidence.iter().filter_map(|(_, silence)| *silence);
    let (silent, heard): (Vec<u64>, Vec<u64>) = answers.partition(|silence| *silence >= SILENCE_MS_MIN);
    silent.len() * 2 > asked || heard.len() * 2 >= asked
}

pub(super) fn decode_ask(bytes: &[u8]) -> Result<SilenceAsk, CodecError> {
    scp_codec::decode(VERSION, bytes, Lane::Probe.limits().bytes_max)
}

pub(super) fn decode_report(bytes: &[u8]) -> Result<SilenceReport, CodecError> {
    scp_codec::decode(VERSION, bytes, Lane::Probe.limits().bytes_max)
}
