//! A head's connection to one replica, reopened whenever it breaks.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use bytes::Bytes;
use scp_host::patience::timeout;
use scp_model::{Epoch, NodeId, ResourceId, volume::Mark};
use scp_replica_file::WitnessRecord;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter},
    net::UnixStream,
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{
    Event,
    host::Local,
    pending::{ALIVE_WITHIN, InFlight, Pending, STUCK_AFTER},
    unverified::Progress,
};
use crate::{
    copy,
    core::{Blocks, Command, Errno, Proof, Range, Ticket, UNVERIFIED},
    daemon::direct::{Direct, Outcome},
    gate, marks,
    nbd::{
        self, Kind, Reply, Request,
        checksums::{Checksums, NUMBERS_MAX},
        client,
        map::Allocation,
    },
    paths::Paths,
};

/// Delay between connection attempts. Most interruptions are over by then.
const PAUSE: Duration = Duration::from_millis(50);
/// Pause before a replica whose disk is full is tried again.
const FULL_PAUSE: Duration = Duration::from_millis(500);
/// Timeout for TCP and TLS. Opening the replica also waits for its disk, and has [`STUCK_AFTER`].
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// Interval between queries for a replica's damaged blocks, long enough to repair the blocks from one query.
const DAMAGE_INTERVAL: Duration = Duration::from_secs(2);
const BUFFER_BYTES: usize = 256 << 10;

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// A request to send to a replica.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) ticket: Ticket,
    pub(super) kind: Kind,
    pub(super) range: Range,
    /// The data to write.
    pub(super) bytes: Bytes,
    /// The flush number (mark) that the replica stores after this flush.
    pub(super) mark: Option<Mark>,
    /// The recipient of the response, if not the core.
    pub(super) caller: Option<oneshot::Sender<Result<Bytes, Errno>>>,
}

impl Sent {
    pub(super) fn new(ticket: Ticket, command: Command, bytes: Bytes, mark: Option<Mark>) -> Self {
        let (kind, range) = match command {
            Command::Read(range) => (Kind::Read, range),
            // Send a write of only zeros as a zero request, which takes no space.
            Command::Write(range) if scp_replica_file::is_zero(&bytes) => (Kind::Zero, range),
            Command::Write(range) => (Kind::Write, range),
            Command::Zero(range) => (Kind::Zero, range),
            Command::Flush => (Kind::Flush, Range { from: 0, to: 0 }),
        };
        Self { ticket, kind, range, bytes, mark, caller: None }
    }

    /// Records the request as pending.
    fn record_pending(self, in_flight: &InFlight) -> io::Result<(Request, Bytes)> {
        let ticket = self.ticket;
        let kind = self.kind;
        let range = self.range;
        let bytes = self.bytes.clone();

        let length = u32::try_from(range.bytes()).map_err(io::Error::other)?;
        let has_data = matches!(kind, Kind::Read | Kind::Checksum | Kind::Entries);
        let expected = if has_data { length as usize } else { 0 };
        in_flight
            .lock()
            .pending
            .insert(ticket, Pending { since: Instant::now(), length: expected, request: self });
        in_flight.begun.notify_one();
        Ok((Request { kind, handle: ticket, from: range.from, bytes: length }, bytes))
    }
}

enum Data {
    Socket(Box<dyn Stream>),
    Direct(Direct),
}

/// The connections to one replica.
struct Connection {
    data: Data,
    /// Connection for pinging the replica's server, if that is another node.
    ping: Option<Box<dyn Stream>>,
    /// Connection over which the replica is told to store marks (flush numbers).
    marks: Box<dyn Stream>,
    /// Size of the replica, in bytes.
    size: u64,
    proof: Proof,
    witnesses: WitnessRecord,
}

/// A replica's location, and the head that connects to it.
#[derive(Debug, Clone)]
pub(super) struct Link {
    pub(super) node: NodeId,
    pub(super) me: NodeId,
    pub(super) address: SocketAddr,
    pub(super) volume: ResourceId,
    pub(super) epoch: Epoch,
    pub(super) paths: Paths,
    pub(super) local: Local,
    pub(super) identity: PathBuf,
}

impl Link {
    /// Maintains the link until the event receiver is gone.
    pub(super) async fn maintain(self, events: mpsc::UnboundedSender<Event>) {
        let mut last_logged = String::new();
        let mut switched = None;
        loop {
            let (sender, sent) = mpsc::unbounded_channel();
            let in_flight = InFlight::default();
            let opened = match switched.take() {
                Some(connection) => Ok(connection),
                None => self.open_in_time().await,
            };
            let why = match opened {
                Ok(connection) => {
                    let Connection { size, proof, witnesses, .. } = connection;
                    let connected = Event::Connected { node: self.node, sender, size, proof, witnesses };
                    if events.send(connected).is_err() {
                        return;
                    }

                    tracing::info!(node = %self.node, ?proof, "connected to a copy");
                    let ended = self.exchange(connection, sent, &in_flight, &events).await;
                    if ended.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::TimedOut) {
                        switched = self.await_switch().await;
                    }

                    if switched.is_some() {
                        continue;
                    }
                    if events.send(Event::Lost { node: self.node }).is_err() {
                        return;
                    }

                    match ended {
                        Ok(()) => "it is not needed any more".into(),
                        Err(error) => error.to_string(),
                    }
                }
                Err(error) => error.to_string(),
            };

            if events.is_closed() {
                return;
            }

            if why != last_logged {
                tracing::warn!(node = %self.node, %why, "not connected to a copy");
                last_logged = why;
            }

            let pause = if in_flight.lock().is_full { FULL_PAUSE } else { PAUSE };
            tokio::time::sleep(pause).await;
        }
    }

    /// Reconnects if the replica has announced a planned interruption. Meanwhile it counts as slow, not as
    /// lost, so it stays in sync.
    async fn await_switch(&self) -> Option<Connection> {
        let is_announced = async {
            if self.node == self.me {
                return self.paths.switching(self.volume).metadata().map(drop);
            }
            let mut stream = self.connect_tls().await?;
            stream.write_all(format!("switching {}\n", self.volume).as_bytes()).await?;
            stream.flush().await?;
            gate::answer(&mut stream).await
        };
        timeout(ALIVE_WITHIN, is_announced).await.ok()?.ok()?;

        let reopened = async {
            loop {
                match self.open_in_time().await {
                    Ok(connection) => return connection,
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            }
        };
        timeout(STUCK_AFTER, reopened).await.ok()
    }

    async fn open_in_time(&self) -> io::Result<Connection> {
        timeout(STUCK_AFTER, Box::pin(self.open()))
            .await
            .map_err(|_| io::Error::other("it does not answer"))?
    }

    async fn request_open(&self, stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
        stream.write_all(format!("open {} {}\n", self.volume, self.epoch.0).as_bytes()).await?;
        stream.flush().await?;
        gate::answer(stream).await
    }

    async fn connect_tls(&self) -> io::Result<impl Stream + use<>> {
        let reached =
            timeout(CONNECT_WITHIN, Box::pin(gate::reach(&self.identity, self.node, self.address))).await;
        reached.map_err(|_| io::Error::other("its server does not answer"))?
    }

    async fn open(&self) -> io::Result<Connection> {
        let export = copy::export_of(self.epoch);
        let ((data, size), ping) = if self.node == self.me {
            self.request_open(&mut self.gateway().await?).await?;
            (self.open_local(&export).await?, None)
        } else {
            let mut data = self.gateway().await?;
            self.request_open(&mut data).await?;
            let mut ping = self.gateway().await?;
            ping.write_all(b"ping\n").await?;
            ping.flush().await?;
            let size = client::open(&mut data, &export).await?;
            ((Data::Socket(data), size), Some(ping))
        };

        // Request the proof (the replica's report of what data it holds) last. If the storage daemon is
        // replaced in between, the data connection breaks, so it is never used with another daemon's proof.
        let mut marks = self.gateway().await?;
        let marks::Greeting { proof, witnesses } =
            marks::request_proof(&mut marks, self.volume, self.epoch).await?;
        Ok(Connection { data, ping, marks, size, proof, witnesses })
    }

    /// Opens the local replica, and also returns its size.
    async fn open_local(&self, export: &str) -> io::Result<(Data, u64)> {
        if let Some(connector) = self.local.get()
            && let Some(direct) = connector.connect(export).await
        {
            let size = direct.size;
            return Ok((Data::Direct(direct), size));
        }

        let mut data = UnixStream::connect(self.paths.copy_socket(self.volume)).await?;
        nbd::enlarge_buffer(&data);
        let size = client::open(&mut data, export).await?;
        Ok((Data::Socket(Box::new(data)), size))
    }

    async fn allocation(&self) -> io::Result<Allocation> {
        Allocation::read(|| self.open_extra_connection(), &copy::export_of(self.epoch)).await
    }

    /// Returns `None` if the replica cannot be compared by checksums.
    pub(super) async fn checksums(&self) -> io::Result<Option<Checksums<Box<dyn Stream>>>> {
        Checksums::open_to_compare(self.open_extra_connection().await?, &copy::export_of(self.epoch)).await
    }

    pub(super) async fn damage(&self, offset: u64) -> io::Result<Vec<u64>> {
        let stream = self.open_extra_connection().await?;
        Checksums::open(stream, &copy::export_of(self.epoch)).await?.damage(offset).await
    }

    /// Repeatedly lists the replica's damaged blocks for the head to repair.
    pub(super) async fn list_damage(self, events: mpsc::UnboundedSender<Event>) {
        let mut offset = 0;
        loop {
            // Treat errors as an empty list, because the main connection already reports an unreachable replica.
            let listed = timeout(STUCK_AFTER, self.damage(offset)).await;
            let offsets = listed.ok().and_then(Result::ok).unwrap_or_default();

            // Continue after a full list, and start over after a shorter one.
            offset = offsets.get(NUMBERS_MAX as usize - 1).map_or(0, |last| last + 1);
            if events.send(Event::Damaged { node: self.node, offsets }).is_err() {
                return;
            }
            tokio::time::sleep(DAMAGE_INTERVAL).await;
        }
    }

    /// Opens a connection to the replica in addition to the one for writes.
    async fn open_extra_connection(&self) -> io::Result<Box<dyn Stream>> {
        if self.node == self.me {
            return Ok(Box::new(UnixStream::connect(self.paths.copy_socket(self.volume)).await?));
        }

        let mut stream = self.connect_tls().await?;
        stream.write_all(format!("look {} {}\n", self.volume, self.epoch.0).as_bytes()).await?;
        stream.flush().await?;
        gate::answer(&mut stream).await?;
        Ok(Box::new(stream))
    }

    async fn gateway(&self) -> io::Result<Box<dyn Stream>> {
        if self.node == self.me {
            return Ok(Box::new(UnixStream::connect(self.paths.gate_socket()).await?));
        }
        Ok(Box::new(self.connect_tls().await?))
    }

    /// Passes requests and answers until the connection breaks, or the head has dropped its sender.
    async fn exchange(
        &self,
        Connection { data, ping, marks, .. }: Connection,
        sent: mpsc::UnboundedReceiver<Sent>,
        in_flight: &InFlight,
        events: &mpsc::UnboundedSender<Event>,
    ) -> io::Result<()> {
        let (flushed, to_mark) = mpsc::unbounded_channel();
        let complete = |(ticket, result): Outcome| {
            in_flight.lock().record(ticket, result.as_ref().err().copied());
            let mark = in_flight.lock().pending.get(&ticket).and_then(|pending| pending.request.mark);
            if result.is_ok()
                && let Some(mark) = mark
            {
                return flushed.send((ticket, mark)).map_err(io::Error::other);
            }

            let node = self.node;
            // Ignore send errors: a head that has ended has also dropped its sender, which ends this
            // connection.
            match in_flight.lock().pending.remove(&ticket).map(|pending| pending.request) {
                Some(Sent { caller: Some(caller), .. }) => drop(caller.send(result)),
                Some(request) if matches!(result, Err(UNVERIFIED)) => {
                    drop(events.send(Event::Unverified(Progress::Refused { node, request })));
                }
                Some(_) | None => drop(events.send(Event::Answered { node, ticket, result })),
            }

            Ok(())
        };

        let transfer = async {
            match data {
                Data::Direct(direct) => pass_directly(direct, sent, in_flight, complete).await,
                Data::Socket(stream) => {
                    let (from, to) = tokio::io::split(stream);
                    tokio::select! {
                        ended = write(to, sent, in_flight) => ended,
                        ended = read(from, in_flight, complete) => ended,
                    }
                }
            }
        };

        tokio::select! {
            ended = transfer => ended,
            ended = self.store_marks(marks, in_flight, events, to_mark) => ended,
            ended = in_flight.watch(ping) => ended.map_err(|error| io::Error::new(io::ErrorKind::TimedOut, error)),
        }
    }

    /// Has the replica store the number (mark) of each numbered flush, and only then reports that flush as
    /// complete. The guest's requests do not wait for this.
    async fn store_marks(
        &self,
        mut marks: Box<dyn Stream>,
        in_flight: &InFlight,
        events: &mpsc::UnboundedSender<Event>,
        mut flushed: mpsc::UnboundedReceiver<(Ticket, Mark)>,
    ) -> io::Result<()> {
        while let Some((ticket, mark)) = flushed.recv().await {
            marks::store(&mut marks, mark).await?;
            in_flight.lock().record(ticket, None);
            in_flight.lock().pending.remove(&ticket);
            if events.send(Event::Answered { node: self.node, ticket, result: Ok(Bytes::new()) }).is_err() {
                break;
            }
        }
        Ok(())
    }
}

async fn pass_directly(
    mut direct: Direct,
    mut sent: mpsc::UnboundedReceiver<Sent>,
    in_flight: &InFlight,
    complete: impl Fn(Outcome) -> io::Result<()>,
) -> io::Result<()> {
    let closed = || io::Error::other("the replica in this process has closed the connection");
    loop {
        tokio::select! {
            next = sent.recv() => match next {
                Some(next) => direct.requests.send(next.record_pending(in_flight)?).map_err(|_| closed())?,
                None => return Ok(()),
            },
            outcome = direct.outcomes.recv() => complete(outcome.ok_or_else(closed)?)?,
        }
    }
}

async fn read(
    from: impl AsyncRead + Unpin,
    in_flight: &InFlight,
    complete: impl Fn(Outcome) -> io::Result<()>,
) -> io::Result<()> {
    let mut from = BufReader::with_capacity(BUFFER_BYTES, from);
    loop {
        let Reply { error, handle: ticket } = Reply::read(&mut from).await?;
        let length = in_flight.lock().pending.get(&ticket).map(|pending| pending.length);
        let length = length.ok_or_else(|| io::Error::other("it answers what nobody asked"))?;
        let mut bytes = vec![0; if error == 0 { length } else { 0 }];
        from.read_exact(&mut bytes).await?;
        complete((ticket, if error == 0 { Ok(bytes.into()) } else { Err(error as Errno) }))?;
    }
}

async fn write(
    to: impl AsyncWrite + Unpin,
    mut sent: mpsc::UnboundedReceiver<Sent>,
    in_flight: &InFlight,
) -> io::Result<()> {
    let mut to = BufWriter::with_capacity(BUFFER_BYTES, to);
    while let Some(next) = sent.recv().await {
        let mut next = Some(next);
        while let Some(one) = next {
            let (request, bytes) = one.record_pending(in_flight)?;
            to.write_all(&request.to_bytes()).await?;
            if request.kind.has_payload() {
                to.write_all(&bytes).await?;
            }
            next = sent.try_recv().ok();
        }

        to.flush().await?;
    }

    let _ = to.write_all(&Request { kind: Kind::Disconnect, handle: 0, from: 0, bytes: 0 }.to_bytes()).await;
    to.flush().await
}

/// Blocks in which two replicas may differ. Writes that arrive meanwhile go to both.
pub(super) async fn compare(one: Link, other: Link) -> io::Result<Blocks> {
    if let Some(mut own) = one.checksums().await?
        && let Some(mut others) = other.checksums().await?
    {
        return own.differences(&mut others).await;
    }
    let allocation = one.allocation().await?;
    Ok(allocation.differences(&other.allocation().await?))
}

/// The address of a node's gateway.
pub(super) fn gate_address(address: IpAddr, port: u16) -> SocketAddr {
    SocketAddr::new(address, port)
}

const _: () = assert!(nbd::REQUEST_BYTES_MAX as usize >= BUFFER_BYTES);
