//! Serves images piece by piece, to clients and to other cities.

use axum::{extract::Path, response::IntoResponse};
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
};
use scp_backend::chunks;
use scp_model::{
    Digest, Subject,
    image::{Image, Visibility},
};

use crate::{
    body::Params,
    v1::{self, Problem},
};

pub(crate) async fn piece(
    call: Call,
    Path((image, digest)): Path<(String, String)>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let image: &Image = call.find(Action::ImageRead, &image, query.project.as_deref())?;
    // A private image may be a snapshot, so require the same permission as for reading a volume.
    if image.visibility == Visibility::Private {
        call.may(Action::ImageManage, Scope::Project(image.project))?;
    }

    call.may_copy(image.id)?;
    call.may_pass_here(Subject::Image(image.id))?;
    if image.is_in_replicas() {
        return Err(scp_model::message::snapshot_in_replicas(&image.name).invalid("image").into());
    }

    let not_of_it = || Problem::not_found("piece", &digest);
    let wanted: Digest = digest.parse().map_err(|_| not_of_it())?;
    let list = call.cluster().image_piece(image, image.content.manifest).await?;
    if wanted == image.content.manifest {
        // Record the export once per image: every copy starts with the chunk list.
        call.export(Subject::Image(image.id)).await?;
        return Ok(call.stamp(list.into_response()));
    }
    call.may_read(scp_model::command::Access::Export, Subject::Image(image.id)).await?;

    // Serve only this image's chunks, not any chunk in the store.
    if !chunks(&list).any(|chunk| chunk == wanted) {
        return Err(not_of_it());
    }

    let bytes = call.cluster().image_piece(image, wanted).await?;
    Ok(call.stamp(bytes.into_response()))
}

pub(crate) async fn snapshot_content(
    call: Call,
    Path(image): Path<String>,
    Params(query): Params<v1::FileQuery>,
) -> Answer {
    let image: &Image = call.find(Action::ImageRead, &image, None)?;
    call.may(Action::ImageManage, Scope::Project(image.project))?;
    call.may_copy(image.id)?;
    call.may_pass_here(Subject::Image(image.id))?;

    let Some((source, snapshot)) = image.source.zip(call.state.snapshot_of(image)) else {
        return Err(Problem::invalid_field(
            "image",
            "is not in the replicas of a volume; download its pieces",
        ));
    };

    call.export(Subject::Image(image.id)).await?;
    let (length, bytes) =
        call.cluster().read_snapshot(source.volume, snapshot.id, query.offset.unwrap_or(0)).await?;
    Ok(call.bytes(length, bytes))
}
