//! Accepts guests' connections to the metadata service at 169.254.169.254. The listener identifies the router, and the port
//! rules ensure that the source address identifies the port.

use std::{
    collections::BTreeMap,
    net::{IpAddr, TcpListener},
    sync::{Arc, Mutex},
    time::Duration,
};

use scp_host::lock;
use scp_model::{ResourceId, VmId, network::node::Router};
use tokio::{
    net::TcpStream,
    sync::mpsc,
    task::{AbortHandle, JoinHandle},
};

use crate::{NetworkError, names::METADATA};

/// A guest's connection, and the guest's identity.
pub(crate) type Visit = (TcpStream, ResourceId, VmId);

/// Maximum number of queued connections; more wait in the kernel. A node has some dozens of guests that start
/// at once.
pub(crate) const VISITS_MAX: usize = 64;

/// Pause after a failed accept: long enough for a file to be closed elsewhere, and too short for a guest to
/// notice.
const PAUSE: Duration = Duration::from_millis(10);

type Guests = Arc<Mutex<BTreeMap<IpAddr, (ResourceId, VmId)>>>;

/// Listens in one router's namespace until it is dropped.
#[derive(Debug)]
pub(crate) struct Listener {
    guests: Guests,
    task: AbortHandle,
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Listens in the calling thread's network namespace, which must have the metadata service's address.
pub(crate) fn listen() -> Result<TcpListener, NetworkError> {
    let listening = TcpListener::bind((METADATA, 80)).and_then(|listener| {
        listener.set_nonblocking(true)?;
        Ok(listener)
    });
    listening.map_err(|error| NetworkError::Listener { why: error.to_string() })
}

impl Listener {
    /// Starts accepting connections. Must be called within the Tokio runtime.
    pub(crate) fn start(listener: TcpListener, visits: mpsc::Sender<Visit>) -> Self {
        let guests = Guests::default();
        let task: JoinHandle<()> = tokio::spawn(accept(listener, guests.clone(), visits));
        Self { guests, task: task.abort_handle() }
    }

    /// Updates which guest owns each address. Application instances are left out: their connections are
    /// closed unanswered.
    pub(crate) fn know(&self, router: &Router) {
        let ports = router.segments.values().flat_map(|segment| &segment.here);
        let guests = ports.flat_map(|port| {
            port.addresses.iter().filter_map(|address| Some((*address, (port.id, port.vm?))))
        });
        *lock(&self.guests) = guests.collect();
    }
}

async fn accept(listener: TcpListener, guests: Guests, visits: mpsc::Sender<Visit>) {
    let listener = match tokio::net::TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::warn!(%error, "guests of a router get no metadata"),
    };

    loop {
        let (stream, from) = match listener.accept().await {
            Ok(visit) => visit,
            Err(error) => {
                // The guest disconnected early, or file descriptors ran out, in which case a pause helps.
                tracing::debug!(%error, "a guest that asked for metadata was not heard");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };

        let guest = lock(&guests).get(&from.ip()).copied();
        if let Some((port, vm)) = guest
            && visits.send((stream, port, vm)).await.is_err()
        {
            // Stop, because the receiver of the requests is gone.
            return;
        }
    }
}
