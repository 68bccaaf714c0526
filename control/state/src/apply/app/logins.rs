//! Records what a node has learnt about an application's [logins](crate::app_logins).

use std::{collections::BTreeSet, sync::Arc};

use scp_model::{
    Kind, ResourceId, ResourceKey,
    app::{
        App,
        logins::{LOGINS_MAX, LoginAttempt, LoginStatus, UnknownAttempt},
    },
    command::NoteLogins,
    message,
    resource::Spec,
};

use super::KNOWN;
use crate::{
    apply::{Change, Effect, Verdict},
    limits::UNKNOWN_LOGINS_KEPT,
};

impl Effect for NoteLogins {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let key = ResourceKey { kind: Kind::App, id: self.app };
        change.state.known_resource(key)?;
        if self.seen.attempts.len() > LOGINS_MAX
            || !self.scans.values().all(|scan| scan.stated.is_within_limit())
        {
            return Err(message::too_many_database_logins(LOGINS_MAX).limit_reached());
        }

        let app = change.state.app(self.app).expect(KNOWN);
        let active_releases = app.active_releases();
        let is_observed = app.observed_bindings().next().is_some();

        let mut logins = app.spec.logins.clone();
        logins.merge(&self.seen.installed);
        if !logins.is_within_limit() {
            logins.clone_from(&app.spec.logins);
        }
        // Once a file states a login, the login ends when the file changes.
        if !app.spec.template.program.is_composed() {
            for scan in self.scans.values() {
                logins.logins.retain(|login| !scan.stated.logins.contains(login));
            }
        }
        if logins != app.spec.logins {
            let spec = Spec::App(App { logins, ..app.spec.clone() });
            change.respec(key, spec);
        }

        let now = change.now();
        let status = change.login_status(self.app);
        status.scans.extend(self.scans.clone());
        status.scans.retain(|release, _| active_releases.contains(release));
        if is_observed && !self.seen.attempts.is_empty() {
            status.observed_since.get_or_insert(now);
        }
        change.record_unknown_attempts(self.app, &self.seen.attempts);

        if change.state.app(self.app).expect(KNOWN).may_tighten_logins(now) {
            change.login_status(self.app).is_tightened = true;
        }
        Ok(())
    }
}

impl Change<'_> {
    /// Starts no new revision of the application, because no plan of the scheduler depends on logins.
    fn login_status(&mut self, app: ResourceId) -> &mut LoginStatus {
        &mut Arc::make_mut(self.state.apps.statuses.get_mut(&app).expect(KNOWN)).logins
    }

    /// Adds what is not accepted of the attempts, and removes the earlier attempts that are accepted by now.
    pub(super) fn record_unknown_attempts(&mut self, app: ResourceId, attempts: &BTreeSet<LoginAttempt>) {
        let accepted = self.state.app(app).expect(KNOWN).accepted_logins();
        let at = self.now();
        let status = self.login_status(app);

        for attempt in attempts {
            let attempt = accepted.missing(attempt);
            let recorded = status.unknown.values_mut().find(|known| known.attempt == attempt);
            if let Some(recorded) = recorded {
                recorded.at = at;
            } else if !attempt.is_empty() {
                status.last_number += 1;
                status.unknown.insert(status.last_number, UnknownAttempt { attempt, at });
            }
        }

        status.unknown.retain(|_, known| !accepted.missing(&known.attempt).is_empty());
        while status.unknown.len() > UNKNOWN_LOGINS_KEPT {
            status.unknown.pop_first();
        }
    }
}
