//! The step that restores the file of a lost image or archive, under the same id.
//!
//! The runner's node reports the replica as it does any other. The report needs no fence, because the state has the file's digest.

use std::io;

use futures::StreamExt;
use scp_cluster::{ByteStream, ClusterError, Consistency};
use scp_model::{
    Command, ImageId, Report,
    fact::ReportBatch,
    holding::Holding,
    image::{Image, ImageFormat},
};
use scp_state::feasibility;

use super::{Run, run::propose};
use crate::{Code, v1::Problem};

/// Number of copies that a node stores of an image: as chunks and as one file.
const COPIES: u64 = 2;
/// The image store leaves a hole for a block of zeros of this size.
const HOLE_BYTES: usize = 16 << 10;

impl Run {
    /// Stores and verifies the file that [`scp_cluster::read_image`] has returned. Does nothing unless the image is lost.
    pub async fn restore_image(&self, id: ImageId, file: ByteStream) -> Result<(), Problem> {
        let (cluster, node) = (self.call.cluster(), self.call.cluster().node());
        let state = cluster.read(Consistency::Stale).await?.state;
        let Some(image) = state.compute.images.get(&id).filter(|it| it.is_lost()) else { return Ok(()) };
        if let Some(here) = state.nodes.get(&node)
            && let Some(obstacle) = feasibility::ban(&state, Holding::Image(id), here)
        {
            let why = format!("image {} cannot be restored: {} {obstacle}", image.name, here.profile.name);
            return Err(
                Problem::new(Code::WrongState, why).remedy("Restore it on another server: scpctl node list")
            );
        }
        let room_bytes = self.call.server.shared.staging.spare_bytes().await? / COPIES;
        let file = within_room(image, room_bytes, self.counted(file))?;
        // Store the bytes as they are: the file was examined when it was uploaded, and must not be converted
        // again.
        if cluster.take_disk(id, file).await?.digest != image.content.digest {
            cluster.discard_image(id).await?;
            let why = format!("the backup of image {} does not match the image's SHA-256", image.name);
            return Err(
                Problem::new(Code::BadContent, why).remedy("Restore another backup: scpctl backup list")
            );
        }
        let report = ReportBatch { node, reports: vec![Report::ImageHeld { image: id }] };
        propose(cluster, &self.live, Command::Report(report)).await.map(drop)
    }
}

/// Refuses a file that does not fit. A raw disk may consist mostly of holes, so its data is counted as it arrives.
fn within_room(image: &Image, mut room_bytes: u64, file: ByteStream) -> Result<ByteStream, ClusterError> {
    static ZEROS: [u8; HOLE_BYTES] = [0; HOLE_BYTES];
    let room = scp_workflow::text::bytes(room_bytes);
    let why = format!("the server's system disk has room for only {room} of image {}", image.name);
    let may_be_sparse = !image.is_archive && image.content.format == ImageFormat::Raw;
    if !may_be_sparse && image.content.size_bytes > room_bytes {
        return Err(ClusterError::DiskFull { why });
    }
    Ok(Box::pin(file.map(move |bytes| {
        let bytes = bytes?;
        let data: usize = bytes.chunks(HOLE_BYTES).filter(|it| !ZEROS.starts_with(it)).map(<[u8]>::len).sum();
        let full = || io::Error::new(io::ErrorKind::StorageFull, why.clone());
        room_bytes = room_bytes.checked_sub(data as u64).ok_or_else(full)?;
        io::Result::Ok(bytes)
    })))
}
