//! Searches for a row in the diverged transactions: those that only the old primary had at a failover.

use anyhow::{Context, Result};
use scp_client::v1::{self, Resource};
use scp_model::Timestamp;
use scp_servers::{pause, wait_until};

use super::{Database, LOOK_EVERY, NAME};
use crate::city::{SOON, Testbed};

/// MariaDB's timestamps have a resolution of one second.
const ROUNDED_MS: u64 = 1000;
const RESTORED: &str = "alone";

fn show(city: &Testbed, asked: &str, name: &str) -> Option<v1::Database> {
    let found =
        city.ask(asked, |client| async move { client.get_resource::<v1::Database>(name, None).await });
    found.ok().map(|database| database.spec)
}

/// Whether a row written at `at` is in the database or in its diverged transactions.
pub fn find_alone(city: &Testbed, database: &Database, row: i64, at: Timestamp) -> Result<bool> {
    let asked = city.members.keys().next().context("there is no city")?;
    let node = city.local(asked)?;
    let statement = format!("SELECT n FROM numbers WHERE n = {row}");
    if !city.runtime.block_on(database.numbers(&node, &statement))?.is_empty() {
        return Ok(true);
    }

    let is_kept = wait_until(SOON, || {
        let all = show(city, asked, NAME)?.backup?.aside;
        let kept = all.into_iter().map(|aside| aside.at).find(|aside| aside.0.plus_ms(ROUNDED_MS) >= at);
        if kept.is_none() {
            pause(LOOK_EVERY);
        }
        kept
    });

    let aside = is_kept.context("nothing was set aside")?;
    let id = database.id.clone();
    let source =
        city.ask(asked, |client| async move { client.get_resource::<v1::Database>(&id, None).await })?;
    let order = v1::DatabaseCreate {
        name: RESTORED.into(),
        project: source.project.map(|project| project.id),
        engine: source.spec.engine,
        members: Some(1),
        password: uuid::Uuid::new_v4().to_string(),
        from: Some(database.id.clone()),
        aside: Some(aside),
        ..v1::DatabaseCreate::default()
    };

    let made: Resource<v1::Database> =
        city.ask(asked, |client| async move { client.with_deadline(SOON).create_resource(&order).await })?;
    let restored = Database { id: made.id, ..database.clone() };
    let read = wait_until(SOON, || {
        let is_ready = show(city, asked, RESTORED).is_some_and(|database| database.ready);
        if !is_ready {
            pause(LOOK_EVERY);
            return None;
        }
        city.runtime.block_on(restored.numbers(&node, &statement)).ok()
    });
    Ok(!read.context("what was set aside cannot be restored")?.is_empty())
}
