//! Database dumps, and what clients and engines send or write.

use std::io::{self, Cursor, Read};

use scp_database::fuzz::TURN;
use scp_formats::{
    advisor::Dump,
    dump::{self, DumpError, Engine, Options},
};

use super::{
    archives::{gzip, zstd},
    block_on,
    file_set::FileSet,
    temporary_file,
};
use crate::{Parser, Seeds, Target, seeds};

pub const DUMP: Target = Target {
    name: "dump",
    sources: &["formats/src/dump", "formats/src/advisor/dump.rs"],
    parsers: &[
        Parser::new("PostgreSQL", |bytes| translate(bytes, Engine::Postgres), sql_seeds).accepting(20),
        Parser::new("MariaDB", |bytes| translate(bytes, Engine::MariaDb), sql_seeds).accepting(20),
        Parser::new("advisor", |bytes| Dump::scan("dump.sql", &mut &*bytes).is_ok(), sql_seeds).accepting(20),
        Parser::new("container", container, container_seeds).accepting(5),
    ],
};

pub const PROTOCOLS: Target = Target {
    name: "database",
    sources: &["drivers/database/src/session"],
    parsers: &[
        Parser::new("proxy", |bytes| block_on(scp_database::fuzz::conversation(bytes)), conversations)
            .accepting(20),
        Parser::new(
            "binlog",
            |bytes| block_on(scp_database::fuzz::binlog(temporary_file(bytes).path())),
            binlogs,
        ),
    ],
};

const DUMPS: &str = "cli/tests/inputs/files/dumps";
/// `SELECT 1;` in the format xz, for which we have no encoder.
const XZ: &str = "fd377a585a0000016922de36020021010c0000008f98419c01000953454c45435420\
    313b0a0000007fa90e5000011e0aea6312149042990d010000000001595a";
/// How much of a compressed dump is read. A valid one can be of any size.
const UNPACKED_BYTES_MAX: u64 = 1 << 20;

/// Translates a dump as an import does: the second pass knows the owner that the first has found.
fn translate(bytes: &[u8], engine: Engine) -> bool {
    let mut options = Options { engine, only: None, is_edited: true, owner: None };
    let Ok(report) = dump::translate_sql(&mut &*bytes, &options, &mut io::sink()) else { return false };
    drop((report.roles.restricted(), report.roles.memberships().count()));

    options.owner = report.roles.owner().map(str::to_owned);
    options.is_edited = false;
    drop(dump::translate_sql(&mut &*bytes, &options, &mut io::sink()));
    true
}

fn sql_seeds() -> Seeds {
    let tested = seeds::literals("formats/src/dump").into_iter().filter(|text| text.contains(&b';'));
    tested
        .chain(
            [DUMPS, "examples/shop.sql", "examples/participate/schema.sql"]
                .into_iter()
                .flat_map(seeds::files),
        )
        .collect()
}

fn container(bytes: &[u8]) -> bool {
    let mut consume = |sql: &mut dyn Read| {
        io::copy(&mut sql.take(UNPACKED_BYTES_MAX), &mut io::sink()).map_err(DumpError::Read)
    };
    // For PostgreSQL, an archive would start `pg_restore`.
    dump::unpack_from(Cursor::new(bytes), Engine::MariaDb, &mut consume).is_ok()
}

fn container_seeds() -> Seeds {
    let sql = "\u{feff}SELECT '😀';\n";
    let wide: Vec<u8> = sql.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let zipped = FileSet::from_iter([("a.sql", gzip(&wide))]).zip(zip::CompressionMethod::Stored);
    let xz = data_encoding::HEXLOWER.decode(XZ.as_bytes()).expect("it is hexadecimal");
    vec![gzip(sql.as_bytes()), zstd(&wide), xz, zipped, wide]
}

fn postgres(kind: &[u8], body: &[u8]) -> Vec<u8> {
    [kind, &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

fn mysql(number: u8, body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_le_bytes()[..3], &[number], body].concat()
}

/// An input of [`scp_database::fuzz::conversation`].
fn conversation(mode: u8, turns: &[Vec<u8>]) -> Vec<u8> {
    [vec![mode], turns.join(&TURN)].concat()
}

/// A login at each engine, and sessions with the statements that the proxy's sources mention.
fn conversations() -> Seeds {
    let startup = postgres(b"", b"\0\x03\0\x02user\0ana\0database\0shop\0_pq_.a\0b\0\0");
    let first = postgres(b"p", b"SCRAM-SHA-256\0\0\0\0\x0bn,,n=,r=abc");
    let greeting = mysql(0, &[&b"\x0a10.11\0"[..], &[1; 44], b"mysql_native_password\0"].concat());
    let hello = mysql(1, &[&[8, 0x82, 8, 0][..], &[0; 28], b"ana\0\x01xshop\0other\0"].concat());
    let mut all = vec![conversation(0, &[[startup, first].concat()]), conversation(1, &[hello, greeting])];

    let ready = [postgres(b"C", b"SET\0"), postgres(b"S", b"a\0b\0"), postgres(b"Z", b"I")].concat();
    let row = [postgres(b"D", b"\0\x02\0\0\0\x01a\0\0\0\x01b"), ready.clone()].concat();
    let ok = mysql(1, &[0, 0, 0, 2, 0, 0, 0]);
    let end = [0xfe, 0, 0, 2, 0];
    let rows =
        [mysql(1, &[1]), mysql(2, b"\x03def"), mysql(3, &end), mysql(4, b"\x01a"), mysql(5, &end)].concat();
    let prepared = mysql(1, &[0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    let execute = mysql(0, &[0x17, 1, 0, 0, 0, 0, 1, 0, 0, 0]);

    let statements = seeds::literals("drivers/database/src/session").into_iter();
    for sql in statements.filter(|text| {
        text.len() < 150 && text.get(..3).is_some_and(|it| it.iter().all(u8::is_ascii_uppercase))
    }) {
        let simple = postgres(b"Q", &[&sql[..], b"\0"].concat());
        let extended =
            [postgres(b"P", &[b"s\0", &sql[..], b"\0\0\0"].concat()), postgres(b"S", b"")].concat();
        all.push(conversation(2, &[simple, ready.clone(), extended, ready.clone(), row.clone()]));

        let [query, prepare] = [3, 0x16].map(|command| mysql(0, &[&[command][..], &sql].concat()));
        let turns =
            [query, rows.clone(), prepare, prepared.clone(), execute.clone(), ok.clone(), rows.clone()];
        all.push(conversation(3, &turns));
    }
    all
}

/// A binlog with a list of earlier transactions, a GTID and a `COMMIT`.
fn binlogs() -> Seeds {
    let event = |kind: u8, body: &[u8]| {
        let length = 19 + body.len() as u32;
        [&[0, 0, 0, 0, kind, 1, 0, 0, 0][..], &length.to_le_bytes(), &[0; 6], body].concat()
    };
    let list = [&[1, 0, 0, 0][..], &[1; 16]].concat();

    vec![
        [b"\xfebin".to_vec(), event(163, &list), event(162, &[2; 19]), event(2, b"shop\0COMMITcrc.")]
            .concat(),
    ]
}
