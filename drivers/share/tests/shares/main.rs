//! Shares on real ganesha, ext4 and FUSE, with qemu-nbd as the head. This program is also the one that the driver starts.
//!
//! Each test runs in mount, network and pid namespaces of its own, so nothing outlives it.

#![allow(clippy::unwrap_used)]

mod caches;
mod clients;
mod iscsi;
mod locks;
mod power;
mod rig;
#[path = "../../../host/tests/runner/mod.rs"]
mod runner;
mod servers;

use std::process::ExitCode;

use rig::Rig;
use runner::Test;

macro_rules! tests {
    (is_nightly: $is_nightly:literal; $($module:ident::$test:ident),* $(,)?) => {
        &[$(Test {
            name: stringify!($test),
            is_nightly: $is_nightly,
            run: || $module::$test(&mut Rig::new()),
        }),*]
    };
}

const TESTS: &[Test] = tests![
    is_nightly: false;
    servers::a_takeover_is_a_pause_and_loses_nothing,
    servers::a_frozen_head_is_left_by_force,
    servers::a_full_share_says_so_and_grows,
    servers::only_a_blank_volume_is_formatted,
    servers::a_copy_of_a_share_is_served_beside_it,
    servers::a_synced_share_has_no_journal_to_replay,
    servers::an_export_that_ends_acknowledges_nothing,
    servers::a_damaged_block_fails_only_its_own_file,
    servers::a_damaged_directory_block_is_reported,
    servers::failed_processes_are_replaced,
    power::a_power_cut_leaves_nothing_behind,
    clients::every_user_owns_the_files,
    clients::two_nodes_see_the_same_files,
    clients::appends_of_two_nodes_are_all_kept_through_a_takeover,
    clients::a_repeated_call_spares_a_newer_file_of_the_same_name,
    clients::a_delayed_call_overtakes_no_later_one,
    clients::a_caller_without_a_server_can_be_freed,
    caches::small_writes_are_joined_and_a_full_share_refuses_them,
    caches::old_files_are_cached_and_open_finds_every_change,
    locks::locks_follow_the_rules_of_posix_on_two_nodes,
    locks::concurrent_readers_see_the_size_that_another_node_wrote,
    locks::counters_and_sqlite_lose_nothing_on_two_nodes_through_a_takeover,
    locks::the_locks_of_a_silent_node_expire_and_its_late_writes_are_refused,
    iscsi::a_target_needs_its_password_and_flushes_every_write,
    iscsi::zeroing_a_range_takes_few_requests,
    iscsi::a_damaged_block_fails_only_its_own_reads,
    iscsi::an_initiator_writes_through_a_new_head_and_a_new_target,
];
const NIGHTLY: &[Test] = tests![
    is_nightly: true;
    servers::a_growth_survives_a_crash_at_any_write,
    servers::hung_processes_are_replaced,
    clients::large_files_and_directories
];

/// Script that runs a test in its namespaces. The shell stays PID 1, so that when it ends, the kernel kills
/// all other processes, even if the test waits for a mount. A tmpfs on `/var/tmp` hides the test servers of
/// other pid namespaces, which would look abandoned.
const ISOLATE: &str = r#"mount -t tmpfs -o mode=755 tmpfs /run && mount -t tmpfs tmpfs /var/tmp && timeout -s KILL 300 "$0"; exit $?"#;

fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let Some(result) = scp_share::run(&arguments) {
        result.unwrap();
        return ExitCode::SUCCESS;
    }
    if power::play(&arguments) {
        return ExitCode::SUCCESS;
    }

    let namespaces = "--mount --net --pid --kill-child --mount-proc";
    runner::run(&[TESTS, NIGHTLY].concat(), &arguments, namespaces, ISOLATE)
}
