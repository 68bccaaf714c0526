//! The logical databases that a primary's users have created by SQL.
//!
//! They are part of the data and not of the spec, so failovers and restores need no record of them, and a dropped one stays dropped.
//! The primary lists them, prepares each like a requested one, and reports their names. See
//! [decision 90](../../../../docs/decisions/0090-applications-create-databases.md).

use std::{collections::BTreeSet, io, time::Duration};

use scp_model::{
    Name,
    database::{NAMES_MAX, names::is_reserved},
    op::EnsureMember,
};
use tokio::time::Instant;

use crate::engine::{Engine, Schemas};

const LISTING_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct CreatedSchemas {
    pub(super) names: BTreeSet<Name>,
    pub(super) warning: Option<String>,
    prepared: Schemas,
    /// `None` until the first listing after the spec was applied.
    listed_at: Option<Instant>,
}

impl CreatedSchemas {
    /// Prepares all of them again at the next [`Self::reconcile`], because the users may have changed.
    pub(super) fn invalidate(&mut self) {
        self.prepared.clear();
        self.listed_at = None;
    }

    pub(super) async fn reconcile(&mut self, engine: &dyn Engine, order: &EnsureMember) {
        if self.listed_at.is_some_and(|at| at.elapsed() < LISTING_INTERVAL) {
            return;
        }
        self.warning = self.prepare_new(engine, order).await.err().map(|error| error.to_string());
        self.listed_at = Some(Instant::now());
    }

    async fn prepare_new(&mut self, engine: &dyn Engine, order: &EnsureMember) -> io::Result<()> {
        let found = engine.schemas().await?;
        let (names, unlisted) = created(&found, &order.schemas);
        self.names = names;
        self.prepared.retain(|name, id| found.get(name) == Some(&*id));

        let mut outcome = Ok(());
        for name in self.names.iter().chain(&order.schemas) {
            let Some(id) = found.get(name.as_str()) else { continue };
            if self.prepared.contains_key(name.as_str()) {
                continue;
            }

            // A requested one was prepared with the spec. It is new only if a user has dropped and created it since.
            if self.listed_at.is_some() || !order.schemas.contains(name) {
                // A write that waits for a replica would stall the member.
                if !engine.is_ready_for_commits().await? {
                    continue;
                }
                if let Err(error) = engine.prepare_schema(name, order).await {
                    outcome = outcome.and(Err(io::Error::other(format!("in database {name}: {error}"))));
                    continue;
                }
            }
            self.prepared.insert(name.to_string(), id.clone());
        }

        outcome?;
        match unlisted {
            None => Ok(()),
            Some(name) => Err(io::Error::other(format!(
                "its database {name:?} is backed up, but exports omit it and applications cannot reach it. Rename or drop it: \
                 at most {NAMES_MAX} can be created, with letters, digits, - and _ in their names"
            ))),
        }
    }
}

/// The names of the databases that are not `requested`, and one of those that the platform cannot list.
fn created<'a>(found: &'a Schemas, requested: &BTreeSet<Name>) -> (BTreeSet<Name>, Option<&'a str>) {
    let mut names = BTreeSet::new();
    let mut unlisted = None;
    for text in found.keys() {
        match Name::new(text.as_str()) {
            Ok(name) if requested.contains(&name) => {}
            Ok(name) if !is_reserved(text) && names.len() < NAMES_MAX => {
                names.insert(name);
            }
            Ok(_) | Err(_) => unlisted = Some(text.as_str()),
        }
    }
    (names, unlisted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_that_cannot_be_listed_is_named() {
        let name = |text: &str| Name::new(text).unwrap();
        let found: Schemas =
            ["shop", "cache", "two words"].map(|text| (text.to_owned(), String::new())).into();
        let expected = (BTreeSet::from([name("cache")]), Some("two words"));
        assert_eq!(created(&found, &BTreeSet::from([name("shop")])), expected);
    }
}
