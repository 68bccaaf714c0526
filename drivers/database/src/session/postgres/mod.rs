//! PostgreSQL sessions. Settings, the role and prepared statements move to the next member.
//!
//! A cancel request ends a commit's wait for a replica, and the engine then reports success. The client must not take that for
//! a durable commit, so it gets a fatal error instead.

mod bound;
mod login;
mod scram;
mod stock;

use std::{io, sync::LazyLock};

use async_trait::async_trait;
use bytes::{BufMut, BytesMut};
use regex::bytes::Regex;

use self::login::Login;
pub(super) use self::login::log_in;
use super::{Ends, Protocol, bytes_at, malformed, pattern, wire::HEAD_BYTES};
use crate::{
    gate::Gate,
    route::{Alias, Route},
};

/// Types of the messages that a client sends.
mod frontend {
    pub(super) const BIND: u8 = b'B';
    pub(super) const CLOSE: u8 = b'C';
    pub(super) const DESCRIBE: u8 = b'D';
    pub(super) const EXECUTE: u8 = b'E';
    pub(super) const FUNCTION_CALL: u8 = b'F';
    pub(super) const PARSE: u8 = b'P';
    pub(super) const QUERY: u8 = b'Q';
    pub(super) const SYNC: u8 = b'S';
    pub(super) const TERMINATE: u8 = b'X';
}

/// Types of the messages that the engine sends. Some letters mean something else in `frontend`.
mod backend {
    pub(super) const COMMAND_COMPLETE: u8 = b'C';
    pub(super) const DATA_ROW: u8 = b'D';
    pub(super) const ERROR: u8 = b'E';
    pub(super) const NOTICE: u8 = b'N';
    pub(super) const NOTIFICATION: u8 = b'A';
    pub(super) const READY_FOR_QUERY: u8 = b'Z';
}

/// A message's body follows its type (one byte) and its length (four bytes).
const BODY_OFFSET: usize = 5;
/// The transaction status in a `ReadyForQuery` outside a transaction.
const STATUS_IDLE: u8 = b'I';

/// Pattern for SQL that may set a custom setting, such as `app.tenant`. The engine does not list custom
/// settings, so such a session cannot move. The syntax works in both the engine's regular expressions and
/// ours.
///
/// The alternatives match a `SET` of a dotted name, a `SET` that is assembled in a string, and a `set_config`
/// whose name is dotted or computed.
const OWN_SETTING: &str = concat!(
    r#"(^|\W)set([\s"]|session\s|/\*([^*]|\*[^/])*\*/|--[^\n]*\n)+[^\s=.,;']+\s*\.[\s"]*[^\s=,;']+\s*(=|\sto\W|/\*|--)"#,
    r"|'\s*set\s+(session\s+)?[%']",
    r#"|set_config"?\s*\(\s*([^'\s]|'[^']*(\.|'\s*\|))"#,
);
/// Matches a setting that lasts only for its transaction.
const LOCAL_SETTING: &str = r"set_config\s*\([^(),]*,[^(),]*,\s*true\s*\)";

fn sets_custom_setting(text: &[u8]) -> bool {
    static PATTERNS: LazyLock<[Regex; 2]> = LazyLock::new(|| [OWN_SETTING, LOCAL_SETTING].map(pattern));
    let [own, local] = &*PATTERNS;
    own.is_match(text) && own.is_match(&local.replace_all(text, b""))
}

/// Lists a session's state as rows of kind, name, text and parameter types. The kind is `setting`, `sql` (from
/// `PREPARE`), `parse` (from a `Parse` message), or `pinned` if the session cannot move.
const STATE_QUERY: &str = include_str!("state.sql");
/// The name under which the proxy prepares its own statements. Using a name leaves the client's unnamed statement intact.
const PROXY_STATEMENT_NAME: &[u8] = b"scp:proxy\0";
/// A session that has more than this in settings and statements is closed.
const SAVED_BYTES_MAX: usize = 16 << 20;

/// The fields of the error for a commit that may be on the primary alone. 08007: `transaction_resolution_unknown`.
const UNCONFIRMED: &[u8] =
    b"SFATAL\0VFATAL\0C08007\0Mthe commit was cancelled before a replica had confirmed it\0\
    DThe transaction may or may not survive a failover.\0HReconnect, and check whether it took effect.\0\0";

type Row = Vec<Vec<u8>>;

pub(super) struct Session {
    login: Login,
    /// The key with which the client cancels a statement.
    alias: Alias,
    traffic: Traffic,
    /// The rows of [`STATE_QUERY`], kept from `save` until `restore` succeeds.
    saved: Vec<Row>,
    /// Set if the client's login and database stand for those of an application's binding.
    gate: Option<Gate>,
    /// The client's user name, if the session is that of the binding's user.
    stated_user: Option<String>,
}

/// Session state derived from the messages.
#[derive(Default)]
struct Traffic {
    /// Number of requests that `ReadyForQuery` has not answered. It may be too high, because the engine
    /// ignores a `Sync` during `COPY`, but never too low.
    open_requests: u64,
    /// The client has sent extended-query messages, but not yet the `Sync` that ends them.
    lacks_sync: bool,
    is_in_transaction: bool,
    /// The session cannot move: it may have set a custom setting, or sent a statement too long to inspect.
    is_pinned: bool,
    /// A cancel request was sent for the open request, and the engine has not answered it with an error.
    is_cancelled: bool,
    /// The `Parse` message of the unnamed prepared statement. The proxy saves it, because the engine lists only named statements.
    unnamed: Vec<u8>,
}

impl Traffic {
    fn request(&mut self, message: &[u8]) {
        let kind = message[0];
        let body = &message[BODY_OFFSET..];

        match kind {
            // The engine answers each of these with `ReadyForQuery`.
            frontend::QUERY | frontend::SYNC | frontend::FUNCTION_CALL => {
                self.open_requests += 1;
                self.lacks_sync = false;
            }
            // These need a `Sync` after them.
            frontend::PARSE | frontend::BIND | frontend::EXECUTE | frontend::DESCRIBE | frontend::CLOSE => {
                self.lacks_sync = true
            }
            _ => {}
        }

        if matches!(kind, frontend::QUERY | frontend::PARSE) && !self.is_pinned {
            self.is_pinned = message.len() >= HEAD_BYTES || sets_custom_setting(body);
        }

        // A `Parse` without a name replaces the unnamed statement. A `Query`, or a `Close` of it, removes it.
        match (kind, body) {
            (frontend::PARSE, [0, ..]) => message.clone_into(&mut self.unnamed),
            (frontend::QUERY, _) | (frontend::CLOSE, b"S\0") => self.unnamed.clear(),
            _ => {}
        }
    }

    /// Whether a message of the engine reports a commit whose wait for a replica was cancelled.
    fn is_unconfirmed_commit(&self, message: &[u8]) -> bool {
        let mut fields = message[BODY_OFFSET..].split(|byte| *byte == 0);
        match message[0] {
            // Match the name of the routine that raises the warning, because SQL could imitate the warning's
            // text.
            backend::NOTICE => fields.any(|field| field == b"RSyncRepWaitForLSN"),
            // With `client_min_messages = error` the engine sends no warning, so treat any commit after a cancel
            // request as unconfirmed. Read queries are exempt: they may have finished before the cancel arrived.
            backend::COMMAND_COMPLETE if self.is_cancelled => {
                let tag = fields.next().unwrap_or_default();
                let is_query =
                    ["SELECT", "SHOW", "FETCH"].iter().any(|word| tag.starts_with(word.as_bytes()));
                tag == b"COMMIT" || (!self.is_in_transaction && !is_query)
            }
            _ => false,
        }
    }

    fn answer(&mut self, message: &[u8]) {
        if matches!(message[0], backend::ERROR | backend::READY_FOR_QUERY) {
            self.is_cancelled = false;
        }
        if let [backend::READY_FOR_QUERY, _, _, _, _, status] = message {
            self.open_requests = self.open_requests.saturating_sub(1);
            self.is_in_transaction = *status != STATUS_IDLE;
        }
    }

    fn is_idle(&self) -> bool {
        self.open_requests == 0 && !self.lacks_sync && !self.is_in_transaction && !self.is_pinned
    }
}

/// Creates a session that is already logged in, because a fuzzer cannot pass the password challenge.
pub(super) fn logged_in(route: &Route) -> Session {
    Session {
        login: Login::default(),
        alias: route.alias(1),
        traffic: Traffic::default(),
        saved: Vec::new(),
        gate: None,
        stated_user: None,
    }
}

#[async_trait]
impl Protocol for Session {
    fn size(head: &[u8]) -> Option<usize> {
        Some(1 + (u32::from_be_bytes(*head.get(1..)?.first_chunk()?) as usize).max(4))
    }

    fn request(&mut self, message: &[u8], to: &mut BytesMut) -> io::Result<()> {
        if self.traffic.open_requests == 0 && !self.traffic.lacks_sync {
            // No request is open, so discard any pending cancellation: it was meant for an earlier request.
            self.alias.take_cancel();
        }

        let mut adapted = None;
        if let Some(gate) = self.gate.as_mut()
            && matches!(message[0], frontend::QUERY | frontend::PARSE)
        {
            gate.observe(message);
            if let Some(user) = &self.stated_user
                && message.len() < HEAD_BYTES
            {
                adapted = bound::adapted(message, gate, user);
            }
        }

        let message = adapted.as_deref().unwrap_or(message);
        self.traffic.request(message);
        to.extend_from_slice(message);
        Ok(())
    }

    fn answer(&mut self, message: &[u8], to: &mut BytesMut) -> io::Result<()> {
        if matches!(message[0], backend::COMMAND_COMPLETE | backend::ERROR) {
            self.traffic.is_cancelled |= self.alias.take_cancel();
        }

        if self.traffic.is_unconfirmed_commit(message) {
            put(to, backend::ERROR, &[UNCONFIRMED]);
            return Err(io::Error::other("a commit's wait for a replica was cancelled"));
        }

        self.traffic.answer(message);
        to.extend_from_slice(message);
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.traffic.is_idle()
    }

    async fn save(&mut self, ends: &mut Ends) -> io::Result<bool> {
        self.saved =
            execute(ends, STATE_QUERY.as_bytes(), &[OWN_SETTING, LOCAL_SETTING].map(str::as_bytes)).await?;

        let can_move = !self.saved.iter().any(|row| row.first().is_some_and(|kind| kind == b"pinned"));
        if can_move {
            put(&mut ends.engine.output, frontend::TERMINATE, &[]);
            ends.engine.send().await?;
        }
        Ok(can_move)
    }

    async fn restore(&mut self, ends: &mut Ends, route: &Route) -> io::Result<()> {
        // The client is already logged in, so the engine's greeting is discarded.
        let cancel_key = self.login.at_engine(ends, route, &mut BytesMut::new()).await?;
        self.alias.point_to(cancel_key);

        for row in &self.saved {
            let [kind, name, text, types] = &row[..] else { return Err(malformed()) };
            match &kind[..] {
                b"setting" => {
                    execute(ends, b"SELECT pg_catalog.set_config($1, $2, false)", &[name, text]).await?
                }
                b"sql" => execute(ends, text, &[]).await?,
                // The remaining kind is `parse`.
                _ => {
                    put(
                        &mut ends.engine.output,
                        frontend::PARSE,
                        &[name, b"\0", text, b"\0", &encode_type_ids(types)?],
                    );
                    sync(ends).await??
                }
            };
        }

        // Ignore an error in preparing the unnamed statement, because it may have failed the first time too.
        ends.engine.output.extend_from_slice(&self.traffic.unnamed);
        let _ = sync(ends).await?;
        self.saved = Vec::new();
        Ok(())
    }
}

/// Encodes a textual list of type IDs as the end of a `Parse` message.
fn encode_type_ids(text: &[u8]) -> io::Result<Vec<u8>> {
    let ids: Result<Vec<u32>, _> = String::from_utf8_lossy(text).split_whitespace().map(str::parse).collect();
    let ids = ids.map_err(io::Error::other)?;

    let mut encoded = (ids.len() as u16).to_be_bytes().to_vec();
    for id in ids {
        encoded.put_u32(id);
    }
    Ok(encoded)
}

/// Appends a message whose body consists of `parts`.
fn put(to: &mut BytesMut, kind: u8, parts: &[&[u8]]) {
    let body = parts.concat();
    to.put_u8(kind);
    to.put_u32(body.len() as u32 + 4);
    to.put_slice(&body);
}

/// Executes one of the proxy's own statements. Texts stay bytes, because they are in the session's encoding.
async fn execute(ends: &mut Ends, statement: &[u8], values: &[&[u8]]) -> io::Result<Vec<Row>> {
    let mut bound = (values.len() as u16).to_be_bytes().to_vec();
    for value in values {
        bound.put_u32(value.len() as u32);
        bound.put_slice(value);
    }

    // The zeros select the unnamed portal, text formats and all rows.
    let to = &mut ends.engine.output;
    put(to, frontend::PARSE, &[PROXY_STATEMENT_NAME, statement, &[0; 3]]);
    put(to, frontend::BIND, &[b"\0", PROXY_STATEMENT_NAME, &[0; 2], &bound, &[0; 2]]);
    put(to, frontend::EXECUTE, &[&[0; 5]]);
    put(to, frontend::CLOSE, &[b"S", PROXY_STATEMENT_NAME]);
    sync(ends).await?
}

/// Returns the rows of the statements sent. The inner error is the engine's rejection, after which the
/// connection stays usable.
async fn sync(ends: &mut Ends) -> io::Result<io::Result<Vec<Row>>> {
    put(&mut ends.engine.output, frontend::SYNC, &[]);
    let mut rows = Vec::new();
    let mut refusal = None;
    let mut room = SAVED_BYTES_MAX;
    loop {
        let message = ends.engine.next(Session::size, room).await?;
        room -= message.len();

        match message[0] {
            backend::DATA_ROW => rows.push(parse_row(&message)?),
            backend::ERROR => refusal = Some(refused(&message)),
            // Notifications are forwarded to the client.
            backend::NOTIFICATION => ends.client.output.extend_from_slice(&message),
            backend::READY_FOR_QUERY => return Ok(refusal.map_or(Ok(rows), Err)),
            _ => {}
        }
    }
}

/// Reports the error by its code alone: its text may quote a tenant's data, and operators read the proxy's
/// log.
fn refused(message: &[u8]) -> io::Error {
    let code = message[BODY_OFFSET..].split(|byte| *byte == 0).find_map(|field| field.strip_prefix(b"C"));
    io::Error::other(format!("PostgreSQL answers with error {}", code.unwrap_or_default().escape_ascii()))
}

/// Parses a `DataRow`. NULL, whose length is -1, is returned as empty.
fn parse_row(message: &[u8]) -> io::Result<Row> {
    // The values follow the number of columns, which takes two bytes.
    let mut rest = message.get(BODY_OFFSET + 2..).ok_or_else(malformed)?;
    let mut row = Vec::new();
    while !rest.is_empty() {
        let length = usize::try_from(i32::from_be_bytes(bytes_at(rest, 0)?)).unwrap_or(0);
        let (value, after) = rest[4..].split_at_checked(length).ok_or_else(malformed)?;
        row.push(value.to_vec());
        rest = after;
    }

    Ok(row)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u8, body: &str) -> BytesMut {
        let mut message = BytesMut::new();
        put(&mut message, kind, &[body.as_bytes()]);
        message
    }

    #[test]
    fn a_session_is_idle_when_every_request_is_answered_outside_a_transaction() {
        let mut traffic = Traffic::default();
        let steps = [
            (b'P', "\0SELECT 1", false),
            (b'S', "", false),
            (b'Q', "BEGIN", false),
            (b'Z', "I", false),
            (b'Z', "T", false),
            (b'Q', "COMMIT", false),
            (b'Z', "I", true),
            (b'B', "", false),
        ];

        for (kind, body, is_idle) in steps {
            let see = if kind == b'Z' { Traffic::answer } else { Traffic::request };
            see(&mut traffic, &message(kind, body));
            assert_eq!(traffic.is_idle(), is_idle, "after {} {body}", char::from(kind));
        }
    }

    #[test]
    fn a_commit_is_unconfirmed_after_the_engines_warning_or_an_unanswered_cancel() {
        let mut traffic = Traffic::default();
        let is_unconfirmed =
            |traffic: &Traffic, kind, body| traffic.is_unconfirmed_commit(&message(kind, body));
        assert!(is_unconfirmed(&traffic, b'N', "SWARNING\0RSyncRepWaitForLSN\0\0"));
        assert!(!is_unconfirmed(
            &traffic,
            b'N',
            "Mcanceling wait for synchronous replication\0Rexec_stmt_raise\0\0"
        ));
        assert!(!is_unconfirmed(&traffic, b'C', "INSERT 0 1\0"));

        traffic.is_cancelled = true;
        assert!(
            is_unconfirmed(&traffic, b'C', "INSERT 0 1\0") && !is_unconfirmed(&traffic, b'C', "SELECT 1\0")
        );

        traffic.is_in_transaction = true;
        assert!(
            is_unconfirmed(&traffic, b'C', "COMMIT\0") && !is_unconfirmed(&traffic, b'C', "INSERT 0 1\0")
        );

        traffic.answer(&message(b'E', "C57014\0\0"));
        assert!(!is_unconfirmed(&traffic, b'C', "COMMIT\0"));
    }

    #[test]
    fn settings_that_the_engine_does_not_list_are_noticed() {
        let own = [
            "SET app.tenant = 1",
            "begin;set session \"app\" . \"tenant\" to 1",
            "SET\"app.tenant\" = 1",
            "SET /* who */ app.tenant = 1",
            "select set_config('app.tenant', '1', false)",
            "select set_config('app' || $1, '1', false)",
            "select SET_CONFIG ( $1, $2, false)",
            "EXECUTE format('SET %I = 1', name)",
        ];

        let others = [
            "SET search_path = a",
            "INSERT INTO t VALUES ('It was set up. Then it ran.')",
            "UPDATE t SET -- why\n n = 1",
            "SELECT set_config('app.tenant', $1, true)",
            "SET LOCAL app.tenant = 1",
            "UPDATE t SET n=t.n + 1",
            "UPDATE t SET \"n\" = 1.5",
            "SELECT set_config('TimeZone', 'UTC', false), a.b",
        ];

        own.iter().for_each(|text| assert!(sets_custom_setting(text.as_bytes()), "{text}"));
        others.iter().for_each(|text| assert!(!sets_custom_setting(text.as_bytes()), "{text}"));
    }
}
