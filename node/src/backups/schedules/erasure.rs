//! Removes the backups of a project that is being erased. It runs under the schedule's claim, so no backup is written meanwhile.

use futures::FutureExt;
use scp_backup::repository::FolderError;
use scp_model::{Actor, Command, ResourceId, command::ConfirmFolderErasure};

use super::{ScheduleJob, failure, find};

impl ScheduleJob {
    pub(super) async fn erase(&self, id: ResourceId) -> Result<(), FolderError> {
        let state = self.backups.state();
        let Some((resource, schedule)) = find(&state, id) else { return Ok(()) };
        let Some(project) = resource.project else { return Ok(()) };
        let erased = match self.open(resource, schedule).await {
            Ok(repository) => repository.erase(project).boxed().await,
            Err(error) => Err(error),
        };

        if let Err(FolderError::Failed(why) | FolderError::Hung(why)) = &erased {
            let volumes: Vec<ResourceId> = schedule.volumes.keys().copied().collect();
            self.note_failure(id, &volumes, failure(self.backups.now(), why)).await;
        }
        erased?;

        let confirm = Command::ConfirmFolderErasure(ConfirmFolderErasure { schedule: id, node: self.me() });
        let answer = self.backups.proposer.command(Actor::Node(self.me()), confirm).await;
        let answer = answer.map_err(|error| FolderError::Failed(error.to_string()))?;
        answer.result.map_err(|rejection| FolderError::Failed(rejection.to_string()))
    }
}
