//! Makes `mariadb-dump` write every value exactly.
//!
//! The server sends a `FLOAT` with six digits, and `?` for a byte that has no Unicode character. `mariadb-dump` has no option
//! against either. So it connects through this relay, which changes the columns of each query for a table's rows. The query
//! stays in the dump's own session, and therefore in its snapshot. Everything else passes unchanged.

use std::{io, net::Ipv4Addr};

use data_encoding::HEXUPPER;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::dump::{Engine, lexer};

/// How `mariadb-dump` starts the query for a table's rows, after the protocol's code for a query.
const ROWS_QUERY: &[u8] = b"\x03SELECT /*!40001 SQL_NO_CACHE */ ";
/// A row for each column: its [`Column::kind`], 1 if it is visible, and its name.
const COLUMNS: &str = "
    SELECT CONCAT(CASE
            WHEN DATA_TYPE = 'float' OR COLUMN_TYPE LIKE 'double(%' THEN 'f'
            WHEN COLUMN_TYPE = 'year(2)' THEN 'y'
            WHEN DATA_TYPE RLIKE 'geometry|point|linestring|polygon' THEN 'g'
            WHEN DATA_TYPE RLIKE 'char|text' AND CHARACTER_SET_NAME NOT RLIKE '^(utf|ucs2|latin1)' THEN 'b'
            ELSE '-' END,
        EXTRA NOT LIKE '%INVISIBLE%', COLUMN_NAME)
    FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = _utf8mb4";
/// The capabilities TLS and compression, with which the relay could not read the queries.
const OPAQUE: u16 = 1 << 11 | 1 << 5;
const END: u8 = 0xfe;
const ERROR: u8 = 0xff;
const BUFFER_BYTES: usize = 64 << 10;

struct Column {
    kind: u8,
    is_visible: bool,
    /// Quoted.
    name: String,
}

impl Column {
    fn expression(&self) -> String {
        let name = &self.name;
        match self.kind {
            // MariaDB stores a negative zero only for a number that is too small.
            b'f' => {
                format!("IF({name} = 0 AND ATAN2({name}, -1) < 0, -1e-60, CAST({name} AS DOUBLE)) AS {name}")
            }
            // YEAR(2) hides the century.
            b'y' => format!("YEAR({name}) AS {name}"),
            // A new NOT NULL column is empty in the existing rows. An INSERT refuses that value, but turns NULL into it.
            b'g' => format!("IF(LENGTH({name}) = 0, NULL, {name}) AS {name}"),
            // CAST would return NULL for a value above max_allowed_packet.
            b'b' => format!("CONVERT({name} USING binary) AS {name}"),
            _ => name.clone(),
        }
    }
}

/// What follows [`ROWS_QUERY`].
struct RowsQuery<'a> {
    /// Quoted names, `row_start` and `row_end`; from older clients `*`.
    columns: Vec<&'a str>,
    /// Quoted.
    table: &'a str,
    /// From `FROM` on.
    rest: &'a str,
}

impl<'a> RowsQuery<'a> {
    fn parse(sql: &'a [u8]) -> Option<Self> {
        let text = str::from_utf8(sql).ok()?;
        let mut tokens =
            lexer::tokens(sql, lexer::Syntax { engine: Engine::MariaDb, backslash_escapes: true });
        let mut columns = Vec::new();
        loop {
            let range = tokens.next()?.range;
            match &text[range.clone()] {
                "FROM" => {
                    return Some(Self {
                        columns,
                        table: &text[tokens.next()?.range],
                        rest: &text[range.start..],
                    });
                }
                "," => {}
                column => columns.push(column),
            }
        }
    }

    fn for_columns(&self) -> String {
        let name = self.table.strip_prefix('`').and_then(|name| name.strip_suffix('`')).unwrap_or(self.table);
        format!(
            "\x03{COLUMNS} X'{}' ORDER BY ORDINAL_POSITION",
            HEXUPPER.encode(name.replace("``", "`").as_bytes())
        )
    }

    fn exact(&self, known: &[Column]) -> String {
        let expression = |name: &&str| {
            known
                .iter()
                .find(|column| column.name == *name)
                .map_or_else(|| (*name).to_owned(), Column::expression)
        };
        let columns: Vec<String> = match self.columns[..] {
            ["*"] => known.iter().filter(|column| column.is_visible).map(Column::expression).collect(),
            _ => self.columns.iter().map(expression).collect(),
        };
        format!("\x03SELECT SQL_NO_CACHE {} {}", columns.join(", "), self.rest)
    }
}

/// Relays one connection to a port of this machine, until either side closes it.
pub(super) async fn relay(listener: TcpListener, port: u16) -> io::Result<()> {
    let (mut client, _) = listener.accept().await?;
    drop(listener);
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let (mut buffer, mut first_byte) = (vec![0; BUFFER_BYTES], [0]);
    loop {
        tokio::select! {
            read = server.read(&mut buffer) => match read? {
                0 => return Ok(()),
                count => client.write_all(&buffer[..count]).await?,
            },
            peeked = client.peek(&mut first_byte) => match peeked? {
                0 => return Ok(()),
                _ => pass_request(read_packet(&mut client).await?, &mut server).await?,
            },
        }
    }
}

struct Packet {
    number: u8,
    body: Vec<u8>,
}

/// The client has read all earlier answers when it sends a request, so the relay can ask a question of its own first.
async fn pass_request(mut packet: Packet, server: &mut TcpStream) -> io::Result<()> {
    if let (1, [low, high, ..]) = (packet.number, &packet.body[..])
        && u16::from_le_bytes([*low, *high]) & OPAQUE != 0
    {
        return Err(io::Error::other("mariadb-dump asks for TLS or compression within the tunnel"));
    }
    if let Some(sql) = packet.body.strip_prefix(ROWS_QUERY) {
        let query =
            RowsQuery::parse(sql).ok_or_else(|| io::Error::other("mariadb-dump sent an unknown query"))?;
        write_packet(server, &Packet { number: 0, body: query.for_columns().into() }).await?;
        packet.body = query.exact(&read_columns(server).await?).into();
    }
    write_packet(server, &packet).await
}

/// Reads the answer to [`COLUMNS`]: a description and the rows, each followed by an end packet.
async fn read_columns(server: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<Column>> {
    let (mut columns, mut is_described) = (Vec::new(), false);
    loop {
        match &read_packet(server).await?.body[..] {
            // Its code and its SQL state come first.
            [ERROR, rest @ ..] => {
                return Err(io::Error::other(String::from_utf8_lossy(rest.get(8..).unwrap_or(rest))));
            }
            [END, ..] if is_described => return Ok(columns),
            [END, ..] => is_described = true,
            // A name has at most 192 bytes, so the value's length takes one.
            [_, kind, visible, name @ ..] if is_described => {
                let name = format!("`{}`", String::from_utf8_lossy(name).replace('`', "``"));
                columns.push(Column { kind: *kind, is_visible: *visible == b'1', name });
            }
            _ => {}
        }
    }
}

async fn read_packet(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Packet> {
    let [low, middle, high, number] = from.read_u32_le().await?.to_le_bytes();
    let mut body = vec![0; usize::from(low) | usize::from(middle) << 8 | usize::from(high) << 16];
    from.read_exact(&mut body).await?;
    Ok(Packet { number, body })
}

/// A table's 1,017 columns make a query far below the 16 MiB of one packet.
async fn write_packet(to: &mut TcpStream, packet: &Packet) -> io::Result<()> {
    to.write_all(&[&packet.body.len().to_le_bytes()[..3], &[packet.number], &packet.body].concat()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_inexact_columns_are_changed_also_in_the_query_of_an_older_client() {
        let bodies: [&[u8]; 7] =
            [b"\x01", b"\x03def", b"\xfe", b"\x03-1n", b"\x08y1` FROM", b"\x03b0h", b"\xfe"];
        let answer = bodies.map(|body| [&body.len().to_le_bytes()[..4], body].concat()).concat();
        let known = read_columns(&mut &answer[..]).await.unwrap();
        let exact = |sql: &str| RowsQuery::parse(sql.as_bytes()).unwrap().exact(&known);
        assert_eq!(exact("* FROM `t`"), "\x03SELECT SQL_NO_CACHE `n`, YEAR(``` FROM`) AS ``` FROM` FROM `t`");
        assert_eq!(
            exact("`h`, row_end FROM `t` FOR SYSTEM_TIME ALL"),
            "\x03SELECT SQL_NO_CACHE CONVERT(`h` USING binary) AS `h`, row_end FROM `t` FOR SYSTEM_TIME ALL"
        );
    }
}
