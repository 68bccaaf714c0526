//! Restores a schedule's backup into a new volume. The result is a reference to that volume.

use async_trait::async_trait;
use scp_api_core::run::Run;
use scp_client::v1::{self, Problem};
use scp_model::{
    ResourceId,
    operation::{BackupReference, OperationKind, Workflow},
};
use serde_json::{Value, json};

use crate::{
    Steps,
    admission::backup,
    restore::volume::{NewVolume, into_new_volume},
};

pub struct VolumeRestoreSteps;

#[async_trait]
impl Steps for VolumeRestoreSteps {
    const KIND: OperationKind = OperationKind::VolumeRestore;
    type Parameters = BackupReference;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        let reference = Self::parameters(run, work)?;
        let saved = backup::find(&run.call, reference).await?.backup;
        let id = ResourceId(run.call.made(run.record())?.id.0);
        let new = NewVolume { id, name: work.name.to_string(), project: run.call.made(work.project)? };
        into_new_volume(run, reference.schedule, saved, new).await?;
        Ok(json!(v1::Reference { id: id.to_string(), name: work.name.to_string() }))
    }
}
