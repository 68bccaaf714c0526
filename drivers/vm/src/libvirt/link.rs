//! The connections to libvirtd: a few threads, a bounded queue, and reconnection.
//!
//! libvirt's calls block, for seconds when a guest starts. They run on [`THREADS`] dedicated threads, so
//! that neither the runtime nor its blocking pool waits for libvirtd. A call that finds its connection dead opens a new
//! one first. Keepalive detects a hung libvirtd and fails its calls; callers wait no longer than [`CALL_MAX`].
//!
//! No two calls use a connection concurrently, and events have their own. The client of libvirt 9.0 otherwise reads the stack
//! of a call that has returned, and a libvirtd that answers slowly crashes this process.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use scp_host::lock;
use tokio::sync::{mpsc, oneshot};
use virt::{connect::Connect, error::Error};

use super::events::{self, Registration, Wake};
use crate::DriverError;

/// Number of threads. Starting a guest occupies one for about half a second, while the others keep serving
/// calls.
const THREADS: usize = 4;
/// Maximum number of queued calls, beyond which callers wait. The agent has at most one op per VM in
/// progress.
const JOBS_MAX: usize = 256;
/// Keepalive interval. A libvirtd that is silent for 4 × 5 s counts as dead.
const KEEPALIVE_SECONDS: i32 = 5;
const KEEPALIVE_COUNT: u32 = 3;

/// Timeout of a call, needed because opening a connection to a hung libvirtd has no keepalive yet. It exceeds
/// any call that makes progress: even a guest with much memory on a slow disk starts within a minute.
const CALL_MAX: Duration = Duration::from_secs(120);

type Job = Box<dyn FnOnce(&Shared) + Send>;

/// A handle on the threads that talk to libvirtd. They end when it is dropped.
pub(super) struct Link {
    jobs: mpsc::Sender<Job>,
}

/// An open connection, with its callbacks if it receives the events.
struct Session {
    connect: Connect,
    registration: Option<Registration>,
}

impl Session {
    fn open(uri: &str) -> Result<Self, Error> {
        let session = Self { connect: Connect::open(Some(uri))?, registration: None };
        session.connect.set_keep_alive(KEEPALIVE_SECONDS, KEEPALIVE_COUNT)?;
        Ok(session)
    }

    fn is_alive(&self) -> bool {
        self.connect.is_alive().unwrap_or(false)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(registration) = &self.registration {
            events::deregister(&self.connect, registration);
        }
        if let Err(error) = self.connect.close() {
            tracing::debug!(%error, "a connection to libvirt was not closed");
        }
    }
}

struct Shared {
    uri: String,
    wakes: mpsc::Sender<Wake>,
    events: Mutex<Option<Session>>,
    /// The connections that are not in use.
    idle: Mutex<Vec<Session>>,
}

impl Shared {
    fn with_connection<T>(&self, work: impl FnOnce(&Connect) -> Result<T, Error>) -> Result<T, Error> {
        self.ensure_events()?;
        let idle = lock(&self.idle).pop();
        let session = match idle.filter(Session::is_alive) {
            Some(session) => session,
            None => Session::open(&self.uri)?,
        };
        let result = work(&session.connect);
        lock(&self.idle).push(session);
        result
    }

    fn ensure_events(&self) -> Result<(), Error> {
        let mut slot = lock(&self.events);
        if slot.as_ref().is_some_and(Session::is_alive) {
            return Ok(());
        }

        *slot = None;
        // If this connection to libvirtd is dead, so are the idle ones, even if they still look alive.
        lock(&self.idle).clear();

        let mut session = Session::open(&self.uri)?;
        session.registration = Some(events::register(&session.connect, &self.wakes)?);
        *slot = Some(session);
        Ok(())
    }
}

impl Link {
    /// Starts the threads; the connection is opened by the first call.
    pub(super) fn start(uri: String, wakes: mpsc::Sender<Wake>) -> Result<Self, DriverError> {
        let doing = "connecting to libvirt";
        events::start_loop().map_err(|why| DriverError::retryable(doing, why))?;

        let (jobs, queue) = mpsc::channel::<Job>(JOBS_MAX);
        let queue = Arc::new(Mutex::new(queue));
        let shared = Arc::new(Shared { uri, wakes, events: Mutex::default(), idle: Mutex::default() });
        for number in 0..THREADS {
            let queue = queue.clone();
            let shared = shared.clone();
            let work = move || {
                loop {
                    let job = lock(&queue).blocking_recv();
                    match job {
                        Some(job) => job(&shared),
                        None => return,
                    }
                }
            };

            std::thread::Builder::new()
                .name(format!("libvirt-{number}"))
                .spawn(work)
                .map_err(|error| DriverError::retryable(doing, error))?;
        }

        Ok(Self { jobs })
    }

    /// Runs `work` with a connection on one of the threads. If the caller gives up, the work still runs to
    /// completion eventually, and every step must be safe for that.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        doing: &str,
        work: impl FnOnce(&Connect) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, DriverError> {
        let (answer, answered) = oneshot::channel();
        let job: Job = Box::new(move |shared| {
            let result = shared.with_connection(work);
            let _ = answer.send(result);
        });

        let failed = |why: &str| DriverError::retryable(doing, why);
        let called = async {
            let gone = "the libvirt threads have ended";
            self.jobs.send(job).await.map_err(|_| failed(gone))?;
            let result = answered.await.map_err(|_| failed(gone))?;
            result.map_err(|error| failed(error.message()))
        };
        tokio::time::timeout(CALL_MAX, called)
            .await
            .unwrap_or_else(|_| Err(failed("libvirt does not answer")))
    }
}
