//! Writes a backup from a schedule's folder into a new volume.

use std::io;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, future::ready, stream};
use scp_api_core::run::{Run, STALLED_AFTER};
use scp_backend::{
    ByteStream, SavedVolume,
    restore::{Extents, VolumeSize},
};
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use scp_model::{
    Command, ImageId, Kind, Level, ProjectId, Rejection, ResourceId, ResourceKey, Subject, Unit,
    app::LastApp,
    backup::saved::{Restoration, RestoredDetails},
    command::{Amend, DeleteResource, ImageChange},
    image::Firmware,
    volume::snapshot::SnapshotOwner,
};
use tokio::{
    io::AsyncReadExt,
    time::{Instant, sleep, timeout},
};
use tokio_util::io::StreamReader;

use super::data::{HEAD_WITHIN, check_space, fill_from, renew, restores, unreadable};
use crate::{
    admission::{
        backup,
        image::{About, worth_sending},
    },
    host,
    runner::DEBOUNCE,
};

const BLOCK_BYTES: u64 = 1 << 20;

/// Whether this operation can write a backup directly into a volume.
pub(crate) fn can_fill(run: &Run) -> bool {
    run.record().is_some() && restores(&run.call).is_ok()
}

/// The id of the volume whose replicas hold an image that [`as_snapshot`] has restored.
pub fn holder_of(image: ImageId) -> ResourceId {
    ResourceId(image.0)
}

/// Restores a schedule's backup into a temporary volume, and creates the image as a snapshot of that volume so that its
/// data is encrypted. Returns the command that deletes the volume; its replicas remain for as long as the image exists.
pub(crate) async fn as_snapshot(
    run: &mut Run,
    schedule: ResourceId,
    saved: SavedVolume,
    image: About,
) -> Result<Command, Problem> {
    let id = holder_of(image.id);
    if !has_created(run, Subject::Image(image.id)) {
        worth_sending(&run.call, &image, 1)?;
        let is_uefi =
            saved.boots && detect_firmware(run, schedule, saved.clone()).await? == Some(Firmware::Uefi);
        let name = format!("restoring-{:08x}", id.0.as_u128() & 0xffff_ffff);
        into_new_volume(run, schedule, saved, NewVolume { id, name, project: image.project }).await?;

        // Wait until the volume head that wrote the restored data has stopped, because a snapshot is refused until then.
        let deadline = Instant::now() + HEAD_WITHIN;
        while run.call.state.holdout(Unit::Head(id)).is_some() && Instant::now() < deadline {
            sleep(DEBOUNCE).await;
            renew(run).await?;
        }

        let taken = run.call.cluster().take_snapshot(None, &[id], SnapshotOwner::Unclaimed).await?;
        let taken = taken.ok_or_else(|| {
            Problem::new(Code::WrongState, "the replicas of the restored disk cannot hold a snapshot")
                .remedy("Repeat the restore with --volumes.")
        })?;

        let mut claim = image.claim(id, taken.id);
        if is_uefi && let Command::RegisterImage(register) = &mut claim {
            register.changes.push(ImageChange::Uefi);
        }
        run.commit(claim).await?;
    }

    Ok(Command::DeleteResource(DeleteResource { key: ResourceKey { kind: Kind::Volume, id } }))
}

async fn detect_firmware(
    run: &Run,
    schedule: ResourceId,
    saved: SavedVolume,
) -> Result<Option<Firmware>, Problem> {
    let (_, bytes) = run.call.cluster().read_backup(schedule, saved).await?;
    let mut reader = StreamReader::new(run.counted(bytes)).take(BLOCK_BYTES);
    let mut start = Vec::new();
    reader.read_to_end(&mut start).await.map_err(unreadable)?;
    Ok(restores(&run.call)?.detect_firmware(&start))
}

pub(crate) struct NewVolume {
    pub(crate) id: ResourceId,
    pub(crate) name: String,
    pub(crate) project: ProjectId,
}

pub(crate) async fn into_new_volume(
    run: &mut Run,
    schedule: ResourceId,
    saved: SavedVolume,
    new: NewVolume,
) -> Result<(), Problem> {
    let NewVolume { id, name, project } = new;
    backup::keeps_policy(&run.call, &saved, project).await?;
    if !has_created(run, Unit::Replica(id).subject()) {
        let create = v1::VolumeCreate {
            id: Some(id.to_string()),
            name,
            project: Some(project.to_string()),
            size_mib: Some(saved.size_bytes.div_ceil(1 << 20)),
            ..v1::VolumeCreate::default()
        };

        let client = host::client(run, run.step().filling())?;
        client.create_resource::<v1::Volume>(&create).await.map_err(scp_workflow::Error::from)?;
        renew(run).await?;
    }

    // Check that this operation really created the volume. The client chooses the id, and a creation request
    // that matches an existing volume succeeds as if it were a retry.
    if !has_created(run, Unit::Replica(id).subject()) {
        return Err(Rejection::IdTaken { subject: Unit::Replica(id).subject() }.into());
    }

    inherit_access_rule(run, &saved, id, project).await?;
    let cluster = run.call.server.shared.cluster.clone();
    let source = saved.id;
    let mut size = VolumeSize { size_bytes: saved.size_bytes, data_bytes: 0 };

    let read = move |cursor: u64| {
        let cluster = cluster.clone();
        let saved = saved.clone();
        let open = async move {
            let read = cluster.read_backup(schedule, saved).await;
            read.map(|(length, bytes)| without_zeros(bytes, cursor, length)).map_err(io::Error::other)
        };
        io::Result::Ok((0_u64, open.boxed().try_flatten_stream().boxed()))
    };

    if run.call.state.fill_of(id).is_some_and(|fill| fill.cursor == 0) {
        check_space(&run.call, id, size)?;
        // The backup folder's listing does not say how much of the volume holds data. Measure that only if
        // the volume's full size would not fit.
        if check_space(&run.call, id, VolumeSize { data_bytes: size.size_bytes, ..size }).is_err() {
            run.say("Space is short, so the backup is first read to measure its data.".to_owned());
            let mut extents: Extents = read(0).map_err(unreadable)?.1;
            while let Some((_, block)) = extents.try_next().await.map_err(unreadable)? {
                size.data_bytes += block.len() as u64;
            }
        }
    }

    fill_from(run, id, source, size, &read).await
}

/// Records in a restored volume whose data it holds. The original may be gone.
async fn inherit_access_rule(
    run: &mut Run,
    saved: &SavedVolume,
    copy: ResourceId,
    project: ProjectId,
) -> Result<(), Problem> {
    let of_original = run.call.state.last_app_of_copy(Unit::Replica(saved.volume).subject(), Some(project));
    let last_app = LastApp::strictest(of_original.into_iter().chain(saved.last_app.clone()));
    if last_app.is_none() || run.call.state.level < Level::FIFTH {
        return Ok(());
    }

    let amend = Amend {
        subject: Unit::Replica(copy).subject(),
        tag: None,
        labels: Default::default(),
        command: None,
        annotations: None,
        fence: run.step().fence,
        protects: false,
        activity: Default::default(),
        restores: Some(Box::new(Restoration { class: None, details: RestoredDetails::None, last_app })),
    };
    run.commit(Command::Amend(Box::new(amend))).await?;
    Ok(())
}

fn has_created(run: &Run, subject: Subject) -> bool {
    run.record().is_some_and(|record| record.created.contains(&subject))
}

/// Streams a disk's non-zero blocks that end after the offset `cursor`. Fails unless the disk has exactly `length` bytes.
fn without_zeros(bytes: ByteStream, cursor: u64, length: u64) -> Extents {
    let blocks =
        stream::try_unfold((StreamReader::new(bytes), 0_u64), move |(mut reader, offset)| async move {
            // The last read finds either the end of the stream, or an error that follows the last byte.
            let mut block = Vec::with_capacity(BLOCK_BYTES as usize);
            let mut part = (&mut reader).take(BLOCK_BYTES);
            let read = timeout(STALLED_AFTER, part.read_to_end(&mut block)).await?? as u64;
            if read != length.saturating_sub(offset).min(BLOCK_BYTES) {
                return Err(io::Error::other(format!("it does not have the {length} bytes that were saved")));
            }

            // Yield, because reading the zeros of a hole never waits, and would starve other tasks.
            tokio::task::yield_now().await;
            Ok((read > 0).then(|| ((offset, Bytes::from(block)), (reader, offset + read))))
        });

    let wanted = blocks.try_filter(move |(offset, block): &(u64, Bytes)| {
        // A block is all zeros if its first byte is zero, and each byte equals the next.
        let has_data = block[0] != 0 || !block.starts_with(&block[1..]);
        ready(has_data && offset + block.len() as u64 > cursor)
    });
    wanted.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn offsets(cursor: u64, length: u64) -> io::Result<Vec<u64>> {
        let pieces = [vec![1_u8], vec![0; 2 * BLOCK_BYTES as usize], vec![2]]
            .map(|piece| io::Result::Ok(Bytes::from(piece)));
        without_zeros(Box::pin(stream::iter(pieces)), cursor, length)
            .map_ok(|(offset, _)| offset)
            .try_collect()
            .await
    }

    #[tokio::test]
    async fn a_fill_skips_zeros_and_what_it_has_written_and_refuses_another_length() {
        let last = 2 * BLOCK_BYTES;
        assert_eq!(offsets(0, last + 2).await.expect("reads"), [0, last]);
        assert_eq!(offsets(BLOCK_BYTES, last + 2).await.expect("reads"), [last]);
        assert!(offsets(0, last + 3).await.is_err() && offsets(0, last).await.is_err());
    }
}
