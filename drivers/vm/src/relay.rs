//! Carries a live migration between two nodes, inside the TLS of their gateways. The two libvirt daemons never meet.
//!
//! ```text
//!  source: libvirt's client ─▶ socket ─▶ scpd ══TLS═▶ gateway ─▶ libvirtd          `libvirt`
//!          QEMU ─────────────▶ socket ─▶ scpd ══TLS═▶ gateway ─▶ QEMU              `stream`
//! ```
//! A request is `migration EPOCH CHANNEL`. libvirt's socket gives root on the destination, so the gateway opens a channel only
//! for the node that the destination's [`Offer`] names, and closes it when the offer is withdrawn.

use std::{
    fs, io,
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use scp_host::gateway::{self, Stream};
use scp_model::{Epoch, NodeId, VmId, op::VolumeDisk};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
};

use crate::{
    disk::{make_dir, open_to_qemu},
    domain_xml::domain_name,
};

/// The first word of a request.
pub const REQUEST: &str = "migration";
/// Root of the migration directories. It is the same on all servers, because libvirt uses one path for both
/// ends of the stream.
const ROOT: &str = "/run/libvirt/scp";
const WITHDRAWAL_POLL: Duration = Duration::from_millis(500);
const BUFFER_BYTES: usize = 256 << 10;
/// Maximum size of an offer, and of a guest's list of connections.
const TEXT_BYTES_MAX: u64 = 16 << 20;

/// What a migration's destination has prepared, and for which source node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub from: NodeId,
    pub vm: VmId,
    pub libvirt: PathBuf,
    pub places: Places,
    pub disks: Vec<VolumeDisk>,
}

/// The paths in a domain's XML that differ between servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Places {
    pub instance: PathBuf,
    pub volumes: PathBuf,
    pub console: PathBuf,
}

/// The directory of one migration.
#[derive(Debug, Clone)]
pub struct Directory(PathBuf);

impl Directory {
    pub fn of(epoch: Epoch) -> Self {
        Self(Path::new(ROOT).join(epoch.0.to_string()))
    }

    /// Path of the stream's socket. libvirt's AppArmor profile lets a guest's QEMU create a socket of exactly
    /// this form.
    pub fn stream(&self, vm: VmId) -> PathBuf {
        self.0.join(format!("q/in.tunnelmigrate.dest.{}", domain_name(vm)))
    }

    pub fn libvirt(&self) -> PathBuf {
        self.0.join("libvirt")
    }

    /// Path of the file with the guest's conntrack entries, as received from the source node.
    pub fn connections(&self) -> PathBuf {
        self.0.join("connections")
    }

    fn offer(&self) -> PathBuf {
        self.0.join("offer")
    }

    pub fn create(&self) -> io::Result<()> {
        [Path::new(ROOT), &self.0, &self.0.join("q")].into_iter().try_for_each(make_dir)
    }

    pub fn publish(&self, offer: &Offer) -> io::Result<()> {
        self.create()?;
        open_to_qemu(&self.0.join("q"))?;
        scp_host::file::replace(&self.offer(), &serde_json::to_vec(offer)?)
    }

    pub fn is_published(&self) -> bool {
        self.offer().exists()
    }

    /// Removes the migration's directory, if it exists, which withdraws the destination's [`Offer`].
    pub fn remove(&self) {
        let _ = fs::remove_dir_all(&self.0);
    }

    /// Returns the destination's [`Offer`], if it names `node` as the migration's source.
    fn offer_for(&self, node: NodeId) -> io::Result<Offer> {
        let offer =
            fs::read(self.offer()).ok().and_then(|bytes| serde_json::from_slice::<Offer>(&bytes).ok());
        let refusal =
            || io::Error::new(io::ErrorKind::PermissionDenied, "it expects no such guest from this node");
        offer.filter(|offer| offer.from == node).ok_or_else(refusal)
    }
}

/// Answers a request of another node, in the destination's gateway.
pub async fn serve(node: NodeId, request: &str, stream: impl Stream) -> io::Result<()> {
    let mut words = request.split(' ').skip(1);
    let epoch = words.next().and_then(|epoch| epoch.parse().ok()).unwrap_or_default();
    serve_from(&Directory::of(Epoch(epoch)), node, words.next().unwrap_or_default(), stream).await
}

async fn serve_from(dir: &Directory, node: NodeId, channel: &str, mut stream: impl Stream) -> io::Result<()> {
    let opened = async {
        let offer = dir.offer_for(node)?;
        let socket = match channel {
            "libvirt" => Some(UnixStream::connect(&offer.libvirt).await?),
            "stream" => Some(UnixStream::connect(dir.stream(offer.vm)).await?),
            "offer" | "connections" => None,
            _ => return Err(io::Error::other("there is no such channel")),
        };
        Ok((offer, socket))
    };

    let (offer, socket) = match opened.await {
        Ok(opened) => opened,
        Err(error) => return gateway::reply(&mut stream, &Err(error)).await,
    };
    gateway::reply(&mut stream, &Ok(())).await?;

    let served = async {
        match socket {
            Some(socket) => return gateway::pass(stream, socket).await,
            None if channel == "offer" => stream.write_all(&serde_json::to_vec(&offer)?).await?,
            None => scp_host::file::write_private(dir.connections(), read_all(&mut stream).await?)?,
        }
        stream.shutdown().await
    };

    let withdrawn = async {
        while dir.is_published() {
            tokio::time::sleep(WITHDRAWAL_POLL).await;
        }
    };
    tokio::select! { served = served => served, () = withdrawn => Ok(()) }
}

async fn read_all(stream: &mut impl Stream) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    stream.take(TEXT_BYTES_MAX).read_to_end(&mut bytes).await.map(|_| bytes)
}

/// The destination of a migration, as its source reaches it.
#[derive(Debug, Clone)]
pub struct Peer {
    pub identity: PathBuf,
    pub node: NodeId,
    pub address: SocketAddr,
    pub epoch: Epoch,
}

impl Peer {
    async fn open(&self, channel: &str) -> io::Result<impl Stream + use<>> {
        let mut stream = gateway::reach(&self.identity, self.node, self.address).await?;
        stream.write_all(format!("{REQUEST} {} {channel}\n", self.epoch.0).as_bytes()).await?;
        stream.flush().await?;
        gateway::answer(&mut stream).await?;
        Ok(stream)
    }

    pub async fn offer(&self) -> io::Result<Offer> {
        Ok(serde_json::from_slice(&read_all(&mut self.open("offer").await?).await?)?)
    }

    /// Sends the guest's conntrack entries, and returns when the destination has stored them.
    pub async fn send_connections(&self, connections: &str) -> io::Result<()> {
        let mut stream = self.open("connections").await?;
        stream.write_all(connections.as_bytes()).await?;
        stream.shutdown().await?;
        read_all(&mut stream).await.map(drop)
    }

    /// Relays one connection to the destination's libvirtd. No second connection is accepted.
    pub async fn relay_libvirt(&self, listener: UnixListener) -> io::Result<()> {
        let (client, _) = listener.accept().await?;
        gateway::pass_to_other(client, self.open("libvirt").await?).await
    }

    /// Relays the guest's memory, counts its bytes, and calls `at_end` after the last one.
    pub async fn relay_stream(
        &self,
        listener: UnixListener,
        sent: &AtomicU64,
        at_end: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let (mut from_qemu, mut to_qemu) = listener.accept().await?.0.into_split();
        let (mut from_peer, mut to_peer) = tokio::io::split(self.open("stream").await?);
        let forward = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            loop {
                let count = from_qemu.read(&mut buffer).await?;
                if count == 0 {
                    return to_peer.shutdown().await;
                }
                to_peer.write_all(&buffer[..count]).await?;
                to_peer.flush().await?;
                sent.fetch_add(count as u64, Ordering::Relaxed);
            }
        };

        // QEMU's return path ends when the destination has loaded the guest, or has given up.
        let back = async { tokio::io::copy(&mut from_peer, &mut to_qemu).await.map(drop) };
        let ended = tokio::select! { ended = forward => ended, ended = back => ended };
        drop((from_qemu, to_qemu));
        at_end.await;
        ended
    }
}

/// A socket that only root can connect to.
pub fn listen(path: &Path) -> io::Result<UnixListener> {
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn libvirt_is_open_only_to_the_source_and_only_until_the_offer_is_withdrawn() {
        let temporary = tempfile::tempdir().expect("a directory");
        let (dir, libvirt) = (Directory(temporary.path().into()), temporary.path().join("daemon"));
        let daemon = listen(&libvirt).expect("a socket");
        let places = Places { instance: "/i".into(), volumes: "/v".into(), console: "/c".into() };
        let offer = Offer { from: NodeId(1), vm: VmId::from_u128(7), libvirt, places, disks: Vec::new() };
        fs::write(dir.offer(), serde_json::to_vec(&offer).expect("JSON")).expect("it is written");
        let request = |node| {
            let ((client, gateway), dir) = (tokio::io::duplex(1024), dir.clone());
            tokio::spawn(async move { serve_from(&dir, NodeId(node), "libvirt", gateway).await });
            client
        };
        assert!(gateway::answer(&mut request(2)).await.is_err());

        let mut source = request(1);
        gateway::answer(&mut source).await.expect("the source is admitted");
        let (mut accepted, _) = daemon.accept().await.expect("it is connected");
        source.write_u8(7).await.expect("it is sent");
        assert_eq!(accepted.read_u8().await.expect("it arrives"), 7);

        fs::remove_file(dir.offer()).expect("it is withdrawn");
        assert!(accepted.read_u8().await.is_err());
        assert!(gateway::answer(&mut request(1)).await.is_err());
    }
}
