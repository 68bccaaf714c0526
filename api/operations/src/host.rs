//! Runs a [workflow](scp_workflow) in an operation's runner. Its requests go to this process's routes, fenced by the attempt's epoch.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use axum::{
    Router,
    body::{Bytes, to_bytes},
    http::Method,
};
use futures::future::BoxFuture;
use scp_api_core::{
    call::Call,
    run::{Live, Run},
};
use scp_backend::{Consistency, internal};
use scp_client::{
    client::{Client, Routes},
    v1::{Node, Problem},
};
use scp_model::operation::{OperationUpdate, Workflow};
use scp_workflow::{
    Attempt, Host,
    job::{Job, Outcome},
    restart::NodeRestart,
};
use tokio::{sync::watch, time::sleep};

use super::{POLL_INTERVAL, job};

/// Default time limit for each wait of an operation. It is longer than a client's default, because a timeout
/// undoes the operation.
const WAIT_S: u64 = 900;

pub struct Runner<'a> {
    run: &'a Run,
    work: &'a Workflow,
    client: Client,
    publishing: Client,
    extra_wait_s: AtomicU64,
}

/// Creates an API client whose requests are steps of `call`'s operation, and are refused once this attempt is
/// cancelled or replaced.
pub(super) fn client(run: &Run, call: Call) -> scp_workflow::Result<Client> {
    let router = run.call.server.v1_routes();
    Ok(Client::in_process(Arc::new(InProcess { router, call, live: run.live.clone() }))?)
}

impl<'a> Runner<'a> {
    pub fn new(run: &'a Run, work: &'a Workflow) -> scp_workflow::Result<Self> {
        Ok(Self {
            run,
            work,
            client: client(run, run.step())?,
            publishing: client(run, run.publishing_step())?,
            extra_wait_s: 0.into(),
        })
    }
}

#[async_trait]
impl Host for Runner<'_> {
    async fn client(&self) -> scp_workflow::Result<&Client> {
        Ok(&self.client)
    }

    fn say(&self, text: String) {
        self.run.say(text);
    }

    fn waiting(&self, text: Option<String>) {
        self.run.live.send_modify(|live| live.report.waiting_for = text);
    }

    fn wait_limit(&self) -> Duration {
        let own_s = WAIT_S + self.extra_wait_s.load(Ordering::Relaxed);
        Duration::from_secs(own_s.max(u64::from(self.work.wait_s)))
    }

    fn extend_wait(&self, seconds: u64) {
        self.extra_wait_s.fetch_max(seconds, Ordering::Relaxed);
    }

    async fn reboot(&self, server: &Node, restart: &NodeRestart) -> scp_workflow::Result<()> {
        super::kinds::city::node_restart::reboot(self.run, self, server, restart).await
    }

    async fn run_job(&self, job: Job, file: &str) -> scp_workflow::Result<Outcome> {
        let outcome = job::run(self.run, self.work, job, file).await;
        self.run.live.send_modify(|live| live.progress = Default::default());
        outcome
    }

    fn attempt(&self) -> Option<Attempt> {
        self.run.record().map(|record| Attempt { operation: record.id.0, number: record.attempts })
    }

    fn checkpoint(&self, name: &str) -> Option<String> {
        self.run.record()?.checkpoints.get(name).cloned()
    }

    async fn save(&self, name: &str, value: &str) -> scp_workflow::Result<()> {
        Ok(self.run.update(OperationUpdate::Checkpoint { name: name.into(), value: value.into() }).await?)
    }

    async fn publish(&self) -> scp_workflow::Result<()> {
        Ok(self.run.update(OperationUpdate::Publish).await?)
    }

    async fn publishing_client(&self) -> scp_workflow::Result<&Client> {
        Ok(&self.publishing)
    }

    fn has_created(&self, id: &str) -> bool {
        self.run.record().is_some_and(|record| {
            !record.is_published && record.created.iter().any(|created| created.id() == id)
        })
    }

    fn was_published(&self) -> bool {
        self.run.record().is_some_and(|record| record.is_published)
    }
}

struct InProcess {
    router: Router,
    call: Call,
    live: watch::Sender<Live>,
}

impl InProcess {
    async fn send(
        &self,
        mut call: Call,
        method: Method,
        target: &str,
        body: Bytes,
    ) -> Result<Bytes, Problem> {
        call.renew(Consistency::Linearizable).await?;
        let response = call.send(&self.router, method, target, body).await?;
        to_bytes(response.into_body(), usize::MAX).await.map_err(|error| internal(&error.to_string()))
    }
}

impl Routes for InProcess {
    /// Sends a request. For an operation, it is retried with the same idempotency key for as long as the city
    /// has no quorum.
    fn call(&self, method: Method, target: String, body: Bytes) -> BoxFuture<'_, Result<Bytes, Problem>> {
        let step = self.call.step();
        Box::pin(async move {
            loop {
                let outcome = self.send(step.clone(), method.clone(), &target, body.clone()).await;
                let obstacle =
                    outcome.as_ref().err().filter(|error| error.status == 503 && step.fence.is_some());
                self.live.send_modify(|live| live.obstacle = obstacle.cloned());
                if obstacle.is_none() {
                    return outcome;
                }
                sleep(POLL_INTERVAL).await;
            }
        })
    }
}
