//! The extension allow list, and the restart order of database members. Members see changes only with a new revision.

use scp_model::{
    EventKind, Rejection, ResourceId, Subject,
    command::AllowDatabaseExtension,
    database::{Database, NAMES_MAX},
};

use crate::apply::{Change, Effect, Verdict, check::at_most};

impl Effect for AllowDatabaseExtension {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let allowed = &mut change.state.city.as_mut().ok_or(Rejection::NotInitialised)?.database_extensions;
        if allowed.contains(&self.extension) == self.is_allowed {
            return Ok(());
        }

        if self.is_allowed {
            at_most("allowed extensions", allowed.len() + 1, NAMES_MAX)?;
            allowed.insert(self.extension.clone());
        } else {
            allowed.remove(&self.extension);
        }

        change.event(Subject::City, None, EventKind::SettingsChanged);
        let users = change
            .state
            .each::<Database>()
            .filter(|(_, database)| database.extensions.contains(&self.extension));
        for id in users.map(|(resource, _)| resource.id).collect::<Vec<_>>() {
            change.database(id, |_| ());
        }

        Ok(())
    }
}

impl Change<'_> {
    pub(super) fn pass_restart_on(&mut self, id: ResourceId) {
        let Some(status) = self.state.storage.databases.get(&id) else { return };
        let next = self.state.member_to_restart(id, status);
        if next != status.restarting {
            self.database(id, |status| status.restarting = next);
        }
    }
}
