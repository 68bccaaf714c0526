//! The history of client requests and responses: the input of the checker.

use std::time::Instant;

use serde::Serialize;

/// Microseconds since the run began: the one clock that all clients share.
pub type Micros = u64;

/// A request and its outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Request {
    pub client: String,
    pub begun: Micros,
    /// When the response came. `None`: the request may have taken effect at any later time, or never.
    pub ended: Option<Micros>,
    /// Number of attempts. Retries carry the same idempotency key, or the same id.
    pub tries: u32,
    pub what: What,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "what")]
pub enum What {
    /// A write to a register. Each project's VM quota serves as one register for the linearizability check.
    Write {
        register: String,
        value: u64,
    },
    Read {
        register: String,
        value: u64,
    },
    /// The creation of a department.
    Create {
        id: String,
        name: String,
    },
    /// An unexpected refusal, which fails the run.
    Refused {
        asked: String,
        answer: String,
    },
}

/// All requests of a run, unordered.
#[derive(Debug, Default, Serialize)]
pub struct History {
    pub requests: Vec<Request>,
}

impl History {
    /// When each change was acknowledged, in order.
    pub fn acknowledged(&self) -> Vec<Micros> {
        let is_change = |request: &&Request| matches!(request.what, What::Write { .. } | What::Create { .. });
        let mut times: Vec<_> =
            self.requests.iter().filter(is_change).filter_map(|request| request.ended).collect();
        times.sort_unstable();
        times
    }

    pub fn count(&self, of: impl Fn(&What) -> bool) -> usize {
        self.requests.iter().filter(|request| of(&request.what)).count()
    }
}

/// The run's clock.
#[derive(Debug, Clone, Copy)]
pub struct Clock(Instant);

impl Clock {
    pub fn start() -> Self {
        Self(scp_servers::now())
    }

    pub fn now(self) -> Micros {
        // A `u64` holds half a million years of microseconds.
        u64::try_from(self.0.elapsed().as_micros()).expect("a run is shorter than u64 microseconds")
    }
}

/// Converts a time to seconds, for display.
pub fn seconds(micros: Micros) -> f64 {
    micros as f64 / 1e6
}
