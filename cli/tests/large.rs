//! `cargo xtask nightly large`: the table `large.txt` for each engine. `SCP_LARGE_MIB` is the size of the database.

#![allow(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

#[path = "inputs/table.rs"]
mod table;

use scp_servers::Options;

const SIZE_MIB_DEFAULT: u64 = 2048;
/// The members, backups, restores and dumps of a database take at least this multiple of its size.
const SPACE_FACTOR: u64 = 28;

fn play(engine_table: &str) {
    let size_mib = std::env::var("SCP_LARGE_MIB").map_or(SIZE_MIB_DEFAULT, |text| text.parse().unwrap());
    // Check the free disk space first. Without enough, a restore would hang until the test times out.
    let disk = scp_servers::runs_dir().ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok()).unwrap();
    let (free_mib, needed_mib) = ((disk.f_bavail * disk.f_frsize) >> 20, SPACE_FACTOR * size_mib);
    assert!(free_mib >= needed_mib, "{needed_mib} MiB must be free, and {free_mib} are: lower SCP_LARGE_MIB");
    table::play_with_data(&Options { count: 3, libvirt: true }, &[engine_table, "large"], size_mib);
}

#[test]
fn a_damaged_backup_is_repaired_and_a_failover_leaves_no_gap_in_the_archive() {
    const LOG_MIB: u64 = 160;
    table::play_with_data(&Options { count: 3, libvirt: true }, &["database-archive"], LOG_MIB);
}

#[test]
fn a_large_change_of_a_table_without_a_key_delays_no_failover_or_restore() {
    const ROWS_MIB: u64 = 200;
    table::play_with_data(&Options { count: 3, libvirt: true }, &["large-keyless"], ROWS_MIB);
}

#[test]
fn a_large_postgresql_keeps_its_rows_through_failovers_restores_and_an_export() {
    play("large-postgres");
}

#[test]
fn a_large_mariadb_keeps_its_rows_through_failovers_restores_and_an_export() {
    play("large-mariadb");
}
