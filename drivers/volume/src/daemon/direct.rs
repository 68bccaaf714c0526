//! The connection of a head to the replica in its own process. It is admitted and cut like one over NBD.

use std::{io, rc::Rc};

use bytes::Bytes;
use scp_replica_file::Buffer;
use tokio::{
    sync::{mpsc, oneshot},
    task::spawn_local,
};

use super::{Daemon, serve::Connection};
use crate::{
    core::Errno,
    nbd::{Request, exports::Session},
};

/// A request's handle, and the data that was read.
pub(crate) type Outcome = (u64, Result<Bytes, Errno>);

/// An in-process connection to a replica. Both queues are bounded by the requests that the head has in
/// flight.
pub(crate) struct Direct {
    pub(crate) size: u64,
    pub(crate) requests: mpsc::UnboundedSender<(Request, Bytes)>,
    pub(crate) outcomes: mpsc::UnboundedReceiver<Outcome>,
}

#[derive(Debug)]
pub(crate) struct Connector(mpsc::UnboundedSender<(String, oneshot::Sender<Direct>)>);

impl Connector {
    /// Returns `None` if the daemon has exited, or does not serve this export.
    pub(crate) async fn connect(&self, export: &str) -> Option<Direct> {
        let (sender, connected) = oneshot::channel();
        self.0.send((export.into(), sender)).ok()?;
        connected.await.ok()
    }
}

pub(super) fn listen(daemon: Rc<Daemon>) -> Connector {
    let (sender, mut clients) = mpsc::unbounded_channel::<(String, oneshot::Sender<Direct>)>();
    spawn_local(async move {
        while let Some((export, client)) = clients.recv().await {
            let Some(offer) = daemon.offer(&export) else { continue };
            let (requests, incoming) = mpsc::unbounded_channel();
            let (outgoing, outcomes) = mpsc::unbounded_channel();
            // Ignore a failed send. If the head has stopped waiting, the request queue is dropped, which ends the session.
            drop(client.send(Direct { size: offer.size, requests, outcomes }));

            let session = Session { offer, is_structured: false, context: None };
            let connection = Rc::new(Connection { daemon: daemon.clone(), session });
            spawn_local(async move {
                tokio::select! {
                    biased;
                    () = connection.until_cut() => {}
                    _ = serve(&connection, incoming, outgoing) => {}
                }
            });
        }
    });
    Connector(sender)
}

async fn serve(
    connection: &Rc<Connection>,
    mut requests: mpsc::UnboundedReceiver<(Request, Bytes)>,
    outcomes: mpsc::UnboundedSender<Outcome>,
) -> io::Result<()> {
    while let Some((request, bytes)) = requests.recv().await {
        let outcomes = outcomes.clone();
        let payload = if request.kind.has_payload() { Buffer::from(&bytes[..]) } else { Buffer::default() };
        connection.start(request, payload, move |connection, result| {
            let bytes = |data: Buffer| if data.is_empty() { Bytes::new() } else { Bytes::from_owner(data) };
            // The head may have closed the connection.
            drop(
                outcomes.send((request.handle, result.map(bytes).map_err(|error| connection.errno(&error)))),
            );
        })?;
    }
    Ok(())
}
