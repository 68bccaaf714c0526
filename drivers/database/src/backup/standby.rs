//! A replica's part in backups, so that a failover leaves no gap in the archived log.
//!
//! A replica retains its log until the holders have a checkpoint after it. A new primary can then archive what the former one
//! did not. If the new primary lacks that log, because it was copied a moment ago, the other replica archives it.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use scp_model::NodeId;
use tokio::{task::AbortHandle, time::timeout};

use super::{
    BackupStores,
    archive::{BACKLOG_POLL, store_log, until_backlog},
    keep::INTERVAL,
    remote::union,
};
use crate::engine::{Engine, Site};

/// Task that runs next to a replica that follows its primary, until it is dropped.
pub(crate) struct Standby {
    /// The members' nodes, each with whether it is the primary.
    pub(crate) members: BTreeMap<NodeId, bool>,
    task: AbortHandle,
}

impl Drop for Standby {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Standby {
    pub(crate) fn start(
        engine: Arc<dyn Engine>,
        site: Site,
        backup_stores: BackupStores,
        members: BTreeMap<NodeId, bool>,
    ) -> Self {
        let retention = Retention { engine, site, backup_stores, members: members.clone(), released: 0 };
        Self { members, task: tokio::spawn(retention.run()).abort_handle() }
    }
}

struct Retention {
    engine: Arc<dyn Engine>,
    site: Site,
    backup_stores: BackupStores,
    members: BTreeMap<NodeId, bool>,
    /// The position up to which the archive no longer needs this replica's log.
    released: u64,
}

impl Retention {
    async fn run(mut self) {
        // Check often at first, because a gap in the archived log becomes visible as soon as the new primary
        // has archived once.
        let mut pause: Duration = BACKLOG_POLL;
        loop {
            if let Err(error) = self.release_archived().await {
                tracing::debug!(database = %self.site.database, %error, "a replica's log was not released");
            }
            let _ = timeout(pause, until_backlog(&*self.engine)).await;
            pause = (pause * 3 / 2).min(INTERVAL);
        }
    }

    async fn release_archived(&mut self) -> io::Result<()> {
        // Start retaining log first, so that it is retained even if no backup server answers.
        self.engine.retain_logs_after(self.released).await?;

        let holders = self.backup_stores.kept(self.site.database, &self.members).await?;
        let catalog = union(&holders).within(self.site.period);
        let mut end = catalog.last_checkpoint();
        if catalog.has_gap(self.released, end) {
            let closed = self.engine.close_logs().await?;
            for log in catalog.gap_fillers(&closed.logs, end) {
                store_log(&self.backup_stores, &self.site, &holders, log).await?;
                tracing::info!(database = %self.site.database, log.name, "a replica archived a missing log");
            }
            end = end.min(closed.end);
        }

        self.released = end;
        self.engine.retain_logs_after(end).await
    }
}
