//! Tracks MariaDB's reply stream. Packets carry no type: the type follows from the command and the preceding packets.

use std::{collections::VecDeque, fmt, io};

use super::{FULL, Session, length, put, statements::Text};
use crate::session::{
    Protocol, bytes_at, malformed,
    wire::{HEAD_BYTES, Wire},
};

pub(super) const OK: u8 = 0x00;
/// First byte of a reply that requests a file from the client. In place of a value, the same byte means NULL.
const WANTS_FILE: u8 = 0xfb;
pub(super) const END: u8 = 0xfe;
pub(super) const ERROR: u8 = 0xff;

/// Bits of the server status.
const IN_TRANSACTION: u16 = 0x01;
const MORE_RESULTS: u16 = 0x08;
const HAS_CURSOR: u16 = 0x40;

/// The reply that is expected next.
pub(super) enum Reply {
    /// An OK or error packet, or the column count that starts a result set.
    Result,
    /// The reply when a cursor was requested: rows may wait to be fetched.
    Cursor,
    Columns {
        may_be_cursor: bool,
    },
    Rows,
    /// The reply to preparing this text, which contains the statement's id.
    Prepared(Text),
    /// Definitions of a statement's parameters or columns.
    Definitions,
    Text,
}

/// The classification of a packet.
pub(super) enum Seen {
    Prepared(Prepared),
    Row,
    Error,
    Other,
}

pub(super) struct Prepared {
    pub(super) id: u32,
    pub(super) parameters: usize,
    pub(super) text: Text,
}

#[derive(Default)]
pub(super) struct Replies {
    expected: VecDeque<Reply>,
    is_continued: bool,
    status: u16,
    /// The client is sending a file, which ends with an empty packet.
    pub(super) awaits_file: bool,
    /// Whether the client has set an option for its next transaction.
    pub(super) awaits_transaction: bool,
}

impl Replies {
    pub(super) fn expect(&mut self, reply: Reply) {
        self.expected.push_back(reply);
    }

    /// Number of commands that still await their reply.
    pub(super) fn open(&self) -> usize {
        self.expected.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.expected.is_empty() && self.status & IN_TRANSACTION == 0 && !self.awaits_transaction
    }

    pub(super) fn see(&mut self, packet: &[u8]) -> io::Result<Seen> {
        // A payload that fills a packet continues in the next one.
        let is_continuation = self.is_continued;
        self.is_continued = length(packet) == FULL;
        if is_continuation {
            return Ok(Seen::Other);
        }

        let payload = &packet[4..];
        let [first] = bytes_at(packet, 4)?;

        // Check the length too, because a huge row can begin with the same byte as an end packet.
        let is_end = first == END && payload.len() < 9;
        let expected = self.expected.pop_front();
        if first == ERROR {
            return Ok(Seen::Error);
        }

        match expected {
            None | Some(Reply::Text) => {}
            Some(Reply::Prepared(text)) => return self.see_prepared(payload, text),
            Some(Reply::Result | Reply::Cursor) if first == OK => {
                let (_affected_rows, rest) = split_number(&payload[1..])?;
                let (_last_insert_id, status) = split_number(rest)?;
                self.end_result(status)?
            }
            Some(Reply::Result | Reply::Rows) if is_end => self.end_result(&bytes_at::<2>(payload, 3)?)?,
            Some(Reply::Cursor) => self.expected.push_front(Reply::Columns { may_be_cursor: true }),
            Some(Reply::Result) => {
                self.awaits_file = first == WANTS_FILE;
                self.expected.push_front(if self.awaits_file {
                    Reply::Result
                } else {
                    Reply::Columns { may_be_cursor: false }
                });
            }
            Some(Reply::Columns { may_be_cursor }) if is_end => {
                // Trust `HAS_CURSOR` only if the client requested a cursor, because a procedure with a cursor
                // of its own sets that bit too.
                if !may_be_cursor || u16::from_le_bytes(bytes_at(payload, 3)?) & HAS_CURSOR == 0 {
                    self.expected.push_front(Reply::Rows);
                }
            }
            Some(Reply::Definitions) if is_end => {}
            Some(list @ (Reply::Columns { .. } | Reply::Definitions)) => self.expected.push_front(list),
            Some(Reply::Rows) => {
                self.expected.push_front(Reply::Rows);
                return Ok(Seen::Row);
            }
        }

        Ok(Seen::Other)
    }

    fn end_result(&mut self, status: &[u8]) -> io::Result<()> {
        self.status = u16::from_le_bytes(bytes_at(status, 0)?);
        if self.status & IN_TRANSACTION != 0 {
            self.awaits_transaction = false;
        }
        if self.status & MORE_RESULTS != 0 {
            self.expected.push_front(Reply::Result);
        }
        Ok(())
    }

    fn see_prepared(&mut self, payload: &[u8], text: Text) -> io::Result<Seen> {
        let columns = u16::from_le_bytes(bytes_at(payload, 5)?);
        let parameters = u16::from_le_bytes(bytes_at(payload, 7)?);
        // A list of definitions follows for each of the two, unless it would be empty.
        for count in [columns, parameters] {
            if count > 0 {
                self.expected.push_front(Reply::Definitions);
            }
        }

        let id = u32::from_le_bytes(bytes_at(payload, 1)?);
        Ok(Seen::Prepared(Prepared { id, parameters: parameters.into(), text }))
    }
}

/// Splits off a number of variable length.
fn split_number(bytes: &[u8]) -> io::Result<(usize, &[u8])> {
    let (width, rest) = match bytes.split_first().ok_or_else(malformed)? {
        (&WANTS_FILE, rest) => return Ok((0, rest)),
        (0xfc, rest) => (2, rest),
        (0xfd, rest) => (3, rest),
        (0xfe, rest) => (8, rest),
        (small, rest) => return Ok(((*small).into(), rest)),
    };

    let (digits, rest) = rest.split_at_checked(width).ok_or_else(malformed)?;
    Ok((digits.iter().rfold(0, |sum, digit| sum << 8 | usize::from(*digit)), rest))
}

/// Splits off a length-prefixed string. NULL is returned as empty.
pub(super) fn counted(bytes: &[u8]) -> io::Result<(&[u8], &[u8])> {
    let (length, rest) = split_number(bytes)?;
    rest.split_at_checked(length).ok_or_else(malformed)
}

/// Reports the error by its code alone: its text may quote a tenant's data, and operators read the proxy's
/// log.
pub(super) fn refused(packet: &[u8]) -> io::Error {
    io::Error::other(ErrorCode(bytes_at(packet, 5).map_or(0, u16::from_le_bytes)))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ErrorCode(pub(super) u16);

impl ErrorCode {
    /// Returns `None` if the error is not the engine's answer.
    pub(super) fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MariaDB answers with error {}", self.0)
    }
}

impl std::error::Error for ErrorCode {}

/// The reply to one of the proxy's own commands.
#[derive(Default)]
pub(super) struct Answer {
    /// The first column of each row.
    pub(super) rows: Vec<String>,
    pub(super) statement: u32,
}

pub(super) async fn ask(engine: &mut Wire, command: &[&[u8]], reply: Reply) -> io::Result<Answer> {
    put(&mut engine.output, 0, command);
    let mut replies = Replies::default();
    let mut answer = Answer::default();
    let mut room = HEAD_BYTES * 4;
    replies.expect(reply);

    while !replies.expected.is_empty() {
        let packet = engine.next(Session::size, room).await?;
        room -= packet.len();
        match replies.see(&packet)? {
            Seen::Row => {
                let (value, _) = counted(&packet[4..])?;
                answer.rows.push(String::from_utf8_lossy(value).into_owned());
            }
            Seen::Prepared(prepared) => answer.statement = prepared.id,
            Seen::Error => return Err(refused(&packet)),
            Seen::Other => {}
        }
    }

    Ok(answer)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn see(replies: &mut Replies, payload: &[u8]) -> io::Result<Seen> {
        let mut packet = BytesMut::new();
        put(&mut packet, 1, &[payload]);
        replies.see(&packet)
    }

    #[test]
    fn a_reply_is_over_with_its_last_packet_and_not_before() {
        let (end, more, ok, column) =
            (&[END, 0, 0, 2, 0], &[END, 0, 0, 10, 0], &[OK, 0, 0, 2, 0, 0, 0], b"\x03def");
        let huge = vec![END; FULL];
        let cases: [(Reply, &[&[u8]]); 7] = [
            // A row of empty strings looks like an OK packet.
            (Reply::Result, &[&[1], column, end, &[0; 7], more, ok]),
            (Reply::Result, &[&[1], column, end, &huge, end, end]),
            (Reply::Result, &[&[1], column, end, &[ERROR, 1, 1]]),
            (Reply::Cursor, &[&[1], column, &[END, 0, 0, 0x42, 0]]),
            (Reply::Result, &[&[1], column, &[END, 0, 0, 0x42, 0], end]),
            (Reply::Result, &[b"\xfbfile", &[OK, 0xfc, 1, 1, 0, 2, 0]]),
            (Reply::Prepared(Text::default()), &[&[OK, 9, 0, 0, 0, 1, 0, 1, 0], column, end, column, end]),
        ];

        for (case, (reply, payloads)) in cases.into_iter().enumerate() {
            let mut replies = Replies::default();
            replies.expect(reply);
            for payload in payloads {
                assert!(!replies.is_idle(), "case {case}");
                see(&mut replies, payload).unwrap();
            }
            assert!(replies.is_idle(), "case {case}");
        }
    }

    proptest! {
        #[test]
        fn no_reply_makes_the_proxy_panic(payloads in vec(vec(prop_oneof![0..3u8, 0xfa..=0xffu8], 0..14), 0..9)) {
            let mut replies = Replies::default();
            [Reply::Result, Reply::Prepared(Text::default()), Reply::Rows].into_iter().for_each(|it| replies.expect(it));
            payloads.iter().for_each(|payload| drop(see(&mut replies, payload)));
        }
    }
}
