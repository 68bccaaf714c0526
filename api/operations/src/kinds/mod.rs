//! The kinds of operations: one file for each, grouped by subject.
//!
//! A workflow's kind implements [`Steps`], and [`run`] finds the implementation. The two copies, of an image and of a VM's disks, are
//! variants of [`Work`](scp_model::operation::Work), because the state reads their parameters.

pub mod app;
pub(crate) mod backup;
pub mod city;
pub mod database;
pub mod project;
pub mod request;
pub mod vm;
pub mod volume;

use async_trait::async_trait;
use futures::future::BoxFuture;
use scp_api_core::{call::Call, run::Run};
use scp_client::v1::Problem;
use scp_model::{
    Name, Subject,
    operation::{OperationKind, Workflow},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use self::{
    app::{
        checkout::CheckoutSteps, push::PushSteps, rehearsal::RehearsedPushSteps, rollback::AppRollbackSteps,
    },
    backup::{proof::BackupProofSteps, restore::BackupRestoreSteps},
    city::{node_restart::NodeRestartSteps, recovery::CityRecoverySteps, upgrade::CityUpgradeSteps},
    database::{
        dump_export::DumpExportSteps, dump_import::DumpImportSteps, restore::DatabaseRestoreSteps,
        upgrade::DatabaseUpgradeSteps,
    },
    project::{download::ExportDownloadSteps, export::ProjectExportSteps, import::ProjectImportSteps},
    vm::import::VmImportSteps,
    volume::{restore::VolumeRestoreSteps, vault_restore::VaultRestoreSteps},
};
use super::{Prefer, workflow};

/// The steps of one kind of workflow.
#[async_trait]
pub trait Steps {
    const KIND: OperationKind;
    /// Stored as sealed JSON. During an upgrade, a server of the previous or the next release may have to read it.
    type Parameters: Serialize + DeserializeOwned + Sync;

    /// Runs one attempt, and returns the operation's result. Each attempt starts here, so a step skips what an earlier
    /// attempt has done.
    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem>;

    /// Creates the operation's record without parameters, files or lock. The caller has checked the permission.
    fn work(call: &Call, subject: Subject, name: Name) -> Workflow {
        workflow::new(call, Self::KIND, subject, name)
    }

    /// Starts the operation under [the request's id](workflow::id), and does not wait for it.
    async fn start(call: &mut Call, work: Workflow, parameters: &Self::Parameters) -> Result<(), Problem> {
        workflow::perform(call, work, parameters, Prefer::RespondAsync).await.map(drop)
    }

    /// Decrypts the parameters. That fails while this server lacks the project's key.
    fn parameters(run: &Run, work: &Workflow) -> Result<Self::Parameters, Problem> {
        workflow::open(run.call.cluster(), work.project, &work.parameters)
    }
}

/// Runs one attempt of a workflow.
pub(super) fn run<'a>(run: &'a mut Run, work: &'a Workflow) -> BoxFuture<'a, Result<Value, Problem>> {
    match work.kind {
        PushSteps::KIND => PushSteps::run(run, work),
        RehearsedPushSteps::KIND => RehearsedPushSteps::run(run, work),
        CheckoutSteps::KIND => CheckoutSteps::run(run, work),
        AppRollbackSteps::KIND => AppRollbackSteps::run(run, work),
        BackupProofSteps::KIND => BackupProofSteps::run(run, work),
        BackupRestoreSteps::KIND => BackupRestoreSteps::run(run, work),
        NodeRestartSteps::KIND => NodeRestartSteps::run(run, work),
        CityRecoverySteps::KIND => CityRecoverySteps::run(run, work),
        CityUpgradeSteps::KIND => CityUpgradeSteps::run(run, work),
        DumpExportSteps::KIND => DumpExportSteps::run(run, work),
        DumpImportSteps::KIND => DumpImportSteps::run(run, work),
        DatabaseRestoreSteps::KIND => DatabaseRestoreSteps::run(run, work),
        DatabaseUpgradeSteps::KIND => DatabaseUpgradeSteps::run(run, work),
        ExportDownloadSteps::KIND => ExportDownloadSteps::run(run, work),
        ProjectExportSteps::KIND => ProjectExportSteps::run(run, work),
        ProjectImportSteps::KIND => ProjectImportSteps::run(run, work),
        VmImportSteps::KIND => VmImportSteps::run(run, work),
        VolumeRestoreSteps::KIND => VolumeRestoreSteps::run(run, work),
        VaultRestoreSteps::KIND => VaultRestoreSteps::run(run, work),
        OperationKind::OpenStackServers | OperationKind::OpenStackCopy => Box::pin(translated(run, work)),
    }
}

/// Runs a kind whose steps belong to the [translated API](scp_api_core::translation::Translation), which is a higher layer.
async fn translated(run: &Run, work: &Workflow) -> Result<Value, Problem> {
    let server = &run.call.server;
    server.shared.translation.execute(run, work, server.v1_routes()).await?;
    Ok(Value::Null)
}
