//! What MariaDB is started with.

use std::{fs, io, path::Path};

use scp_host::file::make_dir;

use super::{DATA, PORT, SOCKET, identity::Identity};
use crate::engine::{Site, open_to_all, write_settings};

/// What MariaDB takes beside what it is told to, and large rows on their way.
const OTHER_MIB: u64 = 48;

/// Writes it. It begins as a replica that follows nobody: whatever it is to be, it is told.
pub(super) fn write(site: &Site) -> io::Result<()> {
    let conf = site.data.join("conf");
    make_dir(&conf)?;
    open_to_all(&conf)?;
    for dir in ["run", "tmp"].map(|dir| site.data.join(dir)) {
        if !dir.exists() {
            make_dir(&dir)?;
        }
        site.own(&dir)?;
    }
    let (memory, disk) = (site.resources.memory_mib, site.resources.disk_mib);
    let settings = [
        ("datadir", DATA.to_owned()),
        ("socket", SOCKET.into()),
        ("pid_file", "/data/run/pid".into()),
        // Not in memory, which /tmp is.
        ("tmpdir", "/data/tmp".into()),
        ("bind_address", "127.0.0.1".into()),
        ("port", PORT.to_string()),
        ("skip_name_resolve", "on".into()),
        ("max_connections", (memory / 8).clamp(50, 1_000).to_string()),
        ("max_allowed_packet", "64M".into()),
        ("innodb_buffer_pool_size", format!("{}M", (memory * 2 / 5).saturating_sub(OTHER_MIB))),
        // For intermediate results. Both take half of a small member's memory if nobody says otherwise.
        ("aria_pagecache_buffer_size", format!("{}M", memory / 16)),
        ("key_buffer_size", "1M".into()),
        ("innodb_log_file_size", format!("{}M", (disk / 20).clamp(32, 1_024))),
        ("sql_mode", "STRICT_TRANS_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_AUTO_CREATE_USER".into()),
        ("server_id", Identity::replica().0.to_string()),
        ("log_bin", "binlog".into()),
        ("relay_log", "relay".into()),
        ("max_binlog_size", format!("{}M", (disk / 100).clamp(4, 256))),
        ("binlog_format", "row".into()),
        // Users make functions and triggers; with rows in the log these are no danger.
        ("log_bin_trust_function_creators", "on".into()),
        ("log_slave_updates", "on".into()),
        ("gtid_strict_mode", "on".into()),
        ("skip_slave_start", "on".into()),
        // As many at once as were written at once: otherwise a replica falls behind.
        ("slave_parallel_threads", "8".into()),
        ("slave_net_timeout", "10".into()),
        ("read_only", "on".into()),
        // What is safe is on disks: here, and where it was received.
        ("sync_binlog", "1".into()),
        ("sync_relay_log", "1".into()),
        ("innodb_flush_log_at_trx_commit", "1".into()),
        ("rpl_semi_sync_master_wait_point", "AFTER_SYNC".into()),
        // It never goes on without.
        ("rpl_semi_sync_master_timeout", "4000000000".into()),
        ("rpl_semi_sync_slave_kill_conn_timeout", "1".into()),
    ];
    let mut text = String::from("[mariadbd]\n");
    text.extend(settings.iter().map(|(name, value)| format!("{name} = {value}\n")));
    write_settings(conf.join("my.cnf"), text)
}

/// How much of its log of transactions a member keeps. A replica that was away for longer is copied anew.
pub(super) fn log_bytes_max(site: &Site) -> u64 {
    (site.resources.disk_mib / 10).clamp(64, 4_096) << 20
}

/// Files of a log, the oldest first, with their sizes.
pub(super) fn logs(dir: &Path, of: &str) -> Vec<(String, u64)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<(String, u64)> = entries
        .filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let number = name.strip_prefix(of)?.strip_prefix('.')?;
            let is_numbered = number.bytes().all(|byte| byte.is_ascii_digit());
            is_numbered.then_some((name, entry.metadata().ok()?.len()))
        })
        .collect();
    files.sort();
    files
}
