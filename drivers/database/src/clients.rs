//! Client connections to the primary on this node. Replies pass only while the primary holds its [lease](crate::lease), and a
//! graceful stop of the primary waits for these connections.

use std::{
    fs, io,
    path::Path,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use rustix::fs::{FlockOperation, flock};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Instant, Sleep, sleep},
};

use crate::{
    engine::LOOK_EVERY,
    lease::{Lease, since_boot},
};

/// How long responses are held back while the primary has no lease, because the cause may be just an
/// election. After that, the client is disconnected.
const HELD_FOR: Duration = Duration::from_secs(3);
/// Time allowed for open transactions to end. New clients wait meanwhile, and then for the next primary.
pub(crate) const FINISHED_WITHIN: Duration = Duration::from_secs(4);

/// Locks the file that shows whether clients are connected. The proxy and the gateway, through which
/// connections pass, hold it in shared mode, so an exclusive lock succeeds only without clients.
fn lock(running: &Path, how: FlockOperation) -> io::Result<fs::File> {
    let file = scp_host::file::create_private(&running.join("clients"))?;
    flock(&file, how)?;
    Ok(file)
}

/// Waits a limited time for all clients to disconnect.
pub(crate) async fn let_finish(running: &Path) {
    let until = Instant::now() + FINISHED_WITHIN;
    while lock(running, FlockOperation::NonBlockingLockExclusive).is_err() && Instant::now() < until {
        sleep(LOOK_EVERY).await;
    }
}

pub(crate) struct Connection {
    engine: TcpStream,
    lease: Lease,
    /// The lease need not be read again before this time.
    leased_until: Duration,
    pause: Pin<Box<Sleep>>,
    _lock: fs::File,
}

impl Connection {
    pub(crate) async fn open(
        running: &Path,
        lease: Lease,
        connect: impl Future<Output = io::Result<TcpStream>>,
    ) -> io::Result<Self> {
        let leased_until = lease.end();
        if leased_until <= since_boot() {
            return Err(no_lease());
        }

        let lock = lock(running, FlockOperation::NonBlockingLockShared)?;
        Ok(Self {
            engine: connect.await?,
            lease,
            leased_until,
            pause: Box::pin(sleep(Duration::ZERO)),
            _lock: lock,
        })
    }

    pub(crate) fn local_port(&self) -> io::Result<u16> {
        Ok(self.engine.local_addr()?.port())
    }
}

fn no_lease() -> io::Error {
    io::Error::other("neither the city nor a replica confirms that the member here is the primary")
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.leased_until <= since_boot() {
            // Wait for the lease only once a response is pending, so that idle connections stay open.
            ready!(self.engine.poll_peek(context, &mut ReadBuf::new(&mut [0])))?;
            ready!(self.pause.as_mut().poll(context));
            self.leased_until = self.lease.end();
            if since_boot().saturating_sub(self.leased_until) > HELD_FOR {
                return Poll::Ready(Err(no_lease()));
            }
            self.pause.as_mut().reset(Instant::now() + LOOK_EVERY);
        }
        Pin::new(&mut self.engine).poll_read(context, to)
    }
}

impl AsyncWrite for Connection {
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
