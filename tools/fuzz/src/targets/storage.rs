//! The protocols of volumes and shares.

use super::block_on;
use crate::{Parser, Seeds, Target};

pub const TARGET: Target = Target {
    name: "storage",
    sources: &["drivers/volume/src/nbd"],
    parsers: &[
        Parser::new("NBD client", |bytes| block_on(scp_volume::fuzz::nbd_client(bytes)), nbd_requests)
            .accepting(2),
        Parser::new("NBD server", |bytes| block_on(scp_volume::fuzz::nbd_server(bytes)), nbd_replies)
            .accepting(3),
        Parser::new("NFS", |bytes| block_on(scp_share::fuzz::nfs(bytes)), nfs_replies).accepting(3),
        Parser::new("iSCSI", |bytes| block_on(scp_share::fuzz::iscsi(bytes)), iscsi_commands),
    ],
};

/// All three protocols consist of big-endian words.
fn words(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

/// A handshake with structured replies and a context, and a read.
fn nbd_requests() -> Seeds {
    let option =
        |kind: u32, data: &[u8]| [b"IHAVEOPT", &words(&[kind, data.len() as u32])[..], data].concat();
    let context = option(10, b"\0\0\0\x04disk\0\0\0\x01\0\0\0\x0fbase:allocation");
    let handshake = [words(&[3]), option(8, b""), context, option(7, b"\0\0\0\x04disk\0\0")].concat();
    vec![handshake, words(&[0x2560_9513, 0, 0, 1, 0, 4096, 512])]
}

/// A simple reply, a hole, and handshakes that are followed by a block status and by data.
fn nbd_replies() -> Seeds {
    let option = |asked: u32, kind: u32, data: &[u8]| {
        [&words(&[0x0003_e889, 0x0455_65a9, asked, kind, data.len() as u32])[..], data].concat()
    };
    let last_chunk = |kind: u32, data: &[u32]| {
        [words(&[0x668e_33ef, 1 << 16 | kind, 0, 0, 4 * data.len() as u32]), words(data)].concat()
    };
    let go = [option(7, 3, b"\0\0\0\0\0\0\0\x10\0\0\0\x01"), option(7, 1, b"")].concat();

    let context = [option(8, 1, b""), option(10, 4, &words(&[1])), option(10, 1, b"")].concat();
    let simple = words(&[0x6744_6698, 0, 0, 0]);
    vec![
        [context, go.clone(), last_chunk(5, &[1, 1 << 19, 0, 1 << 19, 2])].concat(),
        [go, simple.clone(), vec![0; 64]].concat(),
        last_chunk(2, &[0, 4096, 64]),
        simple,
    ]
}

/// An accepted call with and without its fragment header, a read, and a directory with one entry.
fn nfs_replies() -> Seeds {
    vec![
        words(&[0x8000_0018, 1, 1, 0, 0, 0, 0]),
        words(&[1, 1, 0, 0, 0, 0]),
        words(&[0, 0, 4, 1, 4, 0x6461_7461]),
        words(&[0, 0, 0, 0, 1, 0, 7, 1, 0x6100_0000, 0, 1, 0, 0, 0, 1]),
    ]
}

/// WRITE SAME with four bytes of data, and a READ.
fn iscsi_commands() -> Seeds {
    let command = |data_bytes: u32, operation: u32| {
        words(&[1 << 24, data_bytes, 0, 0, 0, 0, 0, 0, operation << 24, 0, 0, 0])
    };
    vec![[command(4, 0x41), words(&[7]), command(0, 0x28)].concat()]
}
