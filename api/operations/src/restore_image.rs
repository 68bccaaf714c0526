//! The step that restores the file of a lost image or archive, under the same id.
//!
//! The runner's node reports the replica as it does any other. The report needs no fence, because the state has the file's digest.

use scp_api_core::run::{Run, propose};
use scp_backend::{ByteStream, Consistency};
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Command, ImageId, Report, compliance::holding::Holding, fact::ReportBatch, operation::OperationKind,
};
use scp_state::feasibility;

/// Stores and verifies the file that [`scp_backend::read_image`] has returned. Does nothing unless the image is lost.
pub(crate) async fn restore_image(run: &Run, id: ImageId, file: ByteStream) -> Result<(), Problem> {
    let cluster = run.call.cluster();
    let node = run.call.cluster().node();
    let state = cluster.read(Consistency::Stale).await?.state;
    let Some(image) = state.compute.images.get(&id).filter(|image| image.is_lost()) else {
        return Ok(());
    };

    if let Some(here) = state.nodes.get(&node)
        && let Some(obstacle) = feasibility::ban(&state, Holding::Image(id), here)
    {
        let why = format!("image {} cannot be restored: {} {obstacle}", image.name, here.profile.name);
        return Err(
            Problem::new(Code::WrongState, why).remedy("Restore it on another server: scpctl node list")
        );
    }

    // A rebuilt city gets back all that it had. A project's own restore is limited to its share of the disk.
    let disk = &run.call.server.shared.options.system_disk;
    let is_recovery = run.record().is_some_and(|operation| operation.work.is(OperationKind::CityRecovery));
    let _arrival = if is_recovery { None } else { Some(disk.charge(id, image.project)) };

    // Store the bytes as they are: the file was examined when it was uploaded, and must not be converted
    // again.
    if cluster.take_disk(id, run.counted(file)).await?.digest != image.content.digest {
        cluster.discard_image(id).await?;
        let why = format!("the backup of image {} does not match the image's SHA-256", image.name);
        return Err(Problem::new(Code::BadContent, why).remedy("Restore another backup: scpctl backup list"));
    }

    let report = ReportBatch { node, reports: vec![Report::ImageHeld { image: id }] };
    propose(cluster, &run.live, Command::Report(report)).await.map(drop)
}
