//! Waits and checks for runs with a database, or with a guest that writes records.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use scp_servers::{now, pause, wait_until};

use super::{LOOK_EVERY, Run};
use crate::{
    city::SOON,
    database,
    history::Micros,
    scenario::{Fault, Step},
    volume,
    workload::Workload,
};

impl Run {
    /// Reports a replica that has not yet recovered from the last fault.
    pub(super) fn missing_copy(&self) -> Option<String> {
        let of_volume = self.records.as_ref().and_then(|_| volume::whole(&self.city).err());
        let of_database = || self.database.as_ref().and_then(|_| database::whole(&self.city).err());
        of_volume.or_else(of_database).map(|error| error.to_string())
    }

    /// Runs the SQL statement that a status warning recommends. After an upgrade, the city warns about each
    /// MariaDB database created by release 0.2 until its owner has done so.
    pub(super) fn follow_advice(&self, warning: &str) {
        let statement = warning.find("ALTER DATABASE").map(|start| &warning[start..]);
        if let Some((database, statement)) = self.database.as_ref().zip(statement)
            && let Err(error) = database.execute(&self.city, statement)
        {
            self.talk(&format!("{statement} failed: {error:#}"));
        }
    }

    /// Waits until database writes and the test guest's disk writes are acknowledged again, and the city is healthy.
    pub(super) fn settle_with_data(&mut self, load: &Workload, after: &str) -> Option<Micros> {
        // Wait for two rows: the first may have been in flight before the fault.
        let rows = load.rows().len() + 2;
        if self.database.is_some() && wait_until(SOON, || (load.rows().len() >= rows).then_some(())).is_none()
        {
            self.violations
                .push(format!("the database takes no row within {} s after {after}", SOON.as_secs()));
        }

        if let Some(Err(error)) = self.records.as_ref().map(|records| records.wait_for(10)) {
            self.violations.push(format!("after {after}: {error}"));
        }

        self.settle(after)
    }

    /// Describes the guest's longest pause between writes after `since`.
    pub(super) fn guest_pause(&self, since: Micros) -> Option<String> {
        let since = now() - Duration::from_micros(self.clock.now() - since);
        let pause = self.records.as_ref()?.acknowledged().longest_pause(since)?;
        Some(format!("no record for {} ms", pause.as_millis()))
    }

    pub(super) fn judge_records(&mut self) -> Result<()> {
        let Some(records) = &self.records else { return Ok(()) };
        self.talk(&format!("each copy is compared with {} records", records.count()));

        // Retry reading the replicas. On a busy machine the volume's head may reconnect at any time, which
        // disconnects other readers.
        let read = || volume::verdict(&self.city, records);
        let wrong = wait_until(SOON, || read().map_err(|_| pause(LOOK_EVERY)).ok());
        self.violations.extend(wrong.map_or_else(read, Ok)?);
        Ok(())
    }

    /// Checks that the database switchover during a drain causes no errors for clients that connect for each
    /// transaction, as web applications do.
    pub(super) fn visit_during_drain(&mut self, step: &Step, drained: &[String]) {
        if step.fault == Fault::Drain
            && let Err(error) = self.visit(drained)
        {
            self.violations.push(format!("a client during the drain: {error:#}"));
        }
    }

    fn visit(&self, drained: &[String]) -> Result<()> {
        let (database, begun) = (self.database.as_ref().context("there is no database")?, now());
        let visit = async |name: &String| {
            let session = database.connect(&self.city.local(name)?).await?;
            session.ask("BEGIN".into()).await?;
            session.ask("INSERT INTO visits VALUES (1)".into()).await?;
            tokio::time::sleep(Duration::from_millis(300)).await;
            session.ask("COMMIT".into()).await
        };

        while database::primary(&self.city).is_none_or(|primary| drained.contains(&primary)) {
            ensure!(begun.elapsed() < SOON, "the primary stays");
            self.city
                .runtime
                .block_on(futures::future::try_join_all(self.city.members.keys().map(&visit)))?;
        }

        Ok(())
    }
}
