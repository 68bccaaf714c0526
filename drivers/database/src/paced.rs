//! Charges bulk transfers to the server's [background budget](scp_host::background).
//!
//! Full backups, copies of members, and the replication and verification of backup files are charged. Archiving the log is not,
//! because a delay would widen the RPO, and neither is a restore that somebody waits for.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, ReadBuf};

/// A reader that charges each piece to the background budget before it reads the next.
pub(crate) struct Paced<R> {
    reader: R,
    payment: Option<BoxFuture<'static, ()>>,
    unpaid_bytes: u64,
}

const PIECE_BYTES: u64 = 256 << 10;

impl<R> Paced<R> {
    pub(crate) fn new(reader: R) -> Self {
        Self { reader, payment: None, unpaid_bytes: 0 }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Paced<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(payment) = &mut self.payment {
            ready!(payment.as_mut().poll(context));
            self.payment = None;
        }

        let start = to.filled().len();
        ready!(Pin::new(&mut self.reader).poll_read(context, to))?;
        self.unpaid_bytes += (to.filled().len() - start) as u64;

        if self.unpaid_bytes >= PIECE_BYTES {
            let bytes = std::mem::take(&mut self.unpaid_bytes);
            self.payment = Some(Box::pin(scp_host::background::spend(bytes)));
        }

        Poll::Ready(Ok(()))
    }
}
