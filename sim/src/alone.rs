//! A simulated city runs on one thread. With a second one, the same seed would not give the same trace.

use std::{cell::RefCell, collections::BTreeSet, ffi::OsString, panic, sync::Once};

use scp_sim::checks::Violation;

thread_local! {
    /// The first panic on this thread. tokio catches the panics of tasks, so the run would continue and pass.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

fn record_panics() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        PANIC.set(PANIC.take().or_else(|| Some(format!("a task {info}").replace('\n', " "))));
        print(info);
    }));
}

/// Calls `run`, and reports a violation if a task has panicked, or a new thread exists afterwards. This also detects the use of a
/// blocking thread pool, whose idle threads linger for seconds.
pub fn watch<T>(run: impl FnOnce() -> T) -> (T, Option<Violation>) {
    static HOOK: Once = Once::new();
    HOOK.call_once(record_panics);
    let before = threads();
    let result = run();
    let begun = threads().difference(&before).count();
    let why = format!("{begun} threads were begun: what a city runs must do its work where it is");
    (result, PANIC.take().or((begun > 0).then_some(why)).map(Violation))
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

    #[test]
    fn a_panic_that_tokio_catches_is_a_violation() {
        let city = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (_, found) = watch(|| city.block_on(city.spawn(async { panic!("broken") })));
        assert!(found.is_some_and(|found| found.0.contains("broken")));
    }
}
