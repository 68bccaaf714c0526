//! Restores one lost image, volume or database from the backup that the state has chosen.

use scp_api_core::run::Run;
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Command, ImageId, Kind, Level, ResourceId, ResourceKey, Subject,
    backup::target::{CatalogEntry, RecoveryChoice, RepositoryKey, SavedKind},
    command::ChangeResource,
    database::Database,
    operation::OperationUpdate,
    resource::Spec,
    unit::explain::Obstacle,
    volume::Volume,
};
use scp_state::{
    State,
    backup_targets::ChosenBackup,
    feasibility::{Room, obstacle_of_member},
};

use super::report;
use crate::{
    restore::data::{self, Repository, Source},
    texts,
};

/// Keeps the last repository open, because the objects of one project are restored consecutively.
#[derive(Default)]
pub(super) struct Reader(Option<(RepositoryKey, Repository)>);

impl Reader {
    async fn open(
        &mut self,
        run: &Run,
        key: &RepositoryKey,
        entry: &CatalogEntry,
    ) -> Result<Source, Problem> {
        let open = match self.0.take().filter(|(open_key, _)| open_key == key) {
            Some(open) => open,
            None => (key.clone(), Repository::connect(&run.call, key).await?),
        };
        let (_, repository) = self.0.insert(open);
        repository.open(entry).await
    }

    /// Restores one lost object. Retrying after `NoRoom` is cheap.
    pub(super) async fn restore(
        &mut self,
        run: &mut Run,
        subject: Subject,
        backup: &ChosenBackup,
        choice: &RecoveryChoice,
    ) -> Result<(), Problem> {
        data::renew(run).await?;
        let key = match subject {
            Subject::Image(id) => return self.restore_image(run, id, &backup.repository).await,
            Subject::Resource(key) if run.call.state.lacks_data(subject) => key,
            _ => return Ok(()),
        };

        if key.kind == Kind::Database {
            check_database(&run.call.state, key.id, choice)?;
        }

        let source = self.open(run, &backup.repository, &backup.entry).await?;
        return_to_releases(run, backup).await?;
        let is_saved = source.backup.volumes().contains_key(&key.id);
        match backup.entry.backup.item.kind {
            SavedKind::Database => data::fill_database(run, &source, key.id, backup.at).await?,
            SavedKind::Vm if !is_saved => return restart_empty(run, key).await,
            SavedKind::Vm
            | SavedKind::Volume
            | SavedKind::Share
            | SavedKind::App
            | SavedKind::Project
            | SavedKind::City => restore_volume(run, &source, key).await?,
        }

        report::restored(run, subject, backup);
        Ok(())
    }

    /// Restores a lost image from any backup that has it, since its digest verifies the contents.
    async fn restore_image(&mut self, run: &Run, id: ImageId, key: &RepositoryKey) -> Result<(), Problem> {
        let state = &run.call.state;
        let Some(image) = state.compute.images.get(&id).filter(|image| image.is_lost()) else {
            return Ok(());
        };

        let mut entries = state
            .backup_history(key)
            .map(|history| history.entries(key.owner()).to_vec())
            .unwrap_or_default();

        let mut problem = Problem::new(Code::Failed, format!("no backup in {} has it", key.target));
        while let Some(entry) = entries.pop() {
            match self.open(run, key, entry).await {
                Ok(source) if source.has_image(image.content.digest) => {
                    return data::fill_image(run, &source, id).await;
                }
                // The remaining backups are older still, so none of them can have the image.
                Ok(_) if entry.backup.at < image.created_at => break,
                Ok(_) => {}
                Err(error) if data::is_temporary(&error) => return Err(error),
                Err(error) => problem = error,
            }
        }
        Err(problem)
    }
}

/// Gives the applications the releases of their data. That comes first, because they start as soon as the data is back.
async fn return_to_releases(run: &mut Run, backup: &ChosenBackup) -> Result<(), Problem> {
    for (&app, &release) in &backup.releases {
        let state = run.call.state.clone();
        let title = report::title(&state, Subject::Resource(ResourceKey { kind: Kind::App, id: app }));
        match release {
            Some(release) if state.template_for_return(app, release).is_none() => {}
            Some(release) if state.level >= Level::FIFTH => {
                run.update(OperationUpdate::ReturnToRelease { app, release }).await?;
                run.say(texts::app_returns_to_release_of_data(&title, &release).into());
            }
            Some(_) | None => {
                let command = format!("scpctl restore app {app} --as NEW");
                run.say(texts::warning_app_keeps_other_release(&title).colon(&command).into());
            }
        }
    }
    data::renew(run).await
}

pub(super) async fn restart_empty(run: &Run, key: ResourceKey) -> Result<(), Problem> {
    run.update(OperationUpdate::RestartEmpty(key)).await?;
    let title = report::title(&run.call.state, Subject::Resource(key));
    run.say(format!("Recreated {title}, which had not been written to by the last backup."));
    Ok(())
}

async fn restore_volume(run: &mut Run, source: &Source, key: ResourceKey) -> Result<(), Problem> {
    let state = run.call.state.clone();
    let id = key.id;
    let known = state.resources.get(&key).zip(state.spec_of::<Volume>(id));
    let (resource, volume) = known.ok_or_else(|| Problem::not_found("volume", &id.to_string()))?;

    let saved = source.backup.volumes().get(&id).copied();
    if let Some(saved) = saved
        && state.fill_of(id).is_none()
    {
        let size_mib = saved.size_bytes.div_ceil(1 << 20);
        // Grow the volume if it was enlarged after the city's state was backed up.
        if size_mib > volume.size_mib {
            let spec = Spec::Volume(Volume { size_mib, ..*volume });
            let change = ChangeResource { id, basis: resource.generation, spec };
            run.commit(Command::ChangeResource(Box::new(change))).await?;
        }
        data::check_space(&run.call, id, saved)?;
    }

    let booted_vm =
        volume.vm.filter(|vm| volume.is_root && source.entry.backup.item.subject == Subject::Vm(*vm));
    let filled = match booted_vm {
        Some(vm) => data::fill_vm(run, source, vm, &[(id, id)].into()).await,
        None => data::fill_volume(run, source, id, id).await,
    };

    // Make running out of space a permanent failure, because a retry would fill up the disk again.
    filled.map_err(|error| {
        if error.code == Code::NoRoom.text() {
            Problem::new(Code::Failed, report::text(&error))
        } else {
            error
        }
    })
}

fn check_database(state: &State, id: ResourceId, choice: &RecoveryChoice) -> Result<(), Problem> {
    let known = state.spec_of::<Database>(id).zip(state.storage.databases.get(&id));
    let Some((database, status)) = known.filter(|(_, status)| status.is_lost()) else { return Ok(()) };
    if choice.from.is_none() && status.backup.holders.iter().any(|holder| state.nodes.contains_key(holder)) {
        let why = "the servers still have backups of it, which may be newer; `db restore` uses them, and --from ignores them";
        return Err(Problem::new(Code::WrongState, why));
    }

    let mut first_reason = None;
    for node in state.nodes_up() {
        match obstacle_of_member(state, id, database, status, node, Room::of(state, node)) {
            // Ignore a missing root file system for the engine, because the city builds it when a database needs it.
            None | Some(Obstacle::NoRoot { .. }) => return Ok(()),
            Some(obstacle) => {
                let reason = scp_model::texts::node_with_obstacle(&node.profile.name, &obstacle);
                first_reason = first_reason.or(Some(reason));
            }
        }
    }

    Err(Problem::new(Code::NoRoom, "no server can take it")
        .reason(first_reason.unwrap_or_default())
        .remedy("Add a server or a disk: scpctl node list"))
}
