//! HTTP and HTTPS.
//!
//! ```text
//!  connection ─▶ exchange (route, redirect, log) ─▶ forward (choose, retry) ─▶ upstream (connections to a backend)
//! ```

mod connection;
mod exchange;
mod forward;
mod headers;
mod pages;
mod response;
pub(super) mod upstream;

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use hyper::header::HeaderValue;
use scp_host::gateway::Stream;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{Server, clients::Permit};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    Http,
    Https,
}

/// A client's connection. It counts against the limits until its last request or WebSocket has ended.
struct Client {
    server: Arc<Server>,
    scheme: Scheme,
    /// The IP address, as text.
    address: HeaderValue,
    /// The number of [`Busy`] guards.
    busy: AtomicUsize,
    /// Grows with each request and each piece of a body.
    progress: AtomicUsize,
    /// Bytes have been written and not flushed.
    is_writing: AtomicBool,
    _permit: Permit,
    _counted: TaskTrackerToken,
}

/// Held by a request until its body and its response have ended.
struct Busy(Arc<Client>);

impl Busy {
    fn new(client: &Arc<Client>) -> Self {
        client.busy.fetch_add(1, Relaxed);
        client.progress.fetch_add(1, Relaxed);
        Self(client.clone())
    }

    fn note_progress(&self) {
        self.0.progress.fetch_add(1, Relaxed);
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.note_progress();
        self.0.busy.fetch_sub(1, Relaxed);
    }
}

/// Serves a client's connection, or closes it if there are too many.
pub(super) fn spawn(server: &Arc<Server>, stream: Box<dyn Stream>, scheme: Scheme, address: IpAddr) {
    let (Some(permit), Ok(address)) = (server.clients.admit(address), address.to_string().try_into()) else {
        return;
    };
    let client = Client {
        server: server.clone(),
        scheme,
        address,
        busy: AtomicUsize::new(0),
        progress: AtomicUsize::new(0),
        is_writing: AtomicBool::new(false),
        _permit: permit,
        _counted: server.connections.token(),
    };
    tokio::spawn(connection::serve(Arc::new(client), stream));
}
