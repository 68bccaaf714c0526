//! Keeps a primary from acknowledging a commit whose wait for a replica was cut short.
//!
//! MariaDB ends the wait when the waiting thread is killed, by `KILL` or `KILL QUERY` in any form, and then reports success to
//! that client and to all others of the same group commit. It counts such commits in `Rpl_semi_sync_master_no_tx`.
//!
//! So every late answer is held on the primary's server until that counter has been read. If it has risen, the answer waits until
//! a replica has the whole log; if none does in time, the client is disconnected and never learns an outcome. This runs in the
//! proxy and the gateway, and understands nothing of the protocol, so it covers compressed sessions and stored programs too.
//!
//! Caveat: a wait that is killed within [`LATE_AFTER`] of its request is not noticed.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use scp_model::database::Position;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, sleep},
};

use super::{
    CONFIRMS, FOLLOWERS,
    client::{Client, Way, column},
    identity::last,
};
use crate::{engine::Site, paths::running, reach::Stream};

/// Most answers are faster and cost nothing. For slower ones a further query matters little.
const LATE_AFTER: Duration = Duration::from_millis(10);
/// A replica that follows reports its position four times a second.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// In a primary's runtime directory: the platform's password, and the pid file of the sandbox.
const ACCESS_FILE: &str = "ack-guard";

/// One for each primary on this server, by its runtime directory.
static MONITORS: Mutex<BTreeMap<PathBuf, Arc<Monitor>>> = Mutex::new(BTreeMap::new());

/// Has new connections to this member guarded.
pub(super) fn enable(site: &Site) -> io::Result<()> {
    let file = running(&site.run, site.database).join(ACCESS_FILE);
    let access = format!("{}\n{}", site.password(), site.sandbox_pid().display());
    match fs::read_to_string(&file).is_ok_and(|before| before == access) {
        true => Ok(()),
        false => scp_host::file::replace(&file, access.as_bytes()),
    }
}

pub(super) fn disable(site: &Site) {
    let _ = fs::remove_file(running(&site.run, site.database).join(ACCESS_FILE));
}

/// Guards a client's connection to the member with that runtime directory, if it is a MariaDB primary.
pub(crate) fn guard(dir: &Path, engine: impl Stream + 'static) -> io::Result<Box<dyn Stream>> {
    let access = match fs::read_to_string(dir.join(ACCESS_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Box::new(engine)),
        access => access?,
    };
    let mut monitors = MONITORS.lock().unwrap_or_else(PoisonError::into_inner);
    let monitor = match monitors.get(dir).filter(|monitor| monitor.access == access) {
        Some(monitor) => monitor.clone(),
        None => {
            monitors.retain(|dir, _| dir.join(ACCESS_FILE).exists());
            let monitor = Arc::new(Monitor::new(dir, access));
            monitors.insert(dir.into(), monitor.clone());
            monitor
        }
    };
    let (since, state) = (Instant::now(), State::Open);
    Ok(Box::new(Guarded { engine, monitor, since, has_answered: false, held: Bytes::new(), state }))
}

struct Monitor {
    access: String,
    client: Client,
    counter: tokio::sync::Mutex<Counter>,
}

#[derive(Default)]
struct Counter {
    value: String,
    /// When the last query started. It covers all answers that had arrived before.
    read_at: Option<Instant>,
    /// When the counter was seen to rise, and the end of the log then, until a replica has that.
    unconfirmed: Option<(Instant, Position)>,
}

impl Monitor {
    fn new(dir: &Path, access: String) -> Self {
        let (password, pid) = access.split_once('\n').unwrap_or_default();
        let way = Way::Reserved { sandbox_pid: pid.into(), socket: dir.join("data/run/my.sock") };
        Self { client: Client::new(way, password.into()), access, counter: tokio::sync::Mutex::default() }
    }

    /// Returns when an answer that has just arrived, to a request of that time, may be passed on.
    async fn verify(self: Arc<Self>, requested_at: Instant) -> io::Result<()> {
        let arrived_at = Instant::now();
        let mut needed_at = arrived_at;
        loop {
            let mut counter = self.counter.lock().await;
            if counter.read_at.is_none_or(|at| at < needed_at) && self.refresh(&mut counter).await.is_err() {
                // The engine may have restarted, and counts from zero then.
                counter.value.clear();
                self.refresh(&mut counter).await?;
            }
            if counter.unconfirmed.is_none_or(|(noticed_at, _)| noticed_at < requested_at) {
                return Ok(());
            }
            drop(counter);
            if arrived_at.elapsed() > CONFIRMED_WITHIN {
                return Err(unconfirmed());
            }
            needed_at = Instant::now();
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn refresh(&self, counter: &mut Counter) -> io::Result<()> {
        let started_at = Instant::now();
        let status = self.client.one("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_no_tx'").await?;
        let value = column(&status, "Value");
        if value != counter.value && value != "0" {
            let end = self.client.one("SELECT @@gtid_binlog_pos AS at").await?;
            counter.unconfirmed = Some((Instant::now(), last(column(&end, "at")).1));
        }
        value.clone_into(&mut counter.value);
        if let Some((_, Position { timeline, offset })) = counter.unconfirmed {
            let confirmed = format!(
                "SELECT NOT @@rpl_semi_sync_master_enabled OR EXISTS (SELECT 1 FROM {FOLLOWERS}
                    WHERE timeline = {timeline} AND position >= {offset}
                    AND BINARY CONCAT('{CONFIRMS}', node) IN (SELECT BINARY User FROM mysql.global_priv)) AS confirmed"
            );
            if column(&self.client.one(&confirmed).await?, "confirmed") == "1" {
                counter.unconfirmed = None;
            }
        }
        counter.read_at = Some(started_at);
        Ok(())
    }
}

fn unconfirmed() -> io::Error {
    io::Error::other("a commit's wait for a replica was killed, and no replica has it")
}

enum State {
    Open,
    Verifying(BoxFuture<'static, io::Result<()>>),
    Disconnected,
}

struct Guarded<S> {
    engine: S,
    monitor: Arc<Monitor>,
    /// Since when the client has been waiting: its request, or the previous part of the answer.
    since: Instant,
    has_answered: bool,
    held: Bytes,
    state: State,
}

impl<S: Stream> AsyncRead for Guarded<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let is_holding = !self.held.is_empty();
            match &mut self.state {
                State::Disconnected => return Poll::Ready(Err(unconfirmed())),
                State::Verifying(verified) => {
                    if let Err(error) = ready!(verified.as_mut().poll(context)) {
                        self.state = State::Disconnected;
                        return Poll::Ready(Err(error));
                    }
                    self.state = State::Open;
                }
                State::Open if !is_holding => {
                    let start = to.filled().len();
                    ready!(Pin::new(&mut self.engine).poll_read(context, to))?;
                    if to.filled().len() == start || self.since.elapsed() < LATE_AFTER {
                        break;
                    }
                    self.held = Bytes::copy_from_slice(&to.filled()[start..]);
                    to.set_filled(start);
                    self.state = State::Verifying(Box::pin(self.monitor.clone().verify(self.since)));
                }
                State::Open => {
                    let count = self.held.len().min(to.remaining());
                    to.put_slice(&self.held[..count]);
                    self.held.advance(count);
                    break;
                }
            }
        }
        (self.since, self.has_answered) = (Instant::now(), true);
        Poll::Ready(Ok(()))
    }
}

impl<S: Stream> AsyncWrite for Guarded<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if std::mem::take(&mut self.has_answered) {
            self.since = Instant::now();
        }
        Pin::new(&mut self.engine).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.engine).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.engine).poll_shutdown(context)
    }
}
