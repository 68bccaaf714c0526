//! Instances with the real runc and runtimes, as root. Each test runs in a process with a network and a mount namespace of its
//! own. This program is also the supervisor, so it cannot use the standard test harness.

#![allow(clippy::unwrap_used, reason = "tests")]

mod files;
mod groups;
mod images;
mod lifecycle;
mod node;
mod php;
mod pulls;
mod registries;
#[path = "../../../host/tests/runner/mod.rs"]
mod runner;
mod runtimes;
mod services;
mod serving;

use std::process::ExitCode;

use runner::Test;

/// Script that isolates a test. Mounts are shared, as under systemd, but do not propagate outside.
const ISOLATE: &str = "mkdir -p /run/netns && mount -t tmpfs tmpfs /run/netns && mount --make-rshared / \
    && ip link set lo up && exec \"$0\"";

/// Lists a module's tests.
#[macro_export]
macro_rules! tests {
    ($($name:ident),* $(; nightly: $($nightly:ident),*)?) => {
        pub const TESTS: &[$crate::Test] = &[
            $($crate::Test { name: stringify!($name), is_nightly: false, run: || $crate::block_on($name()) },)*
            $($($crate::Test { name: stringify!($nightly), is_nightly: true, run: || $crate::block_on($nightly()) },)*)?
        ];
    };
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let Some(result) = scp_app::run(&arguments) {
        result.unwrap();
        return ExitCode::SUCCESS;
    }

    let all = [
        files::TESTS,
        groups::TESTS,
        images::TESTS,
        lifecycle::TESTS,
        php::TESTS,
        pulls::TESTS,
        runtimes::TESTS,
        services::TESTS,
        serving::TESTS,
        registries::TESTS,
    ];

    runner::run(&all.concat(), &arguments, "--mount --net --propagation private", ISOLATE)
}

fn block_on(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(Box::pin(test));
}
