//! Progress messages: they go to stderr, with the seconds since the start; stdout is for data.

use std::{cell::Cell, sync::OnceLock, time::Instant};

static BEGAN: OnceLock<Instant> = OnceLock::new();

thread_local! {
    static STEP: Cell<&'static str> = const { Cell::new("") };
}

/// Labels the calling thread's messages, because two steps of the tests run at a time.
pub fn name_step(name: &'static str) {
    STEP.set(name);
}

/// Returns the prefix of a progress message.
pub fn prefix() -> String {
    let step = STEP.get();
    format!("[{:7.1} s{}{step}]", seconds(), if step.is_empty() { "" } else { " " })
}

/// Seconds since the first call.
pub fn seconds() -> f64 {
    BEGAN.get_or_init(scp_servers::now).elapsed().as_secs_f64()
}

/// Prints one progress line to stderr.
#[macro_export]
macro_rules! progress {
    ($($words:tt)*) => {
        eprintln!("{} {}", $crate::progress::prefix(), format_args!($($words)*))
    };
}
