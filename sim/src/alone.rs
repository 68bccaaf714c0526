//! A simulated city runs on one thread. With a second one, the same seed would not give the same trace.

use std::{collections::BTreeSet, ffi::OsString};

use scp_sim::checks::Violation;

/// Calls `run`, and reports a violation if a new thread exists afterwards. This also detects the use of a
/// blocking thread pool, whose idle threads linger for seconds.
pub fn watch<T>(run: impl FnOnce() -> T) -> (T, Option<Violation>) {
    let before = threads();
    let result = run();
    let begun = threads().difference(&before).count();
    let why = format!("{begun} threads were begun: what a city runs must do its work where it is");
    (result, (begun > 0).then_some(Violation(why)))
}

/// The ids of this process's threads; empty if the system does not list them.
fn threads() -> BTreeSet<OsString> {
    let tasks = std::fs::read_dir("/proc/self/task");
    tasks.into_iter().flatten().flatten().map(|task| task.file_name()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_city_that_begins_a_thread_is_told_of() {
        let city = || tokio::runtime::Builder::new_current_thread().build().expect("it needs nothing");
        let (kept, found) = watch(|| {
            let city = city();
            city.block_on(async { tokio::task::spawn_blocking(|| ()).await.expect("nothing to panic at") });
            city
        });
        assert!(found.is_some_and(|found| found.0.contains("threads were begun")));
        drop(kept);
    }
}
