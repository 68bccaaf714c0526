//! Client sessions in the proxy. During a graceful handover, a session moves to the next member between two transactions.
//!
//! ```text
//!   log in ─▶ relay ──member hands over──▶ relay until idle ─▶ read the session's state from the engine
//!               ▲                                 ▲───────── state that cannot move ──────┤
//!               └── restore the state ◀── log in at the next member ◀─────────────────────┘
//! ```
//! Each client has its own connection to the engine: there is no pooling.
//!
//! # Guarantees
//! - No statement of a client is sent twice. A session moves only while no request and no transaction is open.
//! - A session with state that cannot move stays, and ends with its member. All sessions of a failed member end, too.
//! - Messages of any size pass through buffers of bounded size.

pub(crate) mod fuzz;
mod mysql;
mod postgres;
mod wire;

use std::{future::poll_fn, io, task::Poll, time::Duration};

use async_trait::async_trait;
use bytes::BytesMut;
use scp_model::database::Engine;
use tokio::time::{sleep, timeout};

use self::wire::Wire;
use crate::{
    reach::{ConnectionKind, Stream},
    route::{Leads, Route},
};

const LOGIN_WITHIN: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);
/// How long a handover waits for the client to pause. After that, the session moves to the next member
/// between any two transactions.
const PAUSE_WITHIN: Duration = Duration::from_millis(700);
/// Interval between attempts to move a session to the next member. An obstacle, such as a held lock, may have ended meanwhile.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// Time limit for moving a session. It is longer than a new client waits, because an idle session loses
/// nothing by waiting.
const MOVED_WITHIN: Duration = Duration::from_secs(30);
/// Time allowed for final messages, such as the reason for a refusal.
const CLOSED_WITHIN: Duration = Duration::from_secs(10);

/// The proxy's understanding of an engine's protocol, and its state for one session.
#[async_trait]
trait Protocol: Send {
    /// The size of the message that begins with these bytes, or `None` if there are too few to tell.
    fn size(head: &[u8]) -> Option<usize>;
    /// Forwards a message from the client. For a large message, only its beginning is passed in.
    fn request(&mut self, message: &[u8], to: &mut BytesMut) -> io::Result<()>;
    /// Forwards a message from the engine. For a large message, only its beginning is passed in.
    fn answer(&mut self, message: &[u8], to: &mut BytesMut) -> io::Result<()>;
    /// Whether no request is open, and the session has shown no state that cannot be moved.
    fn is_idle(&self) -> bool;
    /// Reads the session's state from the engine. Returns false if part of it cannot be moved.
    async fn save(&mut self, ends: &mut Ends) -> io::Result<bool>;
    /// Logs in to the engine and restores the saved session state. It can be repeated on a new connection.
    async fn restore(&mut self, ends: &mut Ends, route: &Route) -> io::Result<()>;
}

struct Ends {
    client: Wire,
    engine: Wire,
    leads: Leads,
    /// The kind of the next connection to an engine.
    kind: ConnectionKind,
}

/// Serves a client until it leaves, or its member is lost.
pub(crate) async fn serve(route: &Route, client: Box<dyn Stream>) -> io::Result<()> {
    let waiting = route.admit()?;
    let (leads, engine) = route.find_in_time().await?;
    let mut ends = Ends { client: Wire::new(client), engine: Wire::new(engine), leads, kind: route.wanted };
    let served = async {
        match route.engine()? {
            Engine::Postgres => {
                let session = await_login(route, leads, postgres::log_in(&mut ends, route)).await?;
                drop(waiting);
                ends.run(session, route).await
            }
            Engine::Mysql => {
                let session = await_login(route, leads, mysql::log_in(&mut ends, route)).await?;
                drop(waiting);
                ends.run(session, route).await
            }
        }
    };

    let served = served.await;
    drop(ends.engine);
    let _ = timeout(CLOSED_WITHIN, ends.client.close()).await;
    served
}

/// The reason for refusing a client without TLS. `options` are the ways to turn it on.
fn tls_required(options: &str) -> String {
    format!(
        "the public address of this database requires TLS: connect with {options}. For clients that cannot, its owner can run: \
         scpctl db public NAME --require-tls false"
    )
}

/// Waits for a login, until it times out or its member loses its role.
async fn await_login<T>(
    route: &Route,
    leads: Leads,
    login: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    route.while_leading(leads, async { timeout(LOGIN_WITHIN, login).await? }).await
}

impl Ends {
    async fn run(&mut self, mut session: impl Protocol, route: &Route) -> io::Result<()> {
        loop {
            let leads = self.leads;
            tokio::select! {
                ended = self.relay(&mut session, |_| false) => ended?,
                () = route.handover(leads) => {}
            }

            if let Err(error) = self.move_on(&mut session, route).await {
                if !self.client.has_ended {
                    tracing::warn!(database = %route.database, %error, "a session did not move, and is closed");
                }
                return Err(error);
            }
        }
    }

    async fn move_on(&mut self, session: &mut impl Protocol, route: &Route) -> io::Result<()> {
        route.while_leading(self.leads, self.relay_until_saved(session)).await?;
        timeout(MOVED_WITHIN, self.resume(session, route)).await?
    }

    /// Resumes the session on the next member, which may also hand over or lose the connection. Nothing from
    /// the client has been sent yet, so a retry is safe.
    async fn resume(&mut self, session: &mut impl Protocol, route: &Route) -> io::Result<()> {
        loop {
            self.connect(route).await;
            let leads = self.leads;
            match await_login(route, leads, session.restore(self, route)).await {
                Err(error) if is_lost_connection(&error) || !route.is_current(leads) => {
                    tracing::info!(database = %route.database, %error, "a session's move is retried");
                    sleep(PAUSE).await;
                }
                restored => return restored,
            }
        }
    }

    /// Connects to the next member. Disconnects from the old engine first, because a primary that hands over
    /// waits for that.
    async fn connect(&mut self, route: &Route) {
        self.engine = Wire::new(Box::new(tokio::io::empty()));
        let (leads, engine) = route.find(self.kind).await;
        self.leads = leads;
        self.engine = Wire::new(engine);
    }

    async fn relay_until_saved<P: Protocol>(&mut self, session: &mut P) -> io::Result<()> {
        loop {
            timeout(PAUSE_WITHIN, self.relay_until_pause(session)).await.unwrap_or(Ok(()))?;
            self.relay(session, P::is_idle).await?;
            if session.save(self).await? {
                return Ok(());
            }
            timeout(ASK_EVERY, self.relay(session, |_| false)).await.unwrap_or(Ok(()))?;
        }
    }

    /// Relays until the client pauses. A pause is the better moment to move the session, because a statement
    /// that immediately follows another may query its result.
    async fn relay_until_pause<P: Protocol>(&mut self, session: &mut P) -> io::Result<()> {
        loop {
            self.relay(session, P::is_idle).await?;
            let Ok(busy) = timeout(PAUSE, self.relay(session, |session| !session.is_idle())).await else {
                return Ok(());
            };
            busy?;
        }
    }

    /// Relays in both directions until `stops` returns true between two messages. It may be cancelled at any
    /// moment.
    async fn relay<P: Protocol>(&mut self, session: &mut P, stops: fn(&P) -> bool) -> io::Result<()> {
        let Self { client, engine, .. } = self;
        loop {
            engine.pass(P::size, &mut client.output, |message, to| session.answer(message, to))?;
            let is_stopping = stops(session) && client.is_between_messages() && engine.is_between_messages();
            if is_stopping && client.is_sent() {
                return Ok(());
            }

            client.pass(P::size, &mut engine.output, |message, to| session.request(message, to))?;
            if client.is_closed || engine.has_ended && client.is_sent() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }

            // The client has finished sending. Close only the direction towards the engine, because the
            // client may still be waiting for responses.
            if client.has_ended && engine.is_sent() && !engine.is_closed {
                engine.close().await?;
            }

            poll_fn(|context| {
                let mut has_progressed = client.poll_send(context) | engine.poll_send(context);
                // Return before reading more. Otherwise a fast client's next request would be forwarded
                // first, and the idle moment in which the session can move to another member would be missed.
                if is_stopping && has_progressed {
                    return Poll::Ready(());
                }
                has_progressed |= engine.has_room() && client.poll_receive(context);
                has_progressed |= client.has_room() && engine.poll_receive(context);
                if has_progressed { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
        }
    }
}

fn is_lost_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

fn malformed() -> io::Error {
    io::Error::other("a message is not of the engine's protocol")
}

/// Splits off a NUL-terminated string.
fn zero_ended(bytes: &[u8]) -> io::Result<(&[u8], &[u8])> {
    let end = bytes.iter().position(|byte| *byte == 0).ok_or_else(malformed)?;
    Ok((&bytes[..end], &bytes[end + 1..]))
}

/// Reads `N` bytes at offset `at`.
fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> io::Result<[u8; N]> {
    bytes.get(at..).and_then(<[u8]>::first_chunk).copied().ok_or_else(malformed)
}

fn xor(a: &[u8], b: &[u8]) -> Vec<u8> {
    a.iter().zip(b).map(|(a, b)| a ^ b).collect()
}

/// Compiles a pattern that matches SQL statements in any case and encoding.
pub(crate) fn pattern(text: &str) -> regex::bytes::Regex {
    let built = regex::bytes::RegexBuilder::new(text).case_insensitive(true).unicode(false).build();
    built.expect("our patterns are valid")
}
