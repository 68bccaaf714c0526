//! Incoming connections: which peers are accepted, and which requests they may make.

use std::{pin::Pin, sync::Arc, task, time::Duration};

use bytes::Bytes;
use scp_model::PROTOCOL;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::{
    city,
    join::server,
    lane::Lane,
    mesh::Shared,
    peer::{CloseCode, Link, Peer, retire},
    tls::{ALPN_CITY, ALPN_JOIN, Standing},
    transport::{Duplex, Refusal, RefusalKind},
    wire::{self, Hello, Kind, PREAMBLE_BYTES, Preamble, WireError},
};

/// Maximum handshakes in progress. Each costs two signatures (some 100 µs); a whole city reconnecting at once
/// is served within a second, and a flood cannot take more than this.
const HANDSHAKES_MAX: usize = 256;
/// With this many handshakes pending, a dialer must first validate its source address by answering a QUIC
/// Retry.
const HANDSHAKES_UNPROVEN_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum concurrent unauthenticated peers: a rack of servers joining together.
const STRANGERS_MAX: usize = 64;
/// Maximum links with nodes of other cities: a few from each node of each partner.
const CITIES_MAX: usize = 512;
/// Grace period beyond the caller's deadline, so that the caller's own timer fires first and it reports a
/// timeout rather than a broken stream.
const DEADLINE_GRACE: Duration = Duration::from_secs(1);
/// Time limit for a caller to send its request after opening a stream.
const OPENING_TIMEOUT: Duration = Duration::from_secs(10);

/// Accepts connections until the endpoint is closed.
pub(crate) async fn accept(shared: Arc<Shared>) {
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let guests =
        Arc::new(Guests { strangers: Semaphore::new(STRANGERS_MAX), cities: Semaphore::new(CITIES_MAX) });
    while let Some(incoming) = shared.endpoint.accept().await {
        let pending = HANDSHAKES_MAX - handshakes.available_permits();
        if pending >= HANDSHAKES_UNPROVEN_MAX && !incoming.remote_address_validated() {
            // Ignore the error: it occurs only if the dialer has already answered a retry, which validates
            // its address.
            let _ = incoming.retry();
            continue;
        }

        let Ok(permit) = handshakes.clone().try_acquire_owned() else {
            incoming.refuse();
            continue;
        };
        shared.spawn(greet(shared.clone(), incoming, permit, guests.clone()));
    }
}

/// Limits on connections of peers that are not members.
struct Guests {
    strangers: Semaphore,
    cities: Semaphore,
}

async fn greet(
    shared: Arc<Shared>,
    incoming: quinn::Incoming,
    handshake: OwnedSemaphorePermit,
    guests: Arc<Guests>,
) {
    let Ok(connecting) = incoming.accept() else { return };
    let Ok(Ok(connection)) = timeout(HANDSHAKE_TIMEOUT, connecting).await else { return };
    drop(handshake);

    match alpn(&connection).as_deref() {
        Some(ALPN_JOIN) => match guests.strangers.try_acquire() {
            Ok(_permit) => server::serve(&shared, &connection).await,
            Err(_) => connection.close(CloseCode::Busy.number().into(), b"too many servers join at once"),
        },
        Some(ALPN_CITY) => match guests.cities.try_acquire() {
            Ok(_permit) => city::serve(&shared, connection).await,
            Err(_) => connection.close(CloseCode::Busy.number().into(), b"too many cities are connected"),
        },
        Some(_) | None => admit_member(&shared, connection).await,
    }
}

async fn admit_member(shared: &Arc<Shared>, connection: quinn::Connection) {
    match shared.judge(&connection) {
        Ok((facts, standing)) => welcome(shared, Link::new(connection, facts, false, standing)).await,
        Err(outsider) => {
            tracing::info!(address = %connection.remote_address(), why = %outsider, "connection refused");
            connection.close(CloseCode::NotAMember.number().into(), outsider.to_string().as_bytes());
        }
    }
}

fn alpn(connection: &quinn::Connection) -> Option<Vec<u8>> {
    let data = connection.handshake_data()?;
    data.downcast::<quinn::crypto::rustls::HandshakeData>().ok()?.protocol
}

async fn welcome(shared: &Arc<Shared>, link: Arc<Link>) {
    let hello = Hello {
        protocol: PROTOCOL,
        clock: shared.ports.clock.now(),
        renew_only: link.standing == Standing::RenewOnly,
    };

    let send_hello = async {
        let frame = scp_codec::encode(wire::VERSION, &hello).map_err(std::io::Error::other)?;
        let mut stream = link.connection.open_uni().await?;
        AsyncWriteExt::write_all(&mut stream, &frame).await?;
        stream.finish().map_err(std::io::Error::from)
    };

    if !matches!(timeout(HANDSHAKE_TIMEOUT, send_hello).await, Ok(Ok(()))) {
        return;
    }

    let peer = shared.peer(link.peer);
    if let Some(loser) = peer.adopt(link.clone()) {
        shared.spawn(retire(loser));
    }
    serve(shared.clone(), peer, link).await;
}

/// Serves a member's connection until it ends. Both ends of a connection run this.
pub(crate) async fn serve(shared: Arc<Shared>, peer: Arc<Peer>, link: Arc<Link>) {
    tokio::join!(
        accept_requests(&shared, &peer, &link),
        accept_messages(&shared, &peer, &link),
        receive_datagrams(&shared, &link)
    );
}

async fn accept_requests(shared: &Arc<Shared>, peer: &Arc<Peer>, link: &Arc<Link>) {
    while let Ok((send, receive)) = link.connection.accept_bi().await {
        shared.spawn(serve_request(shared.clone(), peer.clone(), link.clone(), (send, receive)));
    }
}

type Streams = (quinn::SendStream, quinn::RecvStream);

async fn serve_request(shared: Arc<Shared>, peer: Arc<Peer>, link: Arc<Link>, mut streams: Streams) {
    let used = link.enter();
    let (send, receive) = &mut streams;
    let opening = timeout(OPENING_TIMEOUT, read_opening(&peer, &link, receive));
    let opened = match opening.await {
        Ok(Ok(opened)) => opened,
        Ok(Err(refusal)) => return refuse(streams, &refusal).await,
        Err(_) => return give_up(streams),
    };

    let Opened { preamble, body, permit, room: _room } = opened;
    let deadline = preamble.deadline + DEADLINE_GRACE;

    // An error means that the caller is gone.
    let _ = send.set_priority(preamble.lane.priority());
    match preamble.kind {
        Kind::Request => {
            // The caller would not read a response after the deadline.
            let answering = shared.ports.service.answer(link.peer, preamble.lane, body);
            let Ok(answer) = timeout(deadline, answering).await else { return give_up(streams) };
            let answer = wire::bounded_answer(preamble.lane, answer);
            reply(send, answer.as_deref()).await;
            let _ = send.finish();
        }
        Kind::Stream => {
            let accepting = shared.ports.service.stream(link.peer, body);
            let Ok(accepted) = timeout(deadline, accepting).await else { return give_up(streams) };
            match accepted {
                Ok(handler) => {
                    reply(send, Ok(&[])).await;
                    handler(duplex(streams, Arc::new((permit, used)))).await;
                }
                Err(refusal) => refuse(streams, &refusal).await,
            }
        }
    }
}

/// A request that was read and may be served.
struct Opened {
    preamble: Preamble,
    body: Bytes,
    permit: OwnedSemaphorePermit,
    /// The body's share of the connection's memory limit for requests.
    room: OwnedSemaphorePermit,
}

async fn read_opening(
    peer: &Arc<Peer>,
    link: &Arc<Link>,
    receive: &mut quinn::RecvStream,
) -> Result<Opened, Refusal> {
    let invalid = |error: WireError| Refusal::new(RefusalKind::Invalid, error.to_string());
    let mut bytes = [0; PREAMBLE_BYTES];
    AsyncReadExt::read_exact(receive, &mut bytes).await.map_err(|error| invalid(error.into()))?;

    let preamble = Preamble::decode(bytes).map_err(invalid)?;
    check_allowed(link.standing, preamble)?;

    let serving = match preamble.kind {
        Kind::Request => peer.serving(preamble.lane),
        Kind::Stream => peer.streams_in.clone(),
    };

    let busy =
        |_| Refusal::new(RefusalKind::Busy, format!("too much of lane {:?} is in progress", preamble.lane));
    let permit = serving.try_acquire_owned().map_err(busy)?;
    let header = wire::read_header(receive, preamble.lane.limits().bytes_max).await.map_err(invalid)?;
    let kib = u32::try_from(header.length.div_ceil(1024)).unwrap_or(u32::MAX);
    let room = link
        .inflight_kib
        .clone()
        .acquire_many_owned(kib)
        .await
        .map_err(|_| Refusal::new(RefusalKind::Busy, "the connection is closing"))?;

    let body = wire::read_payload(receive, header).await.map_err(invalid)?;
    Ok(Opened { preamble, body: body.into(), permit, room })
}

/// Checks whether a peer with these rights (full member, or certificate renewal only) may send requests on the channel.
fn check_allowed(standing: Standing, preamble: Preamble) -> Result<(), Refusal> {
    let forbidden = |why: &str| Err(Refusal::new(RefusalKind::Forbidden, why));
    match (preamble.lane, standing, preamble.kind) {
        (Lane::Renew, _, Kind::Request) => Ok(()),
        (_, Standing::RenewOnly, _) => {
            forbidden("the certificate has expired: only the renew lane is open until it is renewed")
        }
        (Lane::Bulk, Standing::Full, _)
        | (Lane::Raft | Lane::Forward | Lane::Probe, Standing::Full, Kind::Request) => Ok(()),
        (Lane::Join, Standing::Full, _) => forbidden("the join lane is for strangers"),
        (Lane::Gossip, Standing::Full, _) => forbidden("the gossip lane carries messages only"),
        (Lane::Raft | Lane::Forward | Lane::Probe | Lane::Renew, Standing::Full, Kind::Stream) => {
            forbidden("streams belong on the bulk lane")
        }
    }
}

async fn reply(send: &mut quinn::SendStream, answer: Result<&[u8], &Refusal>) {
    // An error means that the caller is gone.
    if let Ok(bytes) = wire::answer_bytes(answer) {
        let _ = send.write_all(&bytes).await;
    }
}

async fn refuse(mut streams: Streams, refusal: &Refusal) {
    let (send, receive) = &mut streams;
    // Tell the caller to stop sending the rest of the request.
    let _ = receive.stop(0u32.into());
    reply(send, Err(refusal)).await;
    let _ = send.finish();
}

/// Resets the stream, to tell the caller that no response will come. A stream that is merely dropped would
/// look like an empty response.
fn give_up(mut streams: Streams) {
    let (send, _) = &mut streams;
    // An error means that the caller is gone already.
    let _ = send.reset(0u32.into());
}

async fn accept_messages(shared: &Arc<Shared>, peer: &Arc<Peer>, link: &Arc<Link>) {
    while let Ok(stream) = link.connection.accept_uni().await {
        if link.standing != Standing::Full {
            continue;
        }

        // Drop the stream if the peer is at its limit. Gossip tolerates lost messages.
        let Ok(permit) = peer.serving(Lane::Gossip).try_acquire_owned() else { continue };
        let from = link.peer;
        let task_shared = shared.clone();
        shared.spawn(async move {
            if let Ok(Ok((lane, message))) = timeout(OPENING_TIMEOUT, read_message(stream)).await {
                task_shared.deliver(from, lane, message);
            }
            drop(permit);
        });
    }
}

async fn read_message(mut stream: quinn::RecvStream) -> Result<(Lane, Bytes), WireError> {
    let code = stream.read_u8().await?;
    let lane = Lane::from_code(code).filter(|lane| lane.is_one_way()).ok_or(WireError::Lane(code))?;
    let payload = wire::read_frame(&mut stream, lane.limits().bytes_max).await?;
    Ok((lane, payload.into()))
}

async fn receive_datagrams(shared: &Arc<Shared>, link: &Arc<Link>) {
    while let Ok(mut datagram) = link.connection.read_datagram().await {
        let is_probe = datagram.first() == Some(&Lane::Probe.code());
        if is_probe && link.standing == Standing::Full {
            shared.deliver(link.peer, Lane::Probe, datagram.split_off(1));
        }
    }
}

/// Combines a send and a receive stream into a `Duplex`. The guards in `held`, such as permits, are released
/// when both halves are dropped.
pub(crate) fn duplex<T: Send + Sync + 'static>(streams: Streams, held: Arc<T>) -> Duplex {
    let (send, receive) = streams;
    Duplex {
        reader: Box::new(Held { stream: receive, _held: held.clone() }),
        writer: Box::new(Held { stream: send, _held: held }),
    }
}

/// A stream that keeps a value, such as a permit, alive until the stream is dropped.
struct Held<S, T> {
    stream: S,
    _held: Arc<T>,
}

impl<S: AsyncRead + Unpin, T> AsyncRead for Held<S, T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> task::Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin, T> AsyncWrite for Held<S, T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        buf: &[u8],
    ) -> task::Poll<std::io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> task::Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
