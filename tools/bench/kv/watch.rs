//! Watch fan-out: one change, delivered to thousands of watchers.
//!
//! Our watchers are streams of server-sent events, a hundred per connection. etcd's are watches, a hundred per gRPC stream.
//! On both sides the received data is only counted, not decoded.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use scp_client::v1::SSE_EVENT;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, timeout},
};
use uuid::Uuid;

use crate::{
    Both,
    city::{self, LoopbackCity},
    etcd,
    load::Run,
};

/// Number of watchers, as stated in the performance goal.
pub const WATCHERS: usize = 5_000;
pub const PER_SECOND: f64 = 500_000.0;
/// Number of changes in one run, which gives a million deliveries.
const CHANGES: usize = 200;
/// Number of writers, enough that there is always an event to deliver.
const WRITERS: usize = 32;
/// Number of watchers that share a connection. A node allows 128 concurrent requests per connection.
const SHARING: usize = 100;
const OPEN_MAX: Duration = Duration::from_secs(60);
/// Timeout for all deliveries. It is not a performance goal.
const TOLD_MAX: Duration = Duration::from_secs(120);
/// The key prefix that etcd's watchers watch.
const PREFIX: &[u8] = b"watched/";

/// Established watchers. Each signals when it has received all changes.
struct Watchers {
    tasks: JoinSet<Result<()>>,
}

impl Both {
    /// Measures our side's deliveries per second.
    pub async fn measure_watches(&self) -> Result<Run> {
        let watchers = Watchers::http(&self.city).await?;
        let next = self.next.clone();
        let city = self.city.clone();
        let write = move || {
            let keypair = city.keypair(format!("k{}", next.fetch_add(1, Ordering::Relaxed)));
            let city = city.clone();
            async move {
                city.https.create_keypair(&keypair).await?;
                Ok(())
            }
        };
        measure(watchers, || self.city.cpu(), write).await
    }

    pub async fn etcd_measure_watches(&self) -> Result<Run> {
        let watchers = Watchers::etcds(&self.etcd.clients).await?;
        let connection = self.etcd.clients[0].clone();
        let write = move || {
            let connection = connection.clone();
            let id = Uuid::now_v7();
            async move { connection.put([PREFIX, id.as_bytes()].concat(), city::value(id).into_bytes()).await }
        };
        measure(watchers, || self.etcd_cpu(), write).await
    }
}

/// Measures from the first write until the last watcher has received the last change.
async fn measure<F, Fut>(mut watchers: Watchers, server_cpu: impl Fn() -> Duration, write: F) -> Result<Run>
where
    F: Fn() -> Fut + Clone + Send + 'static,
    Fut: Future<Output = Result<()>> + Send,
{
    let (server, own) = (server_cpu(), scp_bench::process::cpu_of("self"));
    let begin = Instant::now();
    let left = Arc::new(AtomicU64::new(CHANGES as u64));
    let take = |left: &AtomicU64| {
        left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    };

    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        let (write, left) = (write.clone(), left.clone());
        writers.spawn(async move {
            while take(&left) {
                write().await?;
            }
            anyhow::Ok(())
        });
    }

    while let Some(done) = writers.join_next().await {
        done.context("a writer panicked")??;
    }

    let all = async {
        while let Some(done) = watchers.tasks.join_next().await {
            done.context("a watcher panicked")??;
        }
        anyhow::Ok(())
    };
    timeout(TOLD_MAX, all).await.context("some watchers were not told everything")??;

    let elapsed = begin.elapsed();
    let count = (WATCHERS * CHANGES) as f64;
    let us = |before: Duration, after: Duration| (after - before).as_secs_f64() * 1e6 / count;
    Ok(Run {
        per_second: count / elapsed.as_secs_f64(),
        server_cpu_us: us(server, server_cpu()),
        client_cpu_us: us(own, scp_bench::process::cpu_of("self")),
        // Latency is not measured for deliveries.
        p50_ms: f64::NAN,
        p99_ms: f64::NAN,
    })
}

impl Watchers {
    async fn http(city: &Arc<LoopbackCity>) -> Result<Self> {
        let (mut tasks, (opened, ready)) = (JoinSet::new(), mpsc::channel(WATCHERS));
        for (connection, count) in shares() {
            let (http, url) = city.http(connection)?;
            let (city, opened) = (city.clone(), opened.clone());
            tasks.spawn(async move {
                let mut watchers = JoinSet::new();
                for _ in 0..count {
                    let request = http.get(&url).bearer_auth(city.token());
                    let response = request.send().await?.error_for_status()?;
                    watchers.spawn(count_frames(response, opened.clone()));
                }
                drop(opened);
                all_done(watchers).await
            });
        }

        drop(opened);
        all_ready(ready).await?;
        Ok(Self { tasks })
    }

    async fn etcds(clients: &[etcd::Client]) -> Result<Self> {
        let (mut tasks, (opened, ready)) = (JoinSet::new(), mpsc::channel(WATCHERS));
        for (connection, count) in shares() {
            let client = clients[connection % clients.len()].clone();
            let opened = opened.clone();
            tasks.spawn(async move {
                let mut watches = client.watch(PREFIX, count).await?;
                let mut events = 0;
                while events < count * CHANGES {
                    let response = watches.message().await?.context("etcd ended a watch")?;
                    ensure!(!response.canceled, "etcd cancelled a watch");
                    if response.created {
                        opened.send(()).await?;
                    }
                    events += response.events.len();
                }

                ensure!(events == count * CHANGES, "more events than changes");
                Ok(())
            });
        }

        drop(opened);
        all_ready(ready).await?;
        Ok(Self { tasks })
    }
}

/// Connections, and how many watchers share each.
fn shares() -> impl Iterator<Item = (usize, usize)> {
    (0..WATCHERS.div_ceil(SHARING)).map(|at| (at, SHARING.min(WATCHERS - at * SHARING)))
}

async fn all_done(mut watchers: JoinSet<Result<()>>) -> Result<()> {
    while let Some(done) = watchers.join_next().await {
        done.context("a watcher panicked")??;
    }
    Ok(())
}

async fn all_ready(mut ready: mpsc::Receiver<()>) -> Result<()> {
    let all = async {
        for _ in 0..WATCHERS {
            ready.recv().await.context("a watcher ended before it was there")?;
        }
        anyhow::Ok(())
    };
    timeout(OPEN_MAX, all).await.context("some watchers are not there")?
}

/// Runs one watcher until it has received every change.
async fn count_frames(mut response: reqwest::Response, opened: mpsc::Sender<()>) -> Result<()> {
    let event = format!("event: {SSE_EVENT}\n");
    let (mut rest, mut events, mut is_ready) = (Vec::new(), 0, false);
    while events < CHANGES {
        let chunk = response.chunk().await?.context("a node ended a watch")?;

        // The first frame confirms that the watch is established.
        if !std::mem::replace(&mut is_ready, true) {
            opened.send(()).await?;
        }

        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            rest.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                events += usize::from(rest == event.as_bytes());
                rest.clear();
            }
        }
    }

    ensure!(events == CHANGES, "more events than changes");
    Ok(())
}
