//! Entry points for `tools/fuzz`. Each returns whether it has accepted its input.

use std::collections::HashSet;

use nfs3_types::{nfs3, rpc::rpc_msg, xdr_codec::Unpack};

use crate::{client::locks::wire::Results, rpc, server::portal};

/// Parses the bytes as an NFS server's output: fragments, a reply header, and list, data and lock results.
pub async fn nfs(bytes: &[u8]) -> bool {
    drop(rpc::receive(bytes, &Default::default(), &tokio::sync::watch::Sender::new(HashSet::new())).await);
    let mut results = Results::new(bytes.to_vec());
    let _ = (results.change(), results.of_file().map(|result| (result.state_id(), result.conflict())));

    let accepted = [
        rpc_msg::unpack(&mut &*bytes).is_ok(),
        nfs3::READ3res::unpack(&mut &*bytes).is_ok(),
        nfs3::READDIRPLUS3res::unpack(&mut &*bytes).is_ok(),
        nfs3::READLINK3res::unpack(&mut &*bytes).is_ok(),
        nfs3::LOOKUP3res::unpack(&mut &*bytes).is_ok(),
    ];
    accepted.contains(&true)
}

/// Feeds the bytes to the iSCSI portal as an initiator's input. Asserts that the portal adds no bytes, and
/// forwards no WRITE SAME command.
pub async fn iscsi(bytes: &[u8]) -> bool {
    let mut passed = Vec::new();
    drop(portal::pass_requests(bytes, &mut passed).await);
    assert!(passed.len() <= bytes.len());

    let mut rest = &passed[..];
    while let Some((header, after)) = rest.split_first_chunk::<{ portal::HEADER_BYTES }>() {
        assert!(header[0] & 0x3f != 1 || ![0x41, 0x93].contains(&header[32]));
        let data = u32::from_be_bytes([0, header[5], header[6], header[7]]) as usize;
        rest = after.get(usize::from(header[4]) * 4 + data.next_multiple_of(4)..).unwrap_or_default();
    }

    !passed.is_empty()
}
