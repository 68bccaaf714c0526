//! Makes `mariadb-dump` write every value exactly.
//!
//! The server sends a `FLOAT` with six digits, and `?` for a byte that has no Unicode character. `mariadb-dump` has no option
//! against either. So it connects through this relay, which changes the columns of each query for a table's rows. The query
//! stays in the dump's own session, and therefore in its snapshot. The relay also corrects each table's
//! [definition](super::definition). Everything else passes unchanged.

use std::{
    collections::BTreeSet,
    io::{self, BufRead, Write},
    net::Ipv4Addr,
    sync::mpsc,
};

use data_encoding::HEXUPPER;
use scp_formats::dump::{Engine, lexer};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::definition;

pub(super) const SYNTAX: lexer::Syntax = lexer::Syntax { engine: Engine::MariaDb, backslash_escapes: true };
/// The error kind for a query that the server rejected. The connection remains usable.
pub(super) const REFUSED: io::ErrorKind = io::ErrorKind::InvalidInput;
/// The prefix with which `mariadb-dump` requests a table's definition, after the protocol's code for a query.
const DEFINITION_QUERY: &[u8] = b"\x03show create table ";
/// The prefix of the query that reads a table's rows.
const ROWS_QUERY: &[u8] = b"\x03SELECT /*!40001 SQL_NO_CACHE */ ";
/// Query that returns a row for each column: the letter of its [`ColumnKind`], 1 if it is visible, and its name.
const COLUMNS: &str = "
    SELECT CONCAT(CASE
            WHEN DATA_TYPE = 'float' OR COLUMN_TYPE LIKE 'double(%' THEN 'f'
            WHEN COLUMN_TYPE = 'year(2)' THEN 'y'
            WHEN DATA_TYPE RLIKE 'geometry|point|linestring|polygon' THEN 'g'
            WHEN CHARACTER_SET_NAME NOT RLIKE '^(utf|ucs2|latin1)' THEN IF(DATA_TYPE RLIKE 'char|text', 'b', 'e')
            ELSE '-' END,
        EXTRA NOT LIKE '%INVISIBLE%', COLUMN_NAME)
    FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = _utf8mb4";
/// Capability flags for TLS and compression. With either, the relay could not read the queries.
const OPAQUE: u16 = 1 << 11 | 1 << 5;
const OK: u8 = 0x00;
const NULL: u8 = 0xfb;
const END: u8 = 0xfe;
const ERROR: u8 = 0xff;
const BUFFER_BYTES: usize = 64 << 10;

/// What may keep a column's values from being dumped exactly.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ColumnKind {
    Float,
    TwoDigitYear,
    Geometry,
    /// Text in a character set whose bytes may have no Unicode character.
    LegacyText,
    /// An `ENUM` or `SET` in such a character set.
    LegacyMembers,
    /// An `ENUM` or `SET` whose text does not identify the member.
    Numbered,
    Plain,
}

impl ColumnKind {
    fn from_letter(letter: u8) -> Self {
        match letter {
            b'f' => Self::Float,
            b'y' => Self::TwoDigitYear,
            b'g' => Self::Geometry,
            b'b' => Self::LegacyText,
            b'e' => Self::LegacyMembers,
            _ => Self::Plain,
        }
    }
}

pub(super) struct Column {
    pub(super) kind: ColumnKind,
    is_visible: bool,
    /// The column's name, quoted.
    pub(super) name: String,
}

impl Column {
    /// Parses a row of [`COLUMNS`].
    fn parse(row: &[u8]) -> Option<Self> {
        let [kind, visible, name @ ..] = row else { return None };
        let name = format!("`{}`", String::from_utf8_lossy(name).replace('`', "``"));
        Some(Self { kind: ColumnKind::from_letter(*kind), is_visible: *visible == b'1', name })
    }

    fn expression(&self) -> String {
        let name = &self.name;
        match self.kind {
            // Dump negative zero as a tiny negative number, because MariaDB stores a negative zero only on
            // underflow.
            ColumnKind::Float => {
                format!("IF({name} = 0 AND ATAN2({name}, -1) < 0, -1e-60, CAST({name} AS DOUBLE)) AS {name}")
            }
            // Select the four-digit year, because a `YEAR(2)` column is printed without its century.
            ColumnKind::TwoDigitYear => format!("YEAR({name}) AS {name}"),
            // Dump an empty geometry as NULL. Empty values arise in existing rows when a `NOT NULL` geometry
            // column is added. `INSERT` rejects an empty value, but turns NULL back into one.
            ColumnKind::Geometry => format!("IF(LENGTH({name}) = 0, NULL, {name}) AS {name}"),
            // Use `CONVERT`, because `CAST` would return NULL for a value above `max_allowed_packet`.
            ColumnKind::LegacyText => format!("CONVERT({name} USING binary) AS {name}"),
            // Dump an `ENUM` or `SET` as a number if its text does not identify the member.
            ColumnKind::Numbered => format!("CAST({name} AS UNSIGNED) AS {name}"),
            ColumnKind::LegacyMembers | ColumnKind::Plain => name.clone(),
        }
    }
}

/// The part of a query that follows [`ROWS_QUERY`].
struct RowsQuery<'a> {
    /// The selected columns: quoted names, `row_start` and `row_end`, or `*` from older clients.
    columns: Vec<&'a str>,
    /// The table's name, quoted.
    table: &'a str,
    /// The rest of the query, starting at `FROM`.
    rest: &'a str,
}

impl<'a> RowsQuery<'a> {
    fn parse(sql: &'a [u8]) -> Option<Self> {
        let text = str::from_utf8(sql).ok()?;
        let mut tokens = lexer::tokens(sql, SYNTAX);
        let mut columns = Vec::new();
        loop {
            let range = tokens.next()?.range;
            match &text[range.clone()] {
                "FROM" => {
                    let table = &text[tokens.next()?.range];
                    return Some(Self { columns, table, rest: &text[range.start..] });
                }
                "," => {}
                column => columns.push(column),
            }
        }
    }

    fn exact(&self, known: &[Column]) -> String {
        let expression = |name: &&str| match known.iter().find(|column| column.name == *name) {
            Some(column) => column.expression(),
            None => (*name).to_owned(),
        };

        let columns: Vec<String> = match self.columns[..] {
            ["*"] => known.iter().filter(|column| column.is_visible).map(Column::expression).collect(),
            _ => self.columns.iter().map(expression).collect(),
        };
        format!("\x03SELECT SQL_NO_CACHE {} {}", columns.join(", "), self.rest)
    }
}

/// What the relay finds out about the tables.
pub(super) enum Finding {
    /// The named table has an empty value in a `NOT NULL` geometry column. The relay sends this finding
    /// before the table's rows are read.
    UnsetGeometry(String),
    Warning(String),
}

/// Copies the output of `mariadb-dump`, and returns the warnings.
///
/// An unset geometry is written as NULL, which MariaDB refuses in an `INSERT` of one row unless it has `IGNORE`.
pub(super) fn copy(
    mut dump: impl BufRead,
    mut to: impl Write,
    findings: &mpsc::Receiver<Finding>,
) -> io::Result<Vec<String>> {
    let mut line = Vec::new();
    let mut inserts = Vec::new();
    let mut warnings = Vec::new();
    let mut is_in_routine = false;
    while dump.read_until(b'\n', &mut line)? > 0 {
        for finding in findings.try_iter() {
            match finding {
                Finding::UnsetGeometry(table) => inserts.push(format!("INSERT INTO {table} ")),
                Finding::Warning(warning) => warnings.push(warning),
            }
        }

        if let Some(delimiter) = line.strip_prefix(b"DELIMITER ") {
            is_in_routine = delimiter.trim_ascii() != b";";
        }
        if !is_in_routine && inserts.iter().any(|insert| line.starts_with(insert.as_bytes())) {
            line.splice(.."INSERT".len(), *b"INSERT IGNORE");
        }

        to.write_all(&line)?;
        line.clear();
    }

    to.flush()?;
    Ok(warnings)
}

/// Relays one connection to a port of this machine, until either side closes it.
pub(super) async fn relay(
    listener: TcpListener,
    port: u16,
    findings: mpsc::Sender<Finding>,
) -> io::Result<()> {
    let (mut client, _) = listener.accept().await?;
    drop(listener);

    let server = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;

    let mut session = Session { server, numbered: BTreeSet::new(), findings };
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut first_byte = [0];
    loop {
        tokio::select! {
            read = session.server.read(&mut buffer) => match read? {
                0 => return Ok(()),
                count => client.write_all(&buffer[..count]).await?,
            },
            peeked = client.peek(&mut first_byte) => match peeked? {
                0 => return Ok(()),
                _ => session.pass(read_packet(&mut client).await?).await?,
            },
        }
    }
}

struct Packet {
    number: u8,
    body: Vec<u8>,
}

struct Session {
    server: TcpStream,
    /// The `ENUM` and `SET` columns to dump as numbers, for the table whose definition was read last.
    numbered: BTreeSet<String>,
    findings: mpsc::Sender<Finding>,
}

impl Session {
    /// Forwards one request from `mariadb-dump` to the server. All earlier responses have been read by then,
    /// so the relay can first run its own queries on the same connection.
    async fn pass(&mut self, mut packet: Packet) -> io::Result<()> {
        // Packet 1 is the client's handshake response, which starts with its capability flags.
        if packet.number == 1
            && let [low, high, ..] = &packet.body[..]
            && u16::from_le_bytes([*low, *high]) & OPAQUE != 0
        {
            return Err(io::Error::other("mariadb-dump asks for TLS or compression within the tunnel"));
        }

        if let Some(sql) = packet.body.strip_prefix(ROWS_QUERY) {
            let query = RowsQuery::parse(sql)
                .ok_or_else(|| io::Error::other("mariadb-dump sent an unknown query"))?;
            packet.body = self.rows_query(&query).await?.into();
        } else if let Some(table) = packet.body.strip_prefix(DEFINITION_QUERY)
            && let Some(query) = self.definition_query(&String::from_utf8_lossy(table)).await?
        {
            packet.body = query.into();
        }

        write_packet(&mut self.server, &packet).await
    }

    async fn rows_query(&mut self, query: &RowsQuery<'_>) -> io::Result<String> {
        let mut known = columns(&mut self.server, query.table).await?;
        for column in &mut known {
            if self.numbered.contains(&column.name) {
                column.kind = ColumnKind::Numbered;
            }
        }

        let geometries = known.iter().filter(|column| column.kind == ColumnKind::Geometry);
        let unset: Vec<String> = geometries.map(|column| format!("LENGTH({}) = 0", column.name)).collect();
        if !unset.is_empty() {
            let any = format!(
                "SELECT 1 FROM (SELECT {} AS unset {}) a WHERE unset LIMIT 1",
                unset.join(" OR "),
                query.rest
            );
            if !ask(&mut self.server, &any).await?.is_empty() {
                let _ = self.findings.send(Finding::UnsetGeometry(query.table.into()));
            }
        }

        Ok(query.exact(&known))
    }

    /// Returns a query that yields the table's exact definition, or `None` if `SHOW CREATE TABLE` is already
    /// exact.
    async fn definition_query(&mut self, table: &str) -> io::Result<Option<String>> {
        let printed = match ask(&mut self.server, &format!("SHOW CREATE TABLE {table}")).await {
            // Leave the original query unchanged, so that `mariadb-dump` gets the same error and reports it.
            Err(error) if error.kind() == REFUSED => return Ok(None),
            rows => rows?.concat(),
        };

        if !printed.starts_with(b"CREATE TABLE ") {
            return Ok(None);
        }

        let exact = definition::exact(&mut self.server, table, &printed).await?;
        self.numbered = exact.numbered;

        for warning in exact.warnings {
            let _ = self.findings.send(Finding::Warning(warning));
        }

        if exact.text == printed {
            return Ok(None);
        }
        Ok(Some(format!("\x03SELECT '' AS `Table`, X'{}' AS `Create Table`", HEXUPPER.encode(&exact.text))))
    }
}

/// Queries a table's columns. `table` must already be quoted.
pub(super) async fn columns(server: &mut TcpStream, table: &str) -> io::Result<Vec<Column>> {
    let name = table.strip_prefix('`').and_then(|name| name.strip_suffix('`')).unwrap_or(table);
    let name = HEXUPPER.encode(name.replace("``", "`").as_bytes());
    let rows = ask(server, &format!("{COLUMNS} X'{name}' ORDER BY ORDINAL_POSITION")).await?;
    Ok(rows.iter().filter_map(|row| Column::parse(row)).collect())
}

/// Runs a query, and returns the last value of each row, skipping NULLs.
pub(super) async fn ask(server: &mut TcpStream, sql: &str) -> io::Result<Vec<Vec<u8>>> {
    write_packet(server, &Packet { number: 0, body: format!("\x03{sql}").into() }).await?;
    read_values(server).await
}

pub(super) async fn ask_one(server: &mut TcpStream, sql: &str) -> io::Result<String> {
    let value =
        ask(server, sql).await?.pop().ok_or_else(|| io::Error::new(REFUSED, "MariaDB does not reveal it"))?;
    Ok(String::from_utf8_lossy(&value).into_owned())
}

/// Reads an answer: an OK packet, or a description and the rows, each followed by an end packet.
async fn read_values(server: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<Vec<u8>>> {
    let mut values = Vec::new();
    let mut is_described = false;
    loop {
        match &read_packet(server).await?.body[..] {
            // The error code and the SQL state precede the message.
            [ERROR, rest @ ..] => {
                return Err(io::Error::new(REFUSED, String::from_utf8_lossy(rest.get(8..).unwrap_or(rest))));
            }
            [END, ..] if is_described => return Ok(values),
            [END, ..] => is_described = true,
            row if is_described => {
                if let Some(value) = last_value(row) {
                    values.push(value.to_vec());
                }
            }
            [OK, ..] => return Ok(values),
            _ => {}
        }
    }
}

/// Returns a row's last value. Each value has a length prefix of one, three or four bytes.
fn last_value(mut row: &[u8]) -> Option<&[u8]> {
    loop {
        let (length, rest) = match row {
            [NULL, ..] | [] => return None,
            [0xfc, low, high, rest @ ..] => (u32::from_le_bytes([*low, *high, 0, 0]), rest),
            [0xfd, low, middle, high, rest @ ..] => (u32::from_le_bytes([*low, *middle, *high, 0]), rest),
            [length, rest @ ..] => (u32::from(*length), rest),
        };

        match rest.split_at_checked(length as usize)? {
            (value, []) => return Some(value),
            (_, later) => row = later,
        }
    }
}

async fn read_packet(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Packet> {
    let [low, middle, high, number] = from.read_u32_le().await?.to_le_bytes();
    let mut body = vec![0; usize::from(low) | usize::from(middle) << 8 | usize::from(high) << 16];
    from.read_exact(&mut body).await?;
    Ok(Packet { number, body })
}

/// Writes one packet. Even a table's 1,017 columns make a query far below the 16 MiB limit of a packet.
async fn write_packet(to: &mut TcpStream, packet: &Packet) -> io::Result<()> {
    let [low, middle, high, ..] = packet.body.len().to_le_bytes();
    let header = [low, middle, high, packet.number];
    to.write_all(&[&header[..], &packet.body[..]].concat()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_inexact_columns_are_changed_also_in_the_query_of_an_older_client() {
        let bodies: [&[u8]; 7] =
            [b"\x01", b"\x03def", b"\xfe", b"\x03-1n", b"\x08y1` FROM", b"\x03b0h", b"\xfe"];
        let answer = bodies.map(|body| [&body.len().to_le_bytes()[..4], body].concat()).concat();
        let rows = read_values(&mut &answer[..]).await.unwrap();
        let known: Vec<Column> = rows.iter().filter_map(|row| Column::parse(row)).collect();
        let exact = |sql: &str| RowsQuery::parse(sql.as_bytes()).unwrap().exact(&known);
        assert_eq!(exact("* FROM `t`"), "\x03SELECT SQL_NO_CACHE `n`, YEAR(``` FROM`) AS ``` FROM` FROM `t`");
        assert_eq!(
            exact("`h`, row_end FROM `t` FOR SYSTEM_TIME ALL"),
            "\x03SELECT SQL_NO_CACHE CONVERT(`h` USING binary) AS `h`, row_end FROM `t` FOR SYSTEM_TIME ALL"
        );
    }
}
