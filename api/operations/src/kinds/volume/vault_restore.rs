//! Restores a lost volume from a partner's vault in the format of release 0.3.

use std::io;

use async_trait::async_trait;
use futures::{FutureExt, StreamExt, TryFutureExt};
use scp_api_core::{
    authorize::{Action, Scope},
    run::Run,
};
use scp_backend::restore::VolumeSize;
use scp_client::v1::Problem;
use scp_model::{
    Digest,
    backup::vault::VaultVolume,
    operation::{OperationKind, Workflow},
};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::{
    Steps,
    restore::data::{fill_from, restores},
};

pub(crate) struct VaultRestoreSteps;

#[async_trait]
impl Steps for VaultRestoreSteps {
    const KIND: OperationKind = OperationKind::VaultRestore;
    type Parameters = VaultVolume;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        run.call.may(Action::TreatyManage, Scope::City)?;
        let volume = Self::parameters(run, work)?;
        let id = volume.record.object;
        let node = restores(&run.call)?;
        let size = VolumeSize { size_bytes: volume.size_bytes, data_bytes: volume.data_bytes };

        let read = move |cursor: u64| {
            let node = node.clone();
            let volume = volume.clone();
            let open = async move { node.read_vault(&volume, cursor).await };
            io::Result::Ok((0_u64, open.boxed().try_flatten_stream().boxed()))
        };

        run.expect_bytes(size.data_bytes);
        fill_from(run, id, Digest(Sha256::digest(&work.parameters).into()), size, &read).await?;
        Ok(Value::Null)
    }
}
