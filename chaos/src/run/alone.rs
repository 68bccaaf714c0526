//! Checks that a row written to a partitioned primary is not acknowledged, but stays recoverable.

use std::time::Duration;

use scp_model::Timestamp;

use super::Run;
use crate::{
    database::{self, Database, Engine, Session},
    scenario::{Fault, Step},
};

/// The row's number, which no other client writes.
const ROW: i64 = -1;
/// Commit timeout, longer than a commit takes when a replica confirms it.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(1);

impl Run {
    /// Connects a client on the primary's server, before that server is partitioned.
    pub(super) fn neighbour(&self, step: &Step, targets: &[String]) -> Option<Session> {
        let database = self
            .database
            .as_ref()
            .filter(|_| step.fault == Fault::Cut && step.peers.is_none() && self.lone_row_at.is_none())?;
        let node = self.city.local(targets.first()?).ok()?;
        self.city.runtime.block_on(database.connect(&node)).ok()
    }

    pub(super) fn write_alone(&mut self, neighbour: &Session) {
        let at = self.wall_ms + self.clock.now() / 1000;
        let insert = neighbour.ask(format!("INSERT INTO numbers VALUES ({ROW})"));
        let write = async { tokio::time::timeout(CONFIRMED_WITHIN, insert).await };
        match self.city.runtime.block_on(write) {
            Err(_) => self.lone_row_at = Some(Timestamp(at)),
            Ok(Ok(_)) => self.violations.push("a primary that was cut off said that a row is safe".into()),
            Ok(Err(error)) => self.talk(&format!("no row is written alone: {error:#}")),
        }
    }

    /// Returns a violation if the row written to the partitioned primary is neither in the database nor in
    /// the old primary's saved diverged transactions. MariaDB is not checked: it writes only a few
    /// unconfirmed transactions, and this row may not be among them.
    pub(super) fn lost_alone(&self, database: &Database) -> Option<String> {
        if database.engine == Engine::Mysql {
            return None;
        }

        match database::find_alone(&self.city, database, ROW, self.lone_row_at?) {
            Ok(true) => None,
            Ok(false) => Some("what only a former primary had is not in what was set aside".into()),
            Err(error) => Some(format!("what only a former primary had is gone: {error:#}")),
        }
    }
}
