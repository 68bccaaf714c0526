//! Keeps a primary from acknowledging a commit whose wait for a replica was cut short.
//!
//! MariaDB ends the wait when the waiting thread is killed, by `KILL` or `KILL QUERY` in any form, and then reports success to
//! that client and to all others of the same group commit. It counts such commits in `Rpl_semi_sync_master_no_tx`.
//!
//! So that counter is read on the primary's server before every answer passes. If it has changed since the connection's last
//! answer, the answer waits until a replica has the whole log; if none does in time, the client is disconnected and never learns
//! an outcome. This runs in the proxy and the gateway, and understands nothing of the protocol, so it covers compressed sessions
//! and stored programs too.
//!
//! The counter is read [from the engine's memory](super::variable). Where the kernel forbids that, each answer costs a query.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use rustix::process::Pid;
use scp_host::{file::found, lock, process};
use scp_model::database::Position;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

use super::{
    CONFIRMS, FOLLOWERS,
    client::{Client, Way, column},
    identity::last,
    variable::Variable,
};
use crate::{engine::Site, no_space, paths::running, reach::Stream};

const COUNTER_SYMBOL: &str = "rpl_semi_sync_master_no_transactions";
/// Duration above which a read of the engine's counter of unacknowledged commits is slow. An engine that is
/// short of memory can stall the read, and with it the thread that serves all databases. After a slow read,
/// other threads do the reading for [`OFFLOADED_FOR`].
const SLOW_READ: Duration = Duration::from_millis(20);
const OFFLOADED_FOR: Duration = Duration::from_secs(10);
/// How long to wait for a replica to confirm that it has the whole binlog. A connected replica reports its
/// position at least once a second.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// File in a primary's runtime directory that gives the guard access to the engine. It holds the platform's
/// password and the path of the sandbox's pid file.
const ACCESS_FILE: &str = "ack-guard";

/// One monitor for each primary on this server, keyed by its runtime directory.
static MONITORS: Mutex<BTreeMap<PathBuf, Arc<Monitor>>> = Mutex::new(BTreeMap::new());

/// Enables the check for unacknowledged commits on new client connections to this member.
pub(super) fn enable(site: &Site) -> io::Result<()> {
    let file = running(&site.run, site.database).join(ACCESS_FILE);
    let access = format!("{}\n{}", site.password(), site.sandbox_pid().display());
    if fs::read_to_string(&file).is_ok_and(|before| before == access) {
        return Ok(());
    }
    scp_host::file::replace(&file, access.as_bytes())
}

pub(super) fn disable(site: &Site) {
    let _ = fs::remove_file(running(&site.run, site.database).join(ACCESS_FILE));
}

/// If the member with the runtime directory `dir` is a MariaDB primary, wraps a client's connection so that
/// it reports no commit that the replicas lack.
pub(crate) async fn guard(dir: &Path, engine: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
    let Some(access) = found(fs::read_to_string(dir.join(ACCESS_FILE)))? else { return Ok(engine) };
    let monitor = Monitor::of(dir, access).await?;
    let count = match monitor.count_now()? {
        Some(count) => count,
        None => monitor.count().await?,
    };
    Ok(Box::new(Guarded {
        engine,
        dir: dir.to_owned(),
        monitor,
        count,
        held: Bytes::new(),
        state: State::Open,
    }))
}

/// Monitors the counter of unacknowledged commits in one MariaDB process.
struct Monitor {
    access: String,
    process: Pid,
    client: Client,
    counter: Option<Arc<Variable>>,
    offloaded_until: Mutex<Instant>,
    /// The engine's count of unacknowledged commits when a replica was last confirmed to have all of them.
    confirmed: AtomicU64,
    /// Held by the one connection that is checking whether a replica has the commits.
    asking: tokio::sync::Mutex<()>,
}

impl Monitor {
    async fn of(dir: &Path, access: String) -> io::Result<Arc<Self>> {
        let monitors = || lock(&MONITORS);
        let process = process::find(&dir.join("engine.pid"));
        let process = process.ok_or_else(|| io::Error::other("the engine does not run"))?;
        let known = monitors().get(dir).cloned();
        if let Some(monitor) = known
            && monitor.access == access
            && monitor.process == process
            && monitor.count_now().is_ok()
        {
            return Ok(monitor);
        }

        let counter = spawn_blocking(move || Variable::find(process, COUNTER_SYMBOL)).await?;
        if let Err(error) = &counter {
            tracing::warn!(dir = %dir.display(), %error, "MariaDB's memory cannot be read, so each answer costs a query");
        }

        let (password, pid) = access.split_once('\n').unwrap_or_default();
        let way = Way::Reserved { sandbox_pid: pid.into(), socket: dir.join("data/run/my.sock") };
        let monitor = Arc::new(Self {
            client: Client::new(way, password.into()),
            access,
            process,
            counter: counter.ok().map(Arc::new),
            offloaded_until: Mutex::new(Instant::now()),
            confirmed: AtomicU64::new(0),
            asking: tokio::sync::Mutex::default(),
        });

        let mut monitors = monitors();
        monitors.retain(|dir, _| dir.join(ACCESS_FILE).exists());
        monitors.insert(dir.into(), monitor.clone());
        Ok(monitor)
    }

    /// Reads the counter of unacknowledged commits, if that can be done on this thread.
    fn count_now(&self) -> io::Result<Option<u64>> {
        let mut offloaded_until = lock(&self.offloaded_until);
        let started_at = Instant::now();
        if *offloaded_until > started_at {
            return Ok(None);
        }
        let Some(counter) = self.counter.as_ref() else { return Ok(None) };
        let count = counter.value()?;

        if started_at.elapsed() > SLOW_READ {
            *offloaded_until = Instant::now() + OFFLOADED_FOR;
        }
        Ok(Some(count))
    }

    async fn count(&self) -> io::Result<u64> {
        if let Some(counter) = self.counter.clone() {
            return spawn_blocking(move || counter.value()).await?;
        }
        let status = self.client.one("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_no_tx'").await?;
        column(&status, "Value").parse().map_err(io::Error::other)
    }

    /// Waits until a response that has just arrived may be forwarded. Returns the counter of unacknowledged
    /// commits; `before` is its value at the previous response.
    async fn verify(self: Arc<Self>, before: u64) -> io::Result<u64> {
        let count = self.count().await?;
        if count != before {
            timeout(CONFIRMED_WITHIN, self.confirm(count)).await.map_err(|_| unconfirmed())??;
        }
        Ok(count)
    }

    /// Waits until a replica has the log up to its current end.
    async fn confirm(&self, count: u64) -> io::Result<()> {
        let _asking = self.asking.lock().await;
        if self.confirmed.load(Ordering::Relaxed) == count {
            return Ok(());
        }

        // Use a new connection, because the engine closes an idle one after some hours.
        let client = self.client.separate();
        let end = client.one("SELECT @@gtid_binlog_pos AS at").await?;
        let Position { timeline, offset } = last(column(&end, "at")).1;
        let confirmed = format!(
            "SELECT NOT @@rpl_semi_sync_master_enabled OR EXISTS (SELECT 1 FROM {FOLLOWERS}
                WHERE timeline = {timeline} AND position >= {offset}
                AND BINARY CONCAT('{CONFIRMS}', node) IN (SELECT BINARY User FROM mysql.global_priv)) AS confirmed"
        );

        while column(&client.one(&confirmed).await?, "confirmed") != "1" {
            sleep(POLL_INTERVAL).await;
        }
        self.confirmed.store(count, Ordering::Relaxed);
        Ok(())
    }
}

fn unconfirmed() -> io::Error {
    io::Error::other("a commit's wait for a replica was killed, and no replica has it")
}

enum State {
    Open,
    Verifying(BoxFuture<'static, io::Result<u64>>),
    Disconnected,
}

struct Guarded {
    engine: Box<dyn Stream>,
    /// The member's runtime directory.
    dir: PathBuf,
    monitor: Arc<Monitor>,
    /// The counter of unacknowledged commits when the connection was opened, or when its last response was
    /// forwarded.
    count: u64,
    held: Bytes,
    state: State,
}

impl AsyncRead for Guarded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let is_holding = !self.held.is_empty();
            match &mut self.state {
                State::Disconnected => return Poll::Ready(Err(unconfirmed())),
                State::Verifying(verified) => match ready!(verified.as_mut().poll(context)) {
                    Ok(count) => {
                        self.count = count;
                        self.state = State::Open;
                    }
                    Err(error) => {
                        self.state = State::Disconnected;
                        return Poll::Ready(Err(error));
                    }
                },
                State::Open if !is_holding => {
                    let start = to.filled().len();
                    ready!(Pin::new(&mut self.engine).poll_read(context, to))?;
                    no_space::note_answer(&self.dir, &to.filled()[start..]);
                    if to.filled().len() == start
                        || self.monitor.count_now().is_ok_and(|now| now == Some(self.count))
                    {
                        break;
                    }

                    self.held = Bytes::copy_from_slice(&to.filled()[start..]);
                    to.set_filled(start);
                    self.state = State::Verifying(Box::pin(self.monitor.clone().verify(self.count)));
                }
                State::Open => {
                    let count = self.held.len().min(to.remaining());
                    to.put_slice(&self.held[..count]);
                    self.held.advance(count);
                    break;
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.engine).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.engine).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.engine).poll_shutdown(context)
    }
}
