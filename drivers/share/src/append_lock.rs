//! NFS cannot append: a client asks for a file's size, and writes there. So that two nodes do not write to the same place, they
//! take turns by a lock in the memory of the share's server.
//!
//! ```text
//!  client ── the lock's number ──▶ server
//!         ◀── one byte: granted ──
//!         ── a byte every second ─▶        the end of the connection, or silence, releases the lock
//! ```

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use scp_host::{namespace::Namespace, patience};
use scp_model::{
    ResourceId,
    volume::{APPEND_LOCK_PORT, share_namespace},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UnixStream},
    sync::Mutex,
    time::{sleep, timeout},
};

const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long a failed node keeps its lock. By then its router has discarded the writes that it could not
/// deliver.
const SILENCE_MAX: Duration = crate::LEASE_TIME;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The append locks. Files whose inode numbers end in the same byte share one.
type Locks = [Mutex<()>; 256];

/// Grants a share's locks until this process ends.
pub fn serve(volume: ResourceId) -> io::Result<()> {
    let bind = || std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, APPEND_LOCK_PORT));
    let listener = Namespace::open(&share_namespace(volume))?.run(bind)??;
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = runtime.block_on(async { TcpListener::from_std(listener) })?;
    std::thread::spawn(move || runtime.block_on(accept(listener)));
    Ok(())
}

async fn accept(listener: TcpListener) {
    let locks: Arc<Locks> = Arc::new(std::array::from_fn(|_| Mutex::new(())));
    loop {
        match listener.accept().await {
            Ok((client, _)) => drop(tokio::spawn(grant(client, locks.clone()))),
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn grant(mut client: TcpStream, locks: Arc<Locks>) -> io::Result<()> {
    let number = patience::timeout(SILENCE_MAX, client.read_u8()).await??;
    let _held = locks[usize::from(number)].lock().await;
    client.write_u8(0).await?;
    loop {
        patience::timeout(SILENCE_MAX, client.read_u8()).await??;
    }
}

/// A held append lock. Dropping it releases the lock.
pub struct AppendLock(UnixStream);

impl AppendLock {
    /// Waits for the lock of a file, through a new connection to [`serve`].
    pub async fn acquire(mut server: UnixStream, inode: u64) -> io::Result<Self> {
        server.write_u8(inode.to_le_bytes()[0]).await?;
        server.read_u8().await?;
        Ok(Self(server))
    }

    /// Keeps renewing the lock, and returns when it is lost, as when the share fails over to another server.
    pub async fn lost(&mut self) {
        while timeout(RENEW_INTERVAL, self.0.read_u8()).await.is_err() && self.0.write_u8(0).await.is_ok() {}
    }
}
