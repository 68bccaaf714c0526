//! `--log`: prints the nodes' log output alongside the simulation's events.
//!
//! ```text
//!     26.480 s  n2         INFO scp_node::identity::renewal: the certificate was renewed
//! ```
//! The timestamp is the city's time at the end of the window in which the line was logged.

use std::{cell::Cell, fmt, io};

use anyhow::{Result, bail};
use tracing::{Dispatch, level_filters::STATIC_MAX_LEVEL, metadata::LevelFilter};
use tracing_subscriber::{
    EnvFilter,
    fmt::{format::Writer, time::FormatTime},
};

thread_local! {
    /// The host that is running now, and until when. A city runs on one thread.
    static LIVES: Cell<(usize, u64)> = const { Cell::new((0, 0)) };
}

/// Attributes the following log lines to the host `at` (counted from 0).
pub fn lives(at: usize, until_us: u64) {
    LIVES.set((at, until_us));
}

/// Prints what passes the filter, and nothing without one. Called once in a process, before any city.
pub fn listen(filter: Option<&str>) -> Result<()> {
    let Some(filter) = filter else {
        // Without a dispatcher, every span would be passed to the `log` crate, which drops it.
        return Ok(tracing::dispatcher::set_global_default(Dispatch::none())?);
    };

    if STATIC_MAX_LEVEL == LevelFilter::OFF {
        bail!(
            "this simulator was built without logs; `cargo run --profile sim -p scp-sim -- …` builds one with them"
        );
    }

    let lines = tracing_subscriber::fmt().with_env_filter(EnvFilter::try_new(filter)?).with_timer(Teller);
    let lines = lines.with_writer(io::stdout).with_ansi(false);
    Ok(tracing::dispatcher::set_global_default(lines.finish().into())?)
}

/// Formats a log line's time and host.
struct Teller;

impl FormatTime for Teller {
    fn format_time(&self, to: &mut Writer<'_>) -> fmt::Result {
        let (at, until_us) = LIVES.get();
        write!(to, "{:>10.3} s  {:<8} ", until_us as f64 / 1e6, format!("n{}", at + 1))
    }
}
