//! PostgreSQL's startup configuration, and the part of it that is rewritten when a member's role changes.

use std::{collections::BTreeSet, fs, io, path::PathBuf};

use scp_host::file::{ignore_missing, make_dir};
use scp_model::database::followers::Asked;

use super::{OWNERS, PORT, Postgres, READERS, RESTRICTED, ack_guard::LOG_LINE_PREFIX};
use crate::{
    engine::{ADMIN, Mode, UPSTREAM_PORT, open_to_all, write_settings},
    reach::RESTRICTED_SOURCE,
};

impl Postgres {
    pub(super) fn configure(&self, mode: Mode) -> io::Result<()> {
        let dir = self.conf();
        make_dir(&dir)?;
        open_to_all(&dir)?;

        let run = self.site.data.join("run");
        if !run.exists() {
            make_dir(&run)?;
        }

        self.site.own(&run)?;
        self.write_main_config(mode != Mode::Primary)?;
        write_settings(dir.join("pg_ident.conf"), "")?;
        fs::File::options().create(true).append(true).open(dir.join("guard.conf"))?;
        self.write_login_rules()?;

        let follows = mode == Mode::Replica { follows: true };
        // Start with an empty set of synchronous replicas. If this member is promoted, it then acknowledges
        // no commit until it is told which replicas must confirm commits.
        self.write_role(follows, &Asked::AnyOf(BTreeSet::new()))?;

        let mark = self.data().join("standby.signal");
        match mode {
            Mode::Replica { .. } => {
                fs::write(&mark, "")?;
                self.site.own(&mark)
            }
            Mode::Primary => ignore_missing(fs::remove_file(mark)),
        }
    }

    pub(super) fn write_login_rules(&self) -> io::Result<()> {
        let admin = format!("local all {ADMIN} scram-sha-256\nhost all {ADMIN} 127.0.0.1/32 scram-sha-256\n");
        let backups = format!("local replication {ADMIN} scram-sha-256\n");
        let replicas = format!("host replication {ADMIN} 127.0.0.1/32 scram-sha-256\n");
        let users = format!("host all +{OWNERS},+{READERS},+{RESTRICTED} 127.0.0.1/32 scram-sha-256\n");
        let applications = format!("host all +{RESTRICTED} {RESTRICTED_SOURCE}/32 trust\n");
        write_settings(
            self.conf().join("pg_hba.conf"),
            [admin, backups, replicas, users, applications].concat(),
        )
    }

    pub(super) fn write_main_config(&self, is_standby: bool) -> io::Result<()> {
        let memory = self.site.resources.memory_mib;
        let disk = self.site.resources.disk_mib;
        let settings = [
            ("data_directory", "/data/pg".to_owned()),
            ("hba_file", "/data/conf/pg_hba.conf".into()),
            ("ident_file", "/data/conf/pg_ident.conf".into()),
            ("external_pid_file", "/data/run/pid".into()),
            ("unix_socket_directories", "/data/run".into()),
            ("listen_addresses", "127.0.0.1".into()),
            ("port", PORT.to_string()),
            ("shared_buffers", format!("{}MB", memory / 4)),
            ("effective_cache_size", format!("{}MB", memory / 4 * 3)),
            ("wal_level", "replica".into()),
            ("wal_log_hints", "on".into()),
            ("max_wal_size", format!("{}MB", (disk / 10).clamp(64, 4_096))),
            ("min_wal_size", "32MB".into()),
            // Bounds the WAL kept for an absent replica, so that it cannot fill the disk. Beyond it, the
            // replica needs the archive.
            ("wal_keep_size", format!("{}MB", (disk / 10).clamp(64, 4_096))),
            // WAL that backups still need is kept up to this bound.
            ("max_slot_wal_keep_size", self.slot_bound()),
            ("max_wal_senders", "10".into()),
            ("hot_standby", "on".into()),
            ("wal_retrieve_retry_interval", "100ms".into()),
            // A long interval between the standby's status reports is fine, because it always reports a WAL flush immediately.
            ("wal_receiver_status_interval", "4s".into()),
            // PostgreSQL must not restart by itself, because that would skip the disk check that precedes
            // each start. After a failed sync, the page cache can show data that the disk lacks.
            ("restart_after_crash", "off".into()),
            // The default syncs each file, which takes minutes on a slow disk.
            ("recovery_init_sync_method", "syncfs".into()),
            ("wal_receiver_timeout", "10s".into()),
            ("wal_sender_timeout", "10s".into()),
            ("logging_collector", "off".into()),
            ("log_line_prefix", LOG_LINE_PREFIX.into()),
            ("timezone", "Etc/UTC".into()),
            ("shared_preload_libraries", "pg_stat_statements".into()),
            ("include_if_exists", "/data/conf/role.conf".into()),
            ("include_if_exists", "/data/conf/guard.conf".into()),
        ];

        // Put the owner's settings last, because the last line for a name wins.
        let settings = settings.into_iter().chain(self.owners_settings(is_standby));
        let text: String = settings.map(|(name, value)| format!("{name} = '{value}'\n")).collect();
        write_settings(self.conf().join("postgresql.conf"), text)
    }

    pub(super) fn slot_bound(&self) -> String {
        format!("{}MB", self.site.resources.disk_mib / 4)
    }

    pub(super) fn conf(&self) -> PathBuf {
        self.site.data.join("conf")
    }

    pub(super) fn write_role(&self, follows: bool, asked: &Asked) -> io::Result<()> {
        let upstream = if follows {
            format!(
                "host=127.0.0.1 port={UPSTREAM_PORT} user={ADMIN} password={} application_name={} \
                 keepalives_idle=2 keepalives_interval=1 keepalives_count=3",
                self.site.password(),
                self.site.me
            )
        } else {
            String::new()
        };

        let names = match asked {
            Asked::Nobody => String::new(),
            Asked::AnyOf(nodes) if nodes.is_empty() => "ANY 1 (\"nobody\")".into(),
            Asked::AnyOf(nodes) => {
                let nodes: Vec<String> = nodes.iter().map(|node| format!("\"{node}\"")).collect();
                format!("ANY 1 ({})", nodes.join(", "))
            }
        };

        let text = format!("primary_conninfo = '{upstream}'\nsynchronous_standby_names = '{names}'\n");
        write_settings(self.conf().join("role.conf"), text)
    }
}
