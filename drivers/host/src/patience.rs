//! Time-outs that are longer while the server is overloaded, because silence then says little about the other side.

use std::{fs, pin::pin, sync::LazyLock, time::Duration};

use tokio::time::error::Elapsed;

/// Runnable threads per core above which the server counts as overloaded. An exchange between processes can
/// then take a large part of a second.
const RUNNABLE_PER_CORE_MAX: usize = 8;
/// Maximum number of times that a timeout is extended. Each extension adds a quarter of the timeout, up to
/// eight times its length in total.
const EXTENSIONS_MAX: u32 = 28;

/// Whether many threads wait for a processor at this moment.
pub fn is_overloaded() -> bool {
    static CORES: LazyLock<usize> =
        LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    runnable(&load).is_some_and(|threads| threads > RUNNABLE_PER_CORE_MAX * *CORES)
}

fn runnable(load: &str) -> Option<usize> {
    load.split([' ', '/']).nth(3)?.parse().ok()
}

/// [`tokio::time::timeout`], extended while the server [is overloaded](is_overloaded).
pub async fn timeout<F: Future>(limit: Duration, future: F) -> Result<F::Output, Elapsed> {
    extended(limit, future, is_overloaded).await
}

/// [`tokio::time::timeout`], extended to at most eight times `limit` while `is_excused` holds.
pub async fn extended<F: Future>(
    limit: Duration,
    future: F,
    is_excused: impl Fn() -> bool,
) -> Result<F::Output, Elapsed> {
    let mut future = pin!(future);
    let mut extensions = 0;
    loop {
        match tokio::time::timeout(if extensions == 0 { limit } else { limit / 4 }, &mut future).await {
            Err(_) if extensions < EXTENSIONS_MAX && is_excused() => extensions += 1,
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_time_out_is_extended_only_under_load_and_not_for_ever() {
        assert_eq!(runnable("0.20 0.18 0.12 41/800 11206\n"), Some(41));
        for (is_loaded, expected) in [(false, 1), (true, EXTENSIONS_MAX)] {
            let checks = std::cell::Cell::new(0);
            let is_excused = || {
                checks.set(checks.get() + 1);
                is_loaded
            };
            assert!(
                extended(Duration::from_millis(1), std::future::pending::<()>(), is_excused).await.is_err()
            );
            assert_eq!(checks.get(), expected);
        }
    }
}
