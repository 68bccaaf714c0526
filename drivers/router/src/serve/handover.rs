//! Replaces a running process without refusing a connection.
//!
//! ```text
//!  new ── takeover ──▶ old
//!      ◀── configuration, list of listeners, their descriptors
//!  accepts on the same sockets, replaces router.sock
//!      ── one byte ──▶ stops accepting; finishes its connections
//!      ◀── watch ───── follows the configuration, because backends still leave their pools
//! ```
//! Both processes accept from the same queues, so no waiting connection is reset, as it would be with `SO_REUSEPORT`.

use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::Arc,
    time::Duration,
};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest},
    net::{TcpListener, UnixStream},
    time::{sleep, timeout},
};

use super::{
    Server,
    listeners::{Bound, Endpoint},
};
use crate::control;

const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

#[derive(Serialize, Deserialize)]
struct Offered {
    endpoint: Endpoint,
    namespace_id: Option<u64>,
}

pub(super) struct Predecessor(UnixStream);

impl Predecessor {
    pub async fn retire(mut self) {
        // Ignore the error: the predecessor may already have exited.
        let _ = self.0.write_u8(0).await;
    }
}

/// Takes over the listeners and configuration of the running router process, if there is one.
pub(super) async fn inherit(server: &Arc<Server>) -> Option<Predecessor> {
    let mut stream = control::request(&server.settings.run, "takeover").await.ok()?;
    let receive = async {
        let json = control::read_message(&mut stream).await?;
        for Offered { endpoint, namespace_id } in control::receive::<Vec<Offered>>(&mut stream).await? {
            let descriptor = receive_descriptor(&stream).await?;
            let socket = Arc::new(TcpListener::from_std(descriptor.into())?);
            server.listeners.lock().await.inherited.insert(endpoint, Bound { socket, namespace_id });
        }
        server.configure(json).await
    };

    let received = timeout(TAKEOVER_TIMEOUT, receive).await.unwrap_or_else(|late| Err(late.into()));
    if let Err(error) = received {
        tracing::warn!(%error, "cannot take over from the previous router; its ports are bound again");
    }

    Some(Predecessor(stream))
}

/// Hands over to a new process. The old process continues as before if the new one exits before it is ready.
pub(super) async fn hand_over(server: &Arc<Server>, mut stream: UnixStream) -> io::Result<()> {
    let bound = server.listeners.lock().await.bound();
    let offer = |(endpoint, bound): &(Endpoint, Bound)| Offered {
        endpoint: endpoint.clone(),
        namespace_id: bound.namespace_id,
    };

    control::write_message(&mut stream, &server.table().json).await?;
    control::send(&mut stream, &bound.iter().map(offer).collect::<Vec<_>>()).await?;

    for (_, bound) in bound {
        send_descriptor(&stream, bound.socket.as_fd()).await?;
    }

    // The new process sends one byte when it accepts connections.
    stream.read_u8().await?;
    server.retired.cancel();
    server.listeners.lock().await.reconcile(server).await;
    Ok(())
}

/// Returns when this process has been replaced and its connections have ended, or their time is up.
pub(super) async fn drain(server: &Arc<Server>) {
    server.retired.cancelled().await;
    server.connections.close();

    let keep_following = async {
        loop {
            if let Err(error) = follow(server).await {
                tracing::debug!(%error, "cannot follow the new router's configuration");
            }
            sleep(RECONNECT_DELAY).await;
        }
    };

    let drained = async {
        // Wait a moment, because connections may still be queued at the replaced Unix socket.
        sleep(RECONNECT_DELAY).await;
        server.connections.wait().await;
    };

    tokio::select! {
        _ = timeout(server.settings.limits.drain_time, drained) => {}
        () = keep_following => {}
    }
}

async fn follow(server: &Arc<Server>) -> io::Result<()> {
    let mut stream = control::request(&server.settings.run, "watch").await?;
    loop {
        server.configure(control::read_message(&mut stream).await?).await?;
    }
}

/// Sends each configuration to an older router process that is draining its connections, until this process is replaced too.
pub(super) async fn publish(server: &Server, mut stream: UnixStream) -> io::Result<()> {
    let mut tables = server.table.subscribe();
    loop {
        let table = tables.borrow_and_update().clone();
        if !table.json.is_empty() {
            control::write_message(&mut stream, &table.json).await?;
        }
        drop(table);

        tokio::select! {
            _ = tables.changed() => {}
            _ = stream.read_u8() => return Ok(()),
            () = server.retired.cancelled() => return Ok(()),
        }
    }
}

async fn send_descriptor(stream: &UnixStream, descriptor: BorrowedFd<'_>) -> io::Result<()> {
    let send = || {
        let descriptors = [descriptor];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        ancillary.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(stream, &[IoSlice::new(&[0])], &mut ancillary, SendFlags::NOSIGNAL)?;
        Ok(())
    };
    stream.async_io(Interest::WRITABLE, send).await
}

async fn receive_descriptor(stream: &UnixStream) -> io::Result<OwnedFd> {
    let receive = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
        let descriptor = ancillary.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        });
        descriptor.ok_or_else(|| io::Error::other("the previous router sent no socket"))
    };
    stream.async_io(Interest::READABLE, receive).await
}
