//! Makes unlogged tables logged. They are not replicated, so they would be empty after a switchover or a restore.
//!
//! An event trigger of `routines.sql` converts each new one. Older ones are converted in the background, because a large table takes
//! minutes. Until all are, the primary warns of the next one, and no switchover starts.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use scp_host::lock;
use scp_model::{Name, op::EnsureMember};
use tokio::{sync::watch, task::AbortHandle, time::sleep};
use tokio_postgres::Client;

use super::{Postgres, column};

const UNLOGGED: &str = "FROM pg_class WHERE relpersistence = 'u' AND relkind IN ('r', 'S')";
/// A conversion writes the table once more, and once to the WAL. The third share is a margin.
const SPACE_FACTOR: u64 = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Why a table is still unlogged.
enum Obstacle {
    /// The first attempt has not ended.
    Converting,
    Space {
        needed_mib: u64,
    },
    Error(io::Error),
}

impl From<io::Error> for Obstacle {
    fn from(error: io::Error) -> Self {
        Self::Error(error)
    }
}

struct Pending {
    table: String,
    obstacle: Obstacle,
}

/// The task that converts the tables of one logical database. It ends with its connection, or when this is dropped.
pub(super) struct Conversion {
    database: Name,
    client: Weak<Client>,
    pending: watch::Receiver<Pending>,
    task: AbortHandle,
}

impl Drop for Conversion {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Conversion {
    fn is_running(&self) -> bool {
        self.client.upgrade().is_some_and(|client| !client.is_closed())
    }

    pub(super) fn warning(&self, asked: &EnsureMember) -> Option<String> {
        if !self.is_running() {
            return None;
        }

        let pending = self.pending.borrow();
        let state = match &pending.obstacle {
            Obstacle::Converting => "It is being converted".to_owned(),
            Obstacle::Space { needed_mib } => format!(
                "Its conversion needs more space: scpctl db resize {} --storage {}MiB",
                asked.name(),
                asked.resources.disk_mib + needed_mib
            ),
            Obstacle::Error(error) => format!("Its conversion is repeated until this is resolved: {error}"),
        };
        Some(format!(
            "table {} in {} is unlogged, so switchovers and drains wait, and a failover would empty it. {state}",
            pending.table, self.database
        ))
    }
}

impl Postgres {
    /// Starts the conversion of a logical database, if it needs one. `client` is a session of the platform in it.
    pub(super) async fn convert_unlogged_tables(&self, database: &Name, client: Client) -> io::Result<()> {
        if lock(&self.conversions).get(database).is_some_and(Conversion::is_running) {
            return Ok(());
        }
        let first = format!("SELECT oid::regclass {UNLOGGED} ORDER BY oid LIMIT 1");
        let Some(table) = column(&client, &first).await?.pop() else { return Ok(()) };
        column(&client, include_str!("unlogged.sql")).await?;

        let (sender, pending) = watch::channel(Pending { table, obstacle: Obstacle::Converting });
        let converter = Converter { client: Arc::new(client), disk: self.site.data.clone(), pending: sender };
        let client = Arc::downgrade(&converter.client);
        let task = tokio::spawn(converter.run()).abort_handle();
        let conversion = Conversion { database: database.clone(), client, pending, task };
        lock(&self.conversions).insert(database.clone(), conversion);
        Ok(())
    }
}

struct Converter {
    client: Arc<Client>,
    disk: PathBuf,
    pending: watch::Sender<Pending>,
}

impl Converter {
    async fn run(self) {
        while !self.client.is_closed() {
            match self.convert_all().await {
                Ok(None) => return,
                Ok(Some(pending)) => drop(self.pending.send_replace(pending)),
                Err(error) => self.pending.send_modify(|pending| pending.obstacle = error.into()),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Tries each table, after those that it references. Returns the first that stays unlogged.
    async fn convert_all(&self) -> io::Result<Option<Pending>> {
        let tables = format!(
            "SELECT oid || ' ' || oid::regclass {UNLOGGED} ORDER BY (SELECT count(*) FROM pg_temp.referenced(oid)), oid"
        );
        let mut first = None;
        for line in column(&self.client, &tables).await? {
            let Some((id, table)) = line.split_once(' ') else { continue };
            if let Err(obstacle) = self.convert(id).await {
                first.get_or_insert(Pending { table: table.to_owned(), obstacle });
            }
        }

        Ok(first)
    }

    /// Converts the table with this object id, and the others of its cycle of foreign keys.
    async fn convert(&self, id: &str) -> Result<(), Obstacle> {
        let cycle = format!("pg_temp.cycle_of({id})");
        let size =
            format!("SELECT sum(pg_total_relation_size(oid)) {UNLOGGED} AND oid IN (SELECT unnest({cycle}))");
        // There is no size if the table was dropped, or converted with an earlier one.
        let Ok(bytes) = column(&self.client, &size).await?.concat().parse::<u64>() else { return Ok(()) };

        let disk = rustix::fs::statvfs(&self.disk).map_err(io::Error::from)?;
        let needed_bytes = bytes * SPACE_FACTOR;
        if needed_bytes > disk.f_bavail * disk.f_frsize {
            // Round up, so that a growing table seldom changes the warning.
            return Err(Obstacle::Space { needed_mib: needed_bytes.div_ceil(1 << 20).next_multiple_of(256) });
        }
        column(&self.client, &format!("SELECT pg_temp.set_logged({cycle})")).await?;
        Ok(())
    }
}
