//! The ids of deleted objects. Servers store logs, metrics and data by id and remove them a little later, so a new object with such
//! an id would inherit them.

use scp_model::{
    Command, Event, Kind, Level, ProjectId, Rejection, ResourceKey, Subject,
    command::CreateProject,
    encryption::secret::CITY_KEY,
    operation::{OperationFence, Undo},
};

use crate::{
    State,
    approvals::unamended,
    audit::{created, subject_of},
    limits::RETIRED_IDS_MAX,
};

/// Whether the id of a deleted object of this kind may never be used again. Servers are exempt because they
/// may join again; the other exempt kinds have fixed or derived ids, and nothing is stored under them.
fn is_retired_with(subject: Subject, has_project: bool) -> bool {
    match subject {
        Subject::City | Subject::Node(_) | Subject::JoinToken(_) => false,
        Subject::Resource(key) => match key.kind {
            Kind::Port | Kind::SecurityGroup | Kind::AppSettings => false,
            Kind::Certificate => has_project,
            _ => true,
        },
        _ => true,
    }
}

impl State {
    /// Refuses a command that creates an object with the id of a deleted one.
    pub(crate) fn takes_no_retired_id(&self, command: &Command) -> Result<(), Rejection> {
        // A restored object may reuse its id, because the logs and metrics under that id are its own.
        if matches!(command, Command::Amend(amend) if amend.restores.is_some()) {
            return Ok(());
        }

        let fence = if let Command::Amend(amend) = command { amend.fence } else { None };
        let command = unamended(command);

        if self.level < Level::FOURTH {
            return Ok(());
        }
        let Some((_, project)) = created(command) else { return Ok(()) };

        let subject = subject_of(command);
        let takes_city_key = matches!(command, Command::CreateProject(CreateProject { id: CITY_KEY, .. }));
        let is_retired = takes_city_key || self.is_id_retired(subject, project);
        if !is_retired || self.name_of(subject).is_some() {
            return Ok(());
        }
        if fence.is_some_and(|fence| self.repeats_import(fence, subject)) {
            return Ok(());
        }
        Err(Rejection::IdTaken { subject })
    }

    fn is_id_retired(&self, subject: Subject, project: Option<ProjectId>) -> bool {
        // A new project with this id would own the deleted project's backups, without being bound by its
        // rules.
        if let Subject::Project(id) = subject
            && self.backups.of_project(id).next().is_some()
        {
            return true;
        }
        if !is_retired_with(subject, project.is_some()) {
            return false;
        }

        let retired = &self.tenancy.retired_ids;
        match subject {
            // Check the id against all kinds, because applications and load balancers share one log
            // directory, keyed by id.
            Subject::Resource(ResourceKey { id, .. }) => Kind::ALL
                .iter()
                .any(|kind| retired.contains_key(&Subject::Resource(ResourceKey { kind: *kind, id }))),
            _ => retired.contains_key(&subject),
        }
    }

    /// Whether a project import is recreating an object that was deleted when an earlier import into that project
    /// failed, and whose data no server still has. The id must be reused, because a guest finds its disks by their ids.
    fn repeats_import(&self, fence: OperationFence, subject: Subject) -> bool {
        let Some(import) = self.operations.get(fence.operation) else { return false };
        if import.work.undo() != Undo::AllAndFreeIds {
            return false;
        }

        let was_undone = self.operations.all().any(|operation| {
            operation.work.project() == import.work.project() && operation.undone.contains(&subject)
        });
        was_undone && self.evictions.keys().all(|(_, unit)| unit.subject() != subject)
    }

    /// Records the objects that these events have deleted.
    pub(crate) fn retire_ids(&mut self, events: &[Event]) {
        if self.level < Level::FOURTH {
            return;
        }

        for Event { subject, project, .. } in events {
            if is_retired_with(*subject, project.is_some()) && self.name_of(*subject).is_none() {
                self.tenancy.retired_ids.insert(*subject, self.index);
            }
        }

        let retired = &mut self.tenancy.retired_ids;
        if retired.len() > RETIRED_IDS_MAX {
            // Forget the older half.
            let mut indices: Vec<u64> = retired.values().copied().collect();
            let (_, &mut newest_forgotten, _) = indices.select_nth_unstable(RETIRED_IDS_MAX / 2);
            *retired =
                retired.iter().filter(|(_, at)| **at > newest_forgotten).map(|(id, at)| (*id, *at)).collect();
        }
    }
}
