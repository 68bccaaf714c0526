//! MariaDB sessions. Settings, the current database, the last inserted id and prepared statements move to the next member.

mod bound;
mod creation;
mod login;
mod replies;
mod state;
mod statements;
mod temporary;

use std::{
    io,
    sync::{Arc, LazyLock},
};

use async_trait::async_trait;
use bytes::{BufMut, BytesMut};
use regex::bytes::Regex;
use tokio::sync::Semaphore;

pub(super) use self::login::log_in;
use self::{
    bound::Bound,
    login::Login,
    replies::{Replies, Reply, Seen},
    state::Saved,
    statements::Statements,
};
use super::{Ends, Protocol, bytes_at, pattern, wire::HEAD_BYTES};
use crate::route::{Alias, Route};

/// A packet of this length is continued in the next one.
const FULL: usize = 0xff_ffff;
/// Maximum number of a session's unanswered commands, which is more than fit in a connection's buffers. The
/// next constant limits its prepared statements, and is more than the engine allows.
const OPEN_MAX: usize = 1 << 18;
const STATEMENTS_MAX: usize = 1 << 15;

/// A packet starts with three bytes of length and one of sequence number.
const PREFIX_BYTES: usize = 4;
/// Offset of a packet's body, which follows that prefix and one byte of command or status.
const BODY_AT: usize = PREFIX_BYTES + 1;

const QUIT: u8 = 0x01;
const USE: u8 = 0x02;
const QUERY: u8 = 0x03;
const FIELDS: u8 = 0x04;
const STATISTICS: u8 = 0x09;
const KILL: u8 = 0x0c;
const CHANGE_USER: u8 = 0x11;
const PREPARE: u8 = 0x16;
const EXECUTE: u8 = 0x17;
const LONG_DATA: u8 = 0x18;
const CLOSE: u8 = 0x19;
const RESET: u8 = 0x1a;
const SET_OPTION: u8 = 0x1b;
const FETCH: u8 = 0x1c;
const RESET_SESSION: u8 = 0x1f;
const EXECUTE_MANY: u8 = 0xfa;

/// Matches statements that pin a session to its member: they create state that cannot move, and that the engine does not report.
static PINS: LazyLock<Regex> = LazyLock::new(|| {
    pattern(concat!(
        r"\b(get_lock|nextval|lastval|(next|previous)\s+value\s+for)\b|\bconnection_id\s*\(",
        r"|(^|;|\*/)\s*set\s[^;]*\b(timestamp|insert_id|rand_seed.)\s*:?="
    ))
});
/// Statements whose effect is meant for the next statement.
static LOOKS_AHEAD: LazyLock<Regex> = LazyLock::new(|| pattern(r"\bsql_calc_found_rows\b"));
/// Statements whose effect is meant for the next transaction.
static SETS_TRANSACTION: LazyLock<Regex> = LazyLock::new(|| pattern(r"\bset\s+(transaction\s|@@tx_)"));
/// Statements that query the previous statement's result.
static LOOKS_BACK: LazyLock<Regex> = LazyLock::new(|| {
    pattern(concat!(
        r"^[^;]*\b(found_rows|row_count)\s*\(|\blastval\s*\(|\bprevious\s+value\s+for\b",
        r"|^\s*(show\s+(count\S*\s+)?(warnings|errors)|get\s+diagnostics)|@@(session\.)?(warning|error)_count"
    ))
});
/// Statements after which the text of an earlier prepared statement may mean something else.
static CHANGES_MEANING: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(^|[;\n]|\*/)\s*use\b|\bsql_mode\s*:?=|\bset\s+(names|charset|character)"));
/// Matches a `KILL` statement, and captures its connection id if that has ten digits.
static KILLS: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\s*(?:/\*.*\*/\s*)?kill\b.*\s(\d{10})[\s;]*$"));

pub(super) struct Session {
    login: Login,
    /// The connection's id as the client knows it.
    alias: Alias,
    /// Set if the client's login and database stand for those of an application's binding.
    bound: Option<Bound>,
    replies: Replies,
    statements: Statements,
    memory: Arc<Semaphore>,
    saved: Saved,
    /// Whether the client's last packet had the maximum length, so the next packet continues it.
    is_continued: bool,
    is_pinned: bool,
    /// The client has logged in again directly at the engine, so its packets pass unread.
    is_opaque: bool,
    looks_ahead: bool,
    /// The last statement that the engine ran was the proxy's own.
    was_interrupted: bool,
}

/// Creates a session that is already logged in, because a fuzzer cannot pass the password challenge.
pub(super) fn logged_in(route: &Route) -> Session {
    Session::new(Login::default(), route.alias(1), None, route)
}

impl Session {
    fn new(login: Login, alias: Alias, bound: Option<Bound>, route: &Route) -> Self {
        Self {
            login,
            alias,
            bound,
            memory: route.memory(),
            replies: Replies::default(),
            statements: Statements::default(),
            saved: Saved::default(),
            is_continued: false,
            is_pinned: false,
            is_opaque: false,
            looks_ahead: false,
            was_interrupted: false,
        }
    }

    /// Records a command, and replaces the client's IDs with the engine's.
    fn command(&mut self, command: u8, body: &mut Vec<u8>) -> io::Result<()> {
        if self.replies.open() > OPEN_MAX || self.statements.count() > STATEMENTS_MAX {
            return Err(io::Error::other("it has more open than any engine would take"));
        }

        match command {
            QUERY => {
                self.note_execution(body)?;
                self.aim_kill(body);
            }
            PREPARE => self.is_pinned |= is_pinning(body),
            EXECUTE | EXECUTE_MANY | LONG_DATA | CLOSE | RESET | FETCH => {
                if let Some(text) = self.statements.translate(command, body)? {
                    self.note_execution(text.bytes())?;
                }
            }
            KILL => {
                let id = self.alias.resolve(u32::from_le_bytes(bytes_at(body, 0)?).into());
                body[..4].copy_from_slice(&id.to_le_bytes()[..4]);
            }
            USE => self.statements.pin(),
            SET_OPTION => self.login.set_option(body),
            RESET_SESSION => {
                self.statements = Statements::default();
                self.is_pinned = false;
            }
            CHANGE_USER => self.is_opaque = true,
            _ => {}
        }

        match command {
            QUIT | LONG_DATA | CLOSE => {}
            PREPARE => self.replies.expect(Reply::Prepared(self.statements.announce(body, &self.memory))),
            // The byte after the statement's id has the flags that request a cursor.
            EXECUTE if bytes_at(body, 4)? != [0] => self.replies.expect(Reply::Cursor),
            FIELDS | FETCH => self.replies.expect(Reply::Rows),
            STATISTICS => self.replies.expect(Reply::Text),
            _ => self.replies.expect(Reply::Result),
        }

        Ok(())
    }

    fn note_execution(&mut self, text: &[u8]) -> io::Result<()> {
        if std::mem::take(&mut self.was_interrupted) && LOOKS_BACK.is_match(text) {
            return Err(io::Error::other("it would be told of our statement instead of its own"));
        }

        self.is_pinned |= is_pinning(text);
        self.looks_ahead = LOOKS_AHEAD.is_match(text);
        self.replies.awaits_transaction |= SETS_TRANSACTION.is_match(text);

        if CHANGES_MEANING.is_match(text) {
            self.statements.pin();
        }

        Ok(())
    }

    /// Replaces the ID in a `KILL QUERY`, by which drivers cancel a statement using the ID from their
    /// greeting.
    fn aim_kill(&self, text: &mut [u8]) {
        let Some(id) = KILLS.captures(text).and_then(|captures| captures.get(1)) else { return };
        let place = id.range();
        let id = String::from_utf8_lossy(id.as_bytes()).parse().unwrap_or(0);
        text[place].copy_from_slice(format!("{:<10}", self.alias.resolve(id)).as_bytes());
    }
}

/// Whether a statement keeps the session from moving to another member. A very long statement counts as such,
/// because the proxy has not seen its end.
fn is_pinning(text: &[u8]) -> bool {
    text.len() + BODY_AT >= HEAD_BYTES || PINS.is_match(text)
}

fn length(packet: &[u8]) -> usize {
    u32::from_le_bytes([packet[0], packet[1], packet[2], 0]) as usize
}

fn put(to: &mut BytesMut, number: u8, parts: &[&[u8]]) {
    let payload = parts.concat();
    to.put_uint_le(payload.len() as u64, 3);
    to.put_u8(number);
    to.put_slice(&payload);
}

#[async_trait]
impl Protocol for Session {
    fn size(head: &[u8]) -> Option<usize> {
        (head.len() >= PREFIX_BYTES).then(|| PREFIX_BYTES + length(head))
    }

    fn request(&mut self, packet: &[u8], to: &mut BytesMut) -> io::Result<()> {
        let old_length = length(packet);
        let is_continuation = std::mem::replace(&mut self.is_continued, old_length == FULL);
        if self.is_opaque || is_continuation || self.replies.awaits_file {
            self.replies.awaits_file &= is_continuation || old_length > 0;
            let start = to.len();
            to.put_slice(packet);
            if self.is_opaque && packet[3..].starts_with(&[0, QUERY]) {
                self.aim_kill(&mut to[start + BODY_AT..]);
            }
            return Ok(());
        }

        let [mut command] = bytes_at(packet, PREFIX_BYTES)?;
        let mut body = packet[BODY_AT..].to_vec();
        if packet.len() < HEAD_BYTES
            && let Some(bound) = self.bound.as_mut()
        {
            bound.redirect(&mut command, &mut body);
        }

        if matches!(command, QUERY | PREPARE) && packet.len() < HEAD_BYTES {
            temporary::use_innodb(&mut body);
            creation::allow(&mut body, self.bound.as_mut());
        }
        self.command(command, &mut body)?;

        // `packet` may be only the head of a long packet, so adjust the declared length by the change of the body.
        let new_length = old_length + BODY_AT + body.len() - packet.len();
        if new_length != old_length && new_length >= FULL {
            return Err(io::Error::other("a packet has no room for the types of its values"));
        }

        to.put_uint_le(new_length as u64, 3);
        to.put_slice(&[packet[3], command]);
        to.put_slice(&body);
        Ok(())
    }

    fn answer(&mut self, packet: &[u8], to: &mut BytesMut) -> io::Result<()> {
        let start = to.len();
        to.put_slice(packet);
        if !self.is_opaque
            && let Seen::Prepared(prepared) = self.replies.see(packet)?
        {
            let client_id = self.statements.add(prepared);
            let id_at = start + BODY_AT;
            to[id_at..id_at + 4].copy_from_slice(&client_id.to_le_bytes());
        }

        Ok(())
    }

    fn is_idle(&self) -> bool {
        let is_held = self.is_pinned || self.is_opaque || self.is_continued || self.looks_ahead;
        !is_held && self.replies.is_idle() && self.statements.can_move()
    }

    async fn save(&mut self, ends: &mut Ends) -> io::Result<bool> {
        self.was_interrupted = true;
        let Some(saved) = Saved::read(&mut ends.engine).await? else { return Ok(false) };
        self.saved = saved;
        put(&mut ends.engine.output, 0, &[&[QUIT]]);
        ends.engine.send().await.map(|()| true)
    }

    async fn restore(&mut self, ends: &mut Ends, _: &Route) -> io::Result<()> {
        let connection_id = self.login.again(&mut ends.engine, &self.saved.database).await?;
        self.alias.point_to(connection_id.into());
        self.saved.write(&mut ends.engine).await?;
        self.statements.prepare_again(&mut ends.engine).await?;
        self.saved = Saved::default();
        Ok(())
    }
}
