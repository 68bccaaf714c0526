//! What backups and restores need: the segments of a frozen replica, and a writer to the head.

use std::{io::ErrorKind, time::Duration};

use futures::TryStreamExt;
use scp_model::{Epoch, Op, Unit, volume::ReplicaFormat};
use scp_vm::Driver;
use scp_volume::{FrozenVolume, Lineage, SegmentMap, VolumeWriter};

use super::{EPOCH, Mirror, SIZE_MIB};
use crate::VOLUME;

const WITHIN: Duration = Duration::from_secs(20);

impl Mirror {
    /// Freezes the replica on `node` for a reader on the first node, after waiting for the previous snapshot to end.
    async fn freeze(&self, node: usize, reverts: u64) -> FrozenVolume {
        let (config, lineage) = (&self.nodes[node].config, Lineage { volume: VOLUME, base: None, reverts });
        let frozen = async {
            loop {
                match self.nodes[0].driver.freeze(lineage, (config.me, config.gate.ip())).await {
                    Err(error) if error.kind() == ErrorKind::ResourceBusy => {}
                    frozen => return frozen.expect("a snapshot"),
                }
            }
        };
        tokio::time::timeout(WITHIN, frozen).await.expect("the previous snapshot ends")
    }
}

/// The offsets, in MiB, of the segments that a backup has to read.
fn changed(now: &SegmentMap, before: &SegmentMap) -> Vec<u64> {
    now.iter().filter(|it| before.iter().all(|old| old != *it)).map(|it| it.offset >> 20).collect()
}

#[tokio::test]
async fn both_replicas_list_the_segments_of_the_instant_and_only_changes_get_new_digests() {
    let (mirror, none) = (Mirror::new(ReplicaFormat::Encrypted).await, SegmentMap::default());
    mirror.hosted().await;
    assert!(mirror.guest(&["write -P 1 3M 2M", "write -P 1 8M 4k", "write -P 1 44M 4k"]));
    let (near, far) = (mirror.freeze(0, 0).await, mirror.freeze(1, 0).await);
    assert!(mirror.guest(&["write -P 2 4M 4k", "write -z -u 8M 4k", "write -P 2 20M 4k"]));
    let first = near.segments(&none).await.unwrap();
    assert_eq!(changed(&first, &none), [0, 4, 8, 44]);
    assert_eq!(far.segments(&none).await.unwrap(), first);
    assert!(far.read(SIZE_MIB << 20, 1).await.is_err());
    let (data, hole) = tokio::try_join!(far.read(3 << 20, 2 << 20), far.read(20 << 20, 100)).unwrap();
    assert!(data == vec![1_u8; 2 << 20] && hole == vec![0_u8; 100]);
    drop((near, far));

    let second = mirror.freeze(1, 0).await.segments(&first).await.unwrap();
    assert_eq!(changed(&second, &first), [4, 20]);
    let reverted = mirror.freeze(0, 1).await.segments(&second).await.unwrap();
    assert_eq!(changed(&reverted, &second), [0, 4, 20, 44]);
}

#[tokio::test]
async fn a_writer_fills_the_replicas_and_fails_with_its_head() {
    let mirror = Mirror::new(ReplicaFormat::Encrypted).await;
    mirror.hosted().await;
    let paths = &mirror.nodes[0].config.paths;
    for (head, within, kind) in
        [(0, WITHIN, ErrorKind::ConnectionAborted), (2, Duration::from_millis(50), ErrorKind::TimedOut)]
    {
        let refused = VolumeWriter::open(paths, VOLUME, Epoch(head), within).await;
        assert_eq!(refused.err().map(|error| error.kind()), Some(kind));
    }
    let mut source = vec![0_u8; (SIZE_MIB << 20) as usize];
    source[5000..3 << 20].fill(7);
    (1..40).for_each(|at: usize| source[(20 << 20) + at * 50_000] = at as u8);
    let mut writer = VolumeWriter::open(paths, VOLUME, EPOCH, WITHIN).await.unwrap();
    writer.write(4096, &source[4096..22 << 20]).await.unwrap();
    assert!(writer.write(SIZE_MIB << 20, &[1]).await.is_err());
    writer.flush().await.unwrap();
    let pieces: Vec<bytes::Bytes> = mirror.freeze(1, 0).await.into_contents().1.try_collect().await.unwrap();
    assert!(pieces.concat() == source);

    let remove = Op::RemoveUnit { unit: Unit::Head(VOLUME), epoch: EPOCH };
    mirror.nodes[0].driver.carry_out(&remove).await.unwrap();
    assert_eq!(writer.flush().await.unwrap_err().kind(), ErrorKind::ConnectionAborted);
}
