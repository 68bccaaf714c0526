//! `share-iscsi-portal`: accepts initiators, and passes their requests to tgtd, except for WRITE SAME.
//!
//! tgtd executes WRITE SAME as one write for each sector, and does not say which is the last. Each would be flushed, so one
//! command could occupy the only I/O thread for days. The portal replaces it with a command that does not exist. tgtd refuses
//! that, and the initiator writes the data itself.
//!
//! tgtd has no setting for this. Its `aio` back end refuses WRITE SAME, but acknowledges WRITE AND VERIFY without writing.

use std::{io, net::Ipv4Addr, ops::Range, time::Duration};

use scp_host::namespace::Namespace;
use scp_model::{
    ResourceId,
    volume::iscsi::{ISCSI_PORT, target_namespace},
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter, copy_buf},
    net::{TcpListener, TcpStream},
};

pub const COMMAND: &str = "share-iscsi-portal";
/// The basic header segment (RFC 7143, section 11.2.1). No digests follow it, because tgtd agrees to none.
pub const HEADER_BYTES: usize = 48;
const OPCODE_MASK: u8 = 0x3f;
const SCSI_COMMAND: u8 = 0x01;
const COMMAND_BLOCK: Range<usize> = 32..48;
/// WRITE SAME (10) and WRITE SAME (16).
const WRITE_SAME: [u8; 2] = [0x41, 0x93];
/// A command code from the range reserved for vendors.
const UNKNOWN_COMMAND: u8 = 0xff;
const BUFFER_BYTES: usize = 64 << 10;
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
pub struct Config {
    pub volume: ResourceId,
    /// The portal's address. tgtd listens at the same address in its own namespace, because iSCSI discovery
    /// gives initiators the address of tgtd's socket.
    pub address: Ipv4Addr,
    pub user: u32,
}

/// Runs the portal. The process is in tgtd's network namespace, but its listening socket is in the target's
/// namespace, where initiators arrive.
pub fn run(&Config { volume, address, user }: &Config) -> io::Result<()> {
    let listen = || std::net::TcpListener::bind((address, ISCSI_PORT));
    let listener = Namespace::open(&target_namespace(volume))?.run(listen)??;
    listener.set_nonblocking(true)?;
    super::tgtd::become_user(user)?;

    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let listener = TcpListener::from_std(listener)?;
        loop {
            match listener.accept().await {
                Ok((initiator, _)) => drop(tokio::spawn(relay(initiator, address))),
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await,
            }
        }
    })
}

/// Relays an initiator's connection to tgtd until either side closes it.
async fn relay(mut initiator: TcpStream, address: Ipv4Addr) -> io::Result<()> {
    let mut target = TcpStream::connect((address, ISCSI_PORT)).await?;
    initiator.set_nodelay(true)?;
    target.set_nodelay(true)?;

    let (requests, mut to_initiator) = initiator.split();
    let (responses, to_target) = target.split();
    let mut responses = BufReader::with_capacity(BUFFER_BYTES, responses);
    tokio::select! {
        ended = pass_requests(requests, to_target) => ended,
        ended = copy_buf(&mut responses, &mut to_initiator) => ended.map(drop),
    }
}

pub(crate) async fn pass_requests(
    from: impl AsyncRead + Unpin,
    to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut from = BufReader::with_capacity(BUFFER_BYTES, from);
    let mut to = BufWriter::with_capacity(BUFFER_BYTES, to);
    loop {
        let mut header = [0; HEADER_BYTES];
        from.read_exact(&mut header).await?;
        if header[0] & OPCODE_MASK == SCSI_COMMAND && WRITE_SAME.contains(&header[COMMAND_BLOCK.start]) {
            header[COMMAND_BLOCK].fill(0);
            header[COMMAND_BLOCK.start] = UNKNOWN_COMMAND;
        }
        to.write_all(&header).await?;
        copy_buf(&mut (&mut from).take(bytes_after(&header)), &mut to).await?;
        to.flush().await?;
    }
}

/// Size of the additional header segments and the padded data that follow a header.
fn bytes_after(header: &[u8; HEADER_BYTES]) -> u64 {
    let data = u32::from_be_bytes([0, header[5], header[6], header[7]]);
    u64::from(header[4]) * 4 + u64::from(data).next_multiple_of(4)
}
