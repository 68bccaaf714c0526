//! The comparison of in-sync replicas.

use std::process::Command;

use scp_model::volume::ReplicaFormat;
use scp_volume::copy::export_of;

use super::{EPOCH, Mirror};
use crate::{VOLUME, eventually};

#[tokio::test]
async fn replicas_that_match_their_checksums_but_not_each_other_are_found() {
    let mirror = Mirror::new(ReplicaFormat::Encrypted).await;
    mirror.hosted().await;
    assert!(mirror.guest(&["write -P 1 0 1M"]));
    eventually(async || mirror.sync().await.lost.is_empty()).await;

    let peers = mirror.nodes.each_ref().map(|node| (node.config.me, node.config.gate.ip()));
    let differences = async || {
        let (mut found, mut next) = (Vec::<u64>::new(), Some(0));
        while let Some(offset) = next {
            let step =
                mirror.nodes[0].driver.compare_replicas(VOLUME, &peers, offset).await.expect("they answer");
            found.extend(step.0);
            next = step.1;
        }
        found
    };
    assert!(differences().await.is_empty());

    // One replica gets other data with a valid checksum, as from the conversion of a damaged qcow2 file.
    let socket = mirror.nodes[1].config.paths.copy_socket(VOLUME);
    let uri = format!("nbd+unix:///{}?socket={}", export_of(EPOCH), socket.display());
    let written = Command::new("qemu-io").args(["-f", "raw", "-c", "write -P 2 17M 4k", &uri]).output();
    assert!(written.expect("qemu-io runs").status.success());
    assert_eq!(differences().await, [17_u64 << 20]);
    assert!(mirror.guest(&["write -P 3 17M 4k"]));
    assert!(differences().await.is_empty());
}
