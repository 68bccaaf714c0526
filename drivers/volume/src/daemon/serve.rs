//! Serves a replica over NBD. Each request is a task that runs to its end, also when its connection is cut.

use std::{io, rc::Rc, sync::Arc, time::Duration};

use scp_replica_file::{
    Buffer, CHUNK_BYTES, DurableSnapshot, Extent, Snapshot, Source, WitnessRecord, is_damage, is_zero,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter},
    net::{UnixListener, UnixStream},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::spawn_local,
    time::{Instant, sleep},
};

use super::Daemon;
use crate::{
    copy::export_of,
    core::{BLOCK_BYTES, DAMAGED, Errno, IO_ERROR, UNVERIFIED},
    frozen,
    native::convert,
    nbd::{
        Kind, REQUEST_BYTES_MAX, Reply, Request,
        checksums::{self, COMPARED, NUMBERS_MAX},
        exports::{self, Context, Offer, Session},
        map::{self, BLOCK_STATUS, DATA, HOLE, IS_ERROR},
    },
    snapshots::{protocol, reserve},
};

/// Maximum number of requests of one connection without a reply. A head has 64 writes in flight, plus its
/// reads.
const IN_FLIGHT_MAX: usize = 160;
const BUFFER_BYTES: usize = 128 << 10;
/// Maximum range that one block status reply describes.
const STATUS_BYTES_MAX: u64 = 1 << 30;
/// How long a snapshot's reader waits for the repair of a damaged block, which takes a few seconds.
const REPAIRED_WITHIN: Duration = Duration::from_secs(20);
const REPAIR_POLL: Duration = Duration::from_millis(250);
/// The number of block checksum entries in one region.
const ENTRIES_MAX: u32 = (scp_replica_file::REGION_BYTES / scp_replica_file::BLOCK_BYTES) as u32;
/// The flag of a request for the status of one extent only.
const ONE_EXTENT: u8 = 1 << 3;
/// `EINVAL` and `ENOSPC` of `errno.h`.
const INVALID: Errno = 22;
const NO_SPACE: Errno = 28;

#[derive(Debug, thiserror::Error)]
#[error("a block is unverified since a crash")]
struct Unverified;

pub(super) enum Export {
    /// The export that the head writes to. Holds the value of `Daemon::cuts` when the connection was opened;
    /// a later value means that it has been cut.
    Head(u64),
    Snapshot(Rc<Snapshot>),
    Durable {
        snapshot: DurableSnapshot,
        _user: Rc<()>,
    },
    /// A read-only export of the current contents, for a format conversion.
    Conversion,
}

/// The response to one request.
struct Answer {
    header: Vec<u8>,
    body: Buffer,
    _permit: OwnedSemaphorePermit,
}

pub(super) struct Connection {
    pub(super) daemon: Rc<Daemon>,
    pub(super) session: Session<Export>,
}

pub(super) async fn next_client(listener: &UnixListener) -> UnixStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            // The usual cause is too many open files.
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

pub(super) async fn accept(listener: UnixListener, daemon: Rc<Daemon>) {
    loop {
        let stream = next_client(&listener).await;
        let daemon = daemon.clone();
        // Ignore connection errors here, because the NBD client reports them on its side.
        spawn_local(async move { drop(serve(stream, daemon).await) });
    }
}

impl Daemon {
    pub(super) fn offer(&self, name: &str) -> Option<Offer<Export>> {
        let size = self.store().header().size_bytes;
        if name == frozen::EXPORT || name == frozen::EXPORT_WITH_DIGESTS {
            let snapshot = self.replica.snapshot()?;
            return Some(Offer {
                size: snapshot.size_bytes(),
                export: Export::Snapshot(snapshot),
                is_writable: false,
            });
        }

        if let Some(id) = name.strip_prefix(protocol::EXPORT) {
            let snapshot = self.replica.find_snapshot(id.parse().ok()?)?;
            return Some(Offer {
                size: snapshot.spec.size_bytes,
                export: Export::Durable { snapshot, _user: self.snapshot_users.clone() },
                is_writable: false,
            });
        }

        if name == convert::EXPORT {
            return Some(Offer { export: Export::Conversion, size, is_writable: false });
        }

        let name = if self.config.is_modified { name } else { name.strip_suffix(COMPARED).unwrap_or(name) };
        let export = Export::Head(*self.cuts.borrow());
        if name != export_of(self.head.get()?) {
            return None;
        }

        Some(Offer { export, size, is_writable: true })
    }
}

async fn serve(mut stream: UnixStream, daemon: Rc<Daemon>) -> io::Result<()> {
    let Some(session) = exports::negotiate(&mut stream, |name| daemon.offer(name)).await? else {
        return Ok(());
    };

    crate::nbd::enlarge_buffer(&stream);
    let connection = Rc::new(Connection { daemon, session });
    let (from, to) = stream.split();
    let (sender, answers) = mpsc::unbounded_channel();
    let transfer =
        async { tokio::try_join!(read_requests(from, &connection, sender), write_answers(to, answers)) };

    tokio::select! {
        biased;
        () = connection.until_cut() => Ok(()),
        ended = transfer => ended.map(drop),
    }
}

async fn read_requests(
    from: impl AsyncRead + Unpin,
    connection: &Rc<Connection>,
    answers: mpsc::UnboundedSender<Answer>,
) -> io::Result<()> {
    let mut from = BufReader::with_capacity(BUFFER_BYTES, from);
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    loop {
        let permit = permits.clone().acquire_owned().await.map_err(io::Error::other)?;
        let mut header = [0; 28];
        from.read_exact(&mut header).await?;

        let request = Request::from_bytes(&header)?;
        let payload = match request.kind {
            Kind::Disconnect => return Ok(()),
            kind if kind.has_payload() && request.bytes > REQUEST_BYTES_MAX => {
                return Err(io::Error::other("a write is too long"));
            }
            kind if kind.has_payload() => Buffer::read_from(&mut from, request.bytes as usize).await?,
            _ => Buffer::default(),
        };

        let answers = answers.clone();
        connection.start(request, payload, move |connection, mut result| {
            if request.kind == Kind::BlockStatus && header[5] & ONE_EXTENT != 0 {
                // Keep the context's id (4 bytes) and the first extent (8 bytes).
                result = result.map(|status| Buffer::from(&status[..12]));
            }
            let (header, body) = connection.encode(request, result);
            // The client may be gone.
            drop(answers.send(Answer { header, body, _permit: permit }));
        })?;
    }
}

async fn write_answers(
    to: impl AsyncWrite + Unpin,
    mut answers: mpsc::UnboundedReceiver<Answer>,
) -> io::Result<()> {
    let mut to = BufWriter::with_capacity(BUFFER_BYTES, to);
    while let Some(first) = answers.recv().await {
        let mut next = Some(first);
        while let Some(answer) = next {
            to.write_all(&answer.header).await?;
            to.write_all(&answer.body).await?;
            next = answers.try_recv().ok();
        }
        to.flush().await?;
    }

    Ok(())
}

fn numbers(numbers: impl IntoIterator<Item = u64>) -> Buffer {
    Buffer::from(&numbers.into_iter().flat_map(u64::to_be_bytes).collect::<Vec<u8>>()[..])
}

fn record_in(payload: &[u8]) -> io::Result<WitnessRecord> {
    WitnessRecord::try_from(checksums::numbers(payload)).map_err(|_| io::ErrorKind::InvalidInput.into())
}

impl Connection {
    fn is_cut(&self, cuts: u64) -> bool {
        matches!(self.session.offer.export, Export::Head(before) if before != cuts)
    }

    pub(super) async fn until_cut(&self) {
        // The daemon has the sender, so this cannot fail.
        let _ = self.daemon.cuts.subscribe().wait_for(|cuts| self.is_cut(*cuts)).await;
    }

    /// Executes a request in a task of its own. Fails if the connection has been cut.
    pub(super) fn start(
        self: &Rc<Self>,
        request: Request,
        payload: Buffer,
        answer: impl FnOnce(&Self, io::Result<Buffer>) + 'static,
    ) -> io::Result<()> {
        // Do not await between this check and the increment, because a disconnect must wait for every request
        // that has passed the check.
        if self.is_cut(*self.daemon.cuts.borrow()) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }

        let is_counted = matches!(self.session.offer.export, Export::Head(_)) && !request.kind.is_query();
        let connection = self.clone();
        let weight = usize::from(is_counted);
        self.daemon.used.notify_one();

        // Notify no one, because waiters care only about the count returning to zero.
        self.daemon.in_flight.send_if_modified(|count| {
            *count += weight;
            false
        });

        spawn_local(async move {
            let result = connection.execute(request, payload).await;
            if matches!(connection.session.offer.export, Export::Head(_)) {
                connection.daemon.settlement.record(request.kind);
            }
            connection.daemon.in_flight.send_if_modified(|count| {
                *count -= weight;
                *count == 0
            });
            answer(&connection, result);
        });

        Ok(())
    }

    async fn execute(&self, request: Request, payload: Buffer) -> io::Result<Buffer> {
        let Request { kind, from, bytes, .. } = request;
        let offer = &self.session.offer;
        let replica = &self.daemon.replica;
        let store = self.daemon.store();
        let range = from..from.saturating_add(bytes.into());
        let count = bytes / 8;
        let nothing = |()| Buffer::default();

        // Refuse access to unverified blocks (left in doubt by a crash) only if the client is a head, because
        // only a head can resolve them with the other replicas.
        if matches!(offer.export, Export::Head(_)) {
            for needed in kind.needs(range.clone()) {
                if store.has_unverified(needed).await? {
                    return Err(io::Error::other(Unverified));
                }
            }
        }

        match (kind, &offer.export) {
            (Kind::Read, _) if bytes > REQUEST_BYTES_MAX => Err(io::ErrorKind::InvalidInput.into()),
            (Kind::Read, Export::Snapshot(_) | Export::Durable { .. }) => {
                self.read_snapshot(from, bytes).await
            }
            (Kind::Read, _) => store.read(from, bytes as usize).await,
            (Kind::Flush, _) => store.flush().await.map(nothing),
            (Kind::BlockStatus, _) => self.status(from, u64::from(bytes).min(STATUS_BYTES_MAX)).await,
            (Kind::RegionDigests, _) if count <= NUMBERS_MAX => self.region_digests(from, count).await,
            (Kind::SegmentDigests, Export::Snapshot(snapshot)) => {
                snapshot.segment_digests(store, from).await.map(numbers)
            }
            (_, Export::Durable { snapshot, .. }) => self.describe(snapshot, request).await.map(numbers),
            _ if !offer.is_writable => Err(io::ErrorKind::InvalidInput.into()),
            (Kind::Write, _) => replica.write(from, payload).await.map(nothing),
            (Kind::Zero | Kind::Trim, _) => replica.zero(range).await.map(nothing),
            (Kind::Expect, _) => {
                let checksum = payload.first_chunk().ok_or(io::ErrorKind::InvalidInput)?;
                replica.expect(from, u64::from_be_bytes(*checksum)).await.map(nothing)
            }
            (Kind::Checksum, _) => Ok(numbers([store.checksum(from).await?])),
            (Kind::BlockDigests, _) => store.digests(from, BLOCK_BYTES).await.map(numbers),
            (Kind::Damage, _) if count <= NUMBERS_MAX => {
                let mut offsets = store.damage(from, count as usize).await?;
                offsets.resize(count as usize, u64::MAX);
                Ok(numbers(offsets))
            }
            (Kind::UnverifiedRegions, _) if count <= NUMBERS_MAX => {
                let mut offsets = store.unverified_regions(from, count as usize).await?;
                offsets.resize(count as usize, u64::MAX);
                Ok(numbers(offsets))
            }
            (Kind::Entries, _) if count <= ENTRIES_MAX => {
                store.entries(from, count as usize).await.map(numbers)
            }
            (Kind::Replace, _) => replica.replace(from, payload).await.map(nothing),
            (Kind::Accept, _) => store.accept(range).await.map(nothing),
            (Kind::RecordWitnesses, _) => store.record_witnesses(record_in(&payload)?).await.map(nothing),
            (
                Kind::RegionDigests
                | Kind::SegmentDigests
                | Kind::SnapshotChunks
                | Kind::PresentChunks
                | Kind::FreeBytes
                | Kind::Damage
                | Kind::UnverifiedRegions
                | Kind::Entries
                | Kind::Disconnect,
                _,
            ) => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    async fn describe(&self, snapshot: &DurableSnapshot, request: Request) -> io::Result<Vec<u64>> {
        let store = self.daemon.store();
        let count = request.bytes / 8;
        let chunks = request.from..request.from.saturating_add(count.into());
        match request.kind {
            Kind::SegmentDigests => snapshot.segment_digests(store, request.from).await,
            Kind::SnapshotChunks if count <= NUMBERS_MAX => snapshot.chunk_digests(store, chunks).await,
            Kind::PresentChunks if count <= NUMBERS_MAX => store.chunk_digests(chunks).await,
            Kind::FreeBytes => {
                let disk = rustix::fs::fstatvfs(&self.daemon.file)?;
                Ok(vec![reserve::safe_room_bytes(&disk)])
            }
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    async fn region_digests(&self, first: u64, count: u32) -> io::Result<Buffer> {
        let store = self.daemon.store();
        let mut digests = Vec::new();
        for region in first..first.saturating_add(count.into()) {
            digests.push(match &self.session.offer.export {
                Export::Snapshot(snapshot) => snapshot.region_digest(store, region).await?,
                Export::Durable { snapshot, .. } => snapshot.region_digest(store, region).await?,
                Export::Head(_) | Export::Conversion => store.region_digest(region).await?,
            });
        }

        Ok(numbers(digests))
    }

    /// Reads from a snapshot, and records any damage found. The city then makes a head repair it from another
    /// replica.
    async fn read_snapshot(&self, from: u64, bytes: u32) -> io::Result<Buffer> {
        let store = self.daemon.store();
        let deadline = Instant::now() + REPAIRED_WITHIN;
        loop {
            let result = match &self.session.offer.export {
                Export::Snapshot(snapshot) => snapshot.read(store, from, bytes as usize).await,
                Export::Durable { snapshot, .. } => snapshot.read(store, from, bytes as usize).await,
                Export::Head(_) | Export::Conversion => Err(io::ErrorKind::InvalidInput.into()),
            };
            match result {
                Err(error) if is_damage(&error) && Instant::now() < deadline => sleep(REPAIR_POLL).await,
                result => return result,
            }
        }
    }

    /// Builds an NBD block status reply: the metadata context's id, then the length and flags of each extent.
    async fn status(&self, from: u64, bytes: u64) -> io::Result<Buffer> {
        let to = from.saturating_add(bytes);
        let context = if bytes > 0 && to <= self.session.offer.size { self.session.context } else { None };
        let context = context.ok_or(io::ErrorKind::InvalidInput)?;
        let extents = match (context, &self.session.offer.export) {
            (Context::Changes, _) => self.changed_extents(from, to),
            // Report the whole range of a snapshot as data, because any part of it may hold data.
            (_, Export::Snapshot(_) | Export::Durable { .. }) => {
                vec![(bytes, u64::from(context == Context::Depth))]
            }
            (_, Export::Head(_) | Export::Conversion) => self.stored_extents(context, from, to).await?,
        };

        let extents = numbers(extents.into_iter().map(|(bytes, flags)| bytes << 32 | flags));
        Ok(Buffer::from(&[&[0; 4][..], &extents[..]].concat()[..]))
    }

    /// The length of each chunk's part of a range, with the flag 1 if the chunk has changed.
    fn changed_extents(&self, from: u64, to: u64) -> Vec<(u64, u64)> {
        let extent = |chunk: u64| {
            let start = chunk * CHUNK_BYTES;
            let bytes = (start + CHUNK_BYTES).min(to) - start.max(from);
            (bytes, u64::from(self.daemon.replica.has_changed(start)))
        };
        (from / CHUNK_BYTES..to.div_ceil(CHUNK_BYTES)).map(extent).collect()
    }

    /// The length and flags of each extent of the replica's current contents.
    async fn stored_extents(&self, context: Context, from: u64, to: u64) -> io::Result<Vec<(u64, u64)>> {
        // If this replica has no base image, report its holes as its own blocks, so that a resync
        // covers them. A replica that is not flattened yet may still read image data there.
        let owns_holes = matches!(self.session.offer.export, Export::Head(_))
            && self.daemon.store().header().image_bytes == 0;
        let flags = |source: Source| {
            if context == Context::Depth {
                // The layer that has the block: none, the replica, or its image.
                match source {
                    Source::Hole => u64::from(owns_holes),
                    Source::Data | Source::Zeroed => 1,
                    Source::Image => 2,
                }
            } else {
                // The two bits are NBD's "hole" and "zero".
                match source {
                    Source::Data | Source::Image => 0,
                    Source::Hole | Source::Zeroed => 0b11,
                }
            }
        };

        let extents = self.daemon.store().extents(from..to).await?;
        Ok(extents.into_iter().map(|Extent { bytes, source }| (bytes, flags(source))).collect())
    }

    fn encode(&self, request: Request, result: io::Result<Buffer>) -> (Vec<u8>, Buffer) {
        let Request { kind, handle, from, bytes } = request;
        let result = result.map_err(|error| self.errno(&error));
        if !self.session.is_structured || !matches!(kind, Kind::Read | Kind::BlockStatus) {
            let error = result.as_ref().err().copied().unwrap_or(0);
            return (Reply { error, handle }.to_bytes().into(), result.unwrap_or_default());
        }

        let (kind, start, body) = match result {
            Err(errno) => (IS_ERROR | 1, [&errno.to_be_bytes()[..], &[0, 0]].concat(), Buffer::default()),
            Ok(status) if kind == Kind::BlockStatus => (BLOCK_STATUS, Vec::new(), status),
            Ok(data) if is_zero(&data) => {
                (HOLE, [&from.to_be_bytes()[..], &bytes.to_be_bytes()].concat(), Buffer::default())
            }
            Ok(data) => (DATA, from.to_be_bytes().into(), data),
        };
        ([map::last_chunk_header(kind, handle, start.len() + body.len()), start].concat(), body)
    }

    /// Maps an error to a code of `errno.h`.
    pub(super) fn errno(&self, error: &io::Error) -> Errno {
        if is_damage(error) {
            return DAMAGED;
        }
        if error.get_ref().is_some_and(|cause| cause.is::<Unverified>()) {
            return UNVERIFIED;
        }

        match error.kind() {
            io::ErrorKind::InvalidInput => INVALID,
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => NO_SPACE,
            // The base image is truncated, so end the daemon. Its next start restores the image, or reports the defect.
            io::ErrorKind::UnexpectedEof => {
                self.daemon.failure.replace(Some(error.to_string()));
                IO_ERROR
            }
            _ => {
                tracing::warn!(%error, "a request has failed");
                IO_ERROR
            }
        }
    }
}
