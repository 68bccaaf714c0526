//! MariaDB's startup configuration.

use std::{fs, io, path::Path};

use scp_host::file::make_dir;
use scp_model::database::settings::{SQL_MODE_DEFAULT, default_max_connections};

use super::{DATA, PORT, RESERVED_PORT, SOCKET, identity::Identity};
use crate::engine::{Site, open_to_all, write_settings};

/// Memory that MariaDB uses beyond its configured buffers, including large rows in transit.
const OTHER_MIB: u64 = 48;

/// Connections reserved for two replicas with two connections each, backups, copies and the platform's own
/// checks, plus a margin for stale ones.
const RESERVED_CONNECTIONS: u32 = 32;
pub(super) const APPLIER_THREADS: u32 = 8;
/// DDL statements with this default schema never reach the binlog. Tenants have no access to it.
pub(super) const UNLOGGED_SCHEMA: &str = "sys";

/// The defaults that a database was created with. They are read from the data, so copies and restores have
/// the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Defaults {
    /// The defaults of new databases: utf8mb4, time zone tables and events.
    Current,
    /// The defaults of release 0.2, with the character set latin1. It must not change: clients that name no
    /// character set use the server's, so their data would be garbled.
    Legacy,
}

impl Defaults {
    pub(super) fn of(site: &Site) -> Self {
        let options = fs::read_to_string(site.data.join("my/mysql/db.opt")).unwrap_or_default();
        let is_new = !site.data.join("my").exists();
        if is_new || options.contains("=utf8mb4") { Self::Current } else { Self::Legacy }
    }
}

/// Writes the configuration. The engine starts as a replica without a primary, and is given its role
/// afterwards.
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

    let memory = site.resources.memory_mib;
    let disk = site.resources.disk_mib;
    let character_set = match Defaults::of(site) {
        Defaults::Current => "utf8mb4",
        Defaults::Legacy => "latin1",
    };
    let settings = [
        ("datadir", DATA.to_owned()),
        ("socket", SOCKET.into()),
        ("pid_file", "/data/run/pid".into()),
        // Keep temporary files on the member's disk, because `/tmp` is in memory.
        ("tmpdir", "/data/tmp".into()),
        ("bind_address", "127.0.0.1".into()),
        ("port", PORT.to_string()),
        ("skip_name_resolve", "on".into()),
        // The proxy and the gateway provide TLS. MariaDB 11 would spend seconds on a new RSA key at each start.
        ("ssl", "off".into()),
        ("max_connections", default_max_connections(memory).to_string()),
        ("extra_port", RESERVED_PORT.to_string()),
        ("extra_max_connections", RESERVED_CONNECTIONS.to_string()),
        ("character_set_server", character_set.into()),
        // Limits the size of one value, because a replica needs seven times that much memory to apply it.
        ("max_allowed_packet", format!("{}M", (memory / 16).min(64))),
        ("innodb_buffer_pool_size", format!("{}M", (memory * 2 / 5).saturating_sub(OTHER_MIB))),
        // Limit the two caches for intermediate results, which by default take half of a small member's memory.
        ("aria_pagecache_buffer_size", format!("{}M", memory / 16)),
        ("key_buffer_size", "1M".into()),
        ("innodb_log_file_size", format!("{}M", (disk / 20).clamp(32, 1_024))),
        // Make MariaDB 11 behave like 10.11. Otherwise a join of a new table with an old one fails with error
        // 1267 (mixed collations), and a write after a concurrent one with error 1020 (record has changed).
        ("loose_character_set_collations", "utf8mb4=utf8mb4_general_ci,utf8mb3=utf8mb3_general_ci".into()),
        ("loose_innodb_snapshot_isolation", "off".into()),
        ("sql_mode", SQL_MODE_DEFAULT.into()),
        ("server_id", Identity::replica().0.to_string()),
        ("log_bin", "binlog".into()),
        ("relay_log", "relay".into()),
        ("max_binlog_size", format!("{}M", (disk / 100).clamp(4, 256))),
        ("binlog_format", "row".into()),
        ("binlog_ignore_db", UNLOGGED_SCHEMA.into()),
        // With full row images, each update would log every large value twice, changed or not.
        ("binlog_row_image", "NOBLOB".into()),
        // Use large events, because a replica syncs its relay log after each event.
        ("binlog_row_event_max_size", "256K".into()),
        ("binlog_annotate_row_events", "off".into()),
        // Users create functions and triggers, which are safe with row-based logging.
        ("log_bin_trust_function_creators", "on".into()),
        ("log_slave_updates", "on".into()),
        ("gtid_strict_mode", "on".into()),
        ("skip_slave_start", "on".into()),
        // Apply transactions in parallel, as the primary wrote them, or a replica falls behind.
        ("slave_parallel_threads", APPLIER_THREADS.to_string()),
        ("slave_net_timeout", "10".into()),
        ("read_only", "on".into()),
        // Sync the logs at every commit, so that a committed transaction is on disk on both the primary and
        // the replica that received it.
        ("sync_binlog", "1".into()),
        ("sync_relay_log", "1".into()),
        ("innodb_flush_log_at_trx_commit", "1".into()),
        ("rpl_semi_sync_master_wait_point", "AFTER_SYNC".into()),
        // Never fall back to committing without a replica's acknowledgement.
        ("rpl_semi_sync_master_timeout", "4000000000".into()),
        ("rpl_semi_sync_slave_kill_conn_timeout", "1".into()),
    ];

    let mut text = String::from("[mariadbd]\n");
    text.extend(settings.iter().map(|(name, value)| format!("{name} = {value}\n")));
    write_settings(conf.join("my.cnf"), text)
}

/// Maximum size of the transaction log that a member keeps. A replica that was away for longer is copied
/// again.
pub(super) fn log_bytes_max(site: &Site) -> u64 {
    (site.resources.disk_mib / 10).clamp(64, 4_096) << 20
}

/// Maximum size of the log that a member keeps while the archive is behind. Beyond that the backups get a
/// gap, rather than the disk filling up.
pub(super) fn unarchived_bytes_max(site: &Site) -> u64 {
    (site.resources.disk_mib / 4) << 20
}

/// Lists the binlog or relay log files with the base name `of`, oldest first, with their sizes.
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

    // Sort by length first, because file numbers can grow beyond six digits.
    files.sort_by(|(a, _), (b, _)| (a.len(), a).cmp(&(b.len(), b)));
    files
}
