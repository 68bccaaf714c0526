//! Deletes the history of workloads and projects that no longer exist, and with it that of an erased project. No query can name
//! them. What is in the trash keeps its history, and a department's totals stay.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result};
use scp_model::{Kind, ProjectId, ResourceId, ResourceKey, Subject, VmId};
use scp_state::State;
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, Interval},
};

use super::History;
use crate::{
    consensus::{freshness, proposer::Proposer},
    startup::services::{self, Service},
};

const INTERVAL: Duration = Duration::from_secs(30);
/// The kinds of resources that have samples or verdicts.
const KINDS: [Kind; 4] = [Kind::App, Kind::Database, Kind::Volume, Kind::LoadBalancer];

pub struct HistoryRetention {
    history: Arc<History>,
    proposer: Proposer,
    fresh: watch::Receiver<Option<Instant>>,
    ticks: Interval,
}

impl HistoryRetention {
    pub fn new(history: Arc<History>, proposer: Proposer, fresh: watch::Receiver<Option<Instant>>) -> Self {
        Self { history, proposer, fresh, ticks: services::every(INTERVAL) }
    }
}

impl Service for HistoryRetention {
    const NAME: &str = "history-retention";

    async fn reconcile(&mut self) -> Result<()> {
        // An old state lacks the newest objects.
        if !freshness::is_caught_up(&self.fresh) {
            return Ok(());
        }

        let history = self.history.clone();
        let proposer = self.proposer.clone();
        let deleted = spawn_blocking(move || {
            // Read the state after the directory, because an object may be newer than this round.
            history.store.delete(&|name| is_obsolete(&proposer.published.state(), name))
        });
        deleted.await?.context("cannot delete the history of deleted objects")
    }

    async fn wait(&mut self) {
        self.ticks.tick().await;
    }
}

/// Whether a file, named by its object's kind and id, is of a workload or a project that the state does not have.
fn is_obsolete(state: &State, name: &str) -> bool {
    let Some((kind, id)) = name.split_once('-') else { return false };
    let Ok(id) = id.parse::<ResourceId>() else { return false };

    // The further files of a histogram have a number after the kind.
    match kind.trim_end_matches(char::is_numeric) {
        "project" => !state.tenancy.projects.contains_key(&ProjectId(id.0)),
        "vm" | "volume" | "database" | "app" | "latency" | "service" => {
            let is_resource =
                KINDS.into_iter().any(|kind| state.resources.contains_key(&ResourceKey { kind, id }));
            !is_resource && state.project_of(Subject::Vm(VmId(id.0))).is_none()
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use scp_backend::{availability::Condition, history::Object};
    use scp_client::v1::HistoryRange;
    use scp_model::{DepartmentId, NodeId};

    use super::*;
    use crate::history::store::Store;

    #[test]
    fn what_is_gone_loses_its_records_and_their_replicas() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::new(dir.path().join("history"));
        let replica = store.replica(NodeId(2));

        let id = ResourceId::from_u128(1);
        let gone = [
            Object::Vm(VmId(id.0)),
            Object::Volume(id),
            Object::Database(id),
            Object::App(id),
            Object::Latency(id),
            Object::Project(ProjectId(id.0)),
        ];
        let kept = [Object::Node(NodeId(1)), Object::Department(DepartmentId(id.0))];
        let rows: Vec<_> = gone.into_iter().chain(kept).map(|object| (object, vec![Some(1.0)])).collect();
        for source in [&store, &replica] {
            source.record(0, &rows).unwrap();
            source.observe(&id.to_string(), 0, Condition::Working, "").unwrap();
        }

        store.delete(&|name| is_obsolete(&State::default(), name)).unwrap();
        for source in [&store, &replica] {
            let has_rows = |object: Object| !source.read(object, HistoryRange::Hour, 0).is_empty();
            assert!(!gone.into_iter().any(has_rows) && kept.into_iter().all(has_rows));
            assert!(source.spans(&id.to_string()).is_empty());
        }
        assert!(!dir.path().join(format!("history/latency3-{id}")).exists());
    }
}
