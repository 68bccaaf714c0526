//! Requests of Nova and Cinder that are [operations](scp_operations).
//!
//! A handler checks its request and plans the [`Steps`]. It answers when they have ended, or when they have registered the
//! image whose data they then copy. A step's error before that point is returned to the client.

use std::pin::pin;

use axum::Router;
use scp_api_core::{
    authorize::{Action, Scope},
    run::Run,
};
use scp_model::{
    ImageId, OperationId, ProjectId, Subject,
    operation::{OperationKind, Work, Workflow},
};
use scp_operations::{Prefer, workflow};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use uuid::Uuid;

use crate::{
    Os, Result, compute,
    image::{Copying, VolumeCopy},
    names,
    request::POLL_INTERVAL,
    volume,
};

/// The parameters of an operation. A server of the next release may have to read them.
#[derive(Serialize, Deserialize)]
pub(crate) enum Steps {
    Servers(compute::Plan),
    Images(Vec<VolumeCopy>),
    /// The copies that create a server's backup image, and the number of backups of that type to retain.
    Backup(Vec<VolumeCopy>, usize),
    Clone(volume::ClonePlan),
}

/// The objects that earlier attempts have created.
pub(crate) fn created_before(run: &Run) -> &[Subject] {
    run.record().map(|record| record.created.as_slice()).unwrap_or_default()
}

impl Steps {
    /// Returns the operation's id, which equals the id of the first server or of the last image that it
    /// creates. A node retains uncommitted image data only if it is stored under an operation's id.
    fn id(&self) -> Uuid {
        match self {
            Self::Servers(plan) => plan.first.0,
            Self::Images(copies) | Self::Backup(copies, _) => {
                copies.last().expect("there is something to copy").image.id.0
            }
            Self::Clone(plan) => plan.copy.as_ref().map_or(plan.volume.id.0, |copy| copy.image.id.0),
        }
    }

    /// Starts the operation, and returns its [id](Self::id) once the request can be answered. `subject` is
    /// the object that the operation reads, or else the project.
    pub(crate) async fn start(self, os: &mut Os, subject: Subject, display_name: &str) -> Result<Uuid> {
        let kind = match self {
            Self::Servers(_) => OperationKind::OpenStackServers,
            Self::Images(_) | Self::Backup(..) | Self::Clone(_) => OperationKind::OpenStackCopy,
        };

        let id = self.id();
        let work = workflow::new(os, kind, subject, names::of_operation(display_name));
        // Check the token's scope here, because the operation's runner acts with all of the user's roles.
        os.may(Action::ResourceManage, work.project.map_or(Scope::City, Scope::Project))?;

        let image = Subject::Image(ImageId(id));
        let mut performed = pin!(self.perform(os.clone(), work));
        loop {
            let ended = timeout(POLL_INTERVAL, &mut performed).await;
            os.catch_up(0).await?;

            let record = os.state.operations.get(OperationId(id));
            if os.state.name_of(image).is_some()
                || record.is_some_and(|operation| operation.created.contains(&image))
            {
                return Ok(id);
            }

            if let Ok(outcome) = ended {
                return outcome.map(|()| id);
            }
        }
    }

    /// Starts the steps, and waits for their end. They continue if this future is dropped.
    async fn perform(self, os: Os, mut work: Workflow) -> Result<()> {
        let id = OperationId(self.id());
        let mut call = os.step();

        work.parameters = workflow::seal(call.cluster(), work.project, &self).await?;
        scp_operations::perform(&mut call, id, Work::Workflow(work), Prefer::Wait).await?;
        Ok(())
    }

    pub(crate) async fn execute(&self, run: &Run, v1: Router, project: ProjectId) -> Result<()> {
        let os = &mut Os::of_operation(run.step(), v1, project);
        match self {
            Self::Servers(plan) => plan.execute(os, created_before(run).to_vec()).await,
            Self::Clone(plan) => plan.execute(os, run).await,
            Self::Images(copies) | Self::Backup(copies, _) => {
                let copying = Copying::begin(os, run, copies).await?;
                // From here on the operation is not undone: an image either becomes complete, or stays to
                // show its error.
                let os = &mut os.publishing();
                copying.fill(os, run).await?;

                if let Self::Backup(_, kept) = self {
                    compute::rotate_backups(os, ImageId(self.id()), *kept).await?;
                }
                Ok(())
            }
        }
    }
}
