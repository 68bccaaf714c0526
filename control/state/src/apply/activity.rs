//! Makes services [quiet](scp_model::resource::activity), and activates them.

use std::sync::Arc;

use scp_model::{
    EventKind, Kind, Level, Rejection, ResourceId, ResourceKey, ServiceActivity, Subject, command::Activate,
};

use crate::apply::{Change, Effect, Verdict};

impl Effect for Activate {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = self.subject;
        if change.state.name_of(subject).is_none() {
            return Err(Rejection::NotFound { subject });
        }

        change.activate(subject);
        Ok(())
    }
}

impl Change<'_> {
    fn activate(&mut self, subject: Subject) {
        let activity = if self.state.backups.lineage.is_rehearsal {
            ServiceActivity::Activated
        } else {
            ServiceActivity::Normal
        };
        for service in self.state.awaiting_activation(subject) {
            self.set_activity(service, activity);
            self.event(service, self.state.project_of(service), EventKind::Activated);
        }
    }

    /// Activates the databases of an active application whose release goes live, because they are in real use from now on.
    pub(super) fn activate_databases_of(&mut self, id: ResourceId) {
        let app = Subject::Resource(ResourceKey { kind: Kind::App, id });
        if self.state.level >= Level::FIFTH && !self.state.is_quiet(app) {
            self.activate(app);
        }
    }

    /// Stores a service's activity. An object that cannot be quiet stays as it is.
    pub(super) fn set_activity(&mut self, subject: Subject, activity: ServiceActivity) {
        if let Subject::Vm(id) = subject
            && let Some(vm) = self.state.compute.vms.get_mut(&id)
        {
            vm.control.activity = activity;
        }

        if let Subject::Resource(key) = subject
            && ServiceActivity::applies_to(subject)
            && let Some(resource) = self.state.resources.get_mut(&key)
        {
            Arc::make_mut(resource).activity = activity;
            if key.kind == Kind::App {
                // The runs that were due meanwhile are skipped.
                let now = self.now();
                self.app_status(key.id).cron_handled.values_mut().for_each(|at| *at = now);
            } else {
                // Members see their settings only with a new revision.
                self.database(key.id, |_| ());
            }
        }
    }
}
