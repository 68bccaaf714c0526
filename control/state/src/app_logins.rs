//! Which [logins](scp_model::app::logins) an application's bindings accept.

use std::collections::BTreeSet;

use scp_model::{
    Name, Timestamp,
    app::{
        Binding, Runtime,
        logins::{LoginAttempt, LoginCheck, Logins},
        status::{Task, TaskPhase},
    },
    database::Engine,
};

use crate::apps::AppRecord;

/// How long a binding of release 0.4 is observed at least, from its first login.
const OBSERVATION_MS: u64 = 5 * 60_000;
/// After this time, a repeated unknown attempt is recorded again. Visitors cause such attempts, so not each one may write
/// to the log.
const REPEATED_AFTER_MS: u64 = 3_600_000;

impl AppRecord<'_> {
    /// Returns `None` for a binding of release 0.4 that accepts only the database's users.
    pub fn login_check(self, engine: Engine, binding: &Binding) -> Option<LoginCheck> {
        let program = &self.spec.template.program;
        // A database container has its login from the Compose file, so no installer chooses one.
        let checked = if program.is_composed() { LoginCheck::Strict } else { LoginCheck::Installer };
        if !binding.accepts_any_login {
            return binding.logins.as_ref().map(|_| checked);
        }

        let is_php_with_mysql = (program.runtime, engine) == (Runtime::Php, Engine::Mysql);
        let is_former_default = binding.logins.is_none() && (is_php_with_mysql || program.is_composed());
        Some(match (is_former_default, self.status.logins.is_tightened) {
            (false, _) => LoginCheck::Any,
            (true, false) => LoginCheck::Observed,
            (true, true) => checked,
        })
    }

    pub fn accepts_any_login(self, engine: Engine, binding: &Binding) -> bool {
        self.login_check(engine, binding).is_some_and(LoginCheck::accepts_any)
    }

    /// The bindings that accept any login only because release 0.4 did.
    pub fn observed_bindings(&self) -> impl Iterator<Item = &Binding> {
        let bindings = self.spec.template.databases.iter();
        bindings
            .filter(|(engine, binding)| self.login_check(**engine, binding) == Some(LoginCheck::Observed))
            .map(|(_, binding)| binding)
    }

    /// The numbers of the live release, of the next one, and of those that still have instances.
    pub fn active_releases(self) -> BTreeSet<u64> {
        let running = self.status.instances.values().map(|instance| instance.release);
        running.chain(self.status.live).chain(self.status.next).collect()
    }

    /// All logins and names that stand for those of the bindings.
    pub fn accepted_logins(self) -> Logins {
        let mut accepted = self.spec.logins.clone();
        for number in self.active_releases() {
            let Some(release) = self.status.releases.get(&number) else { continue };
            let mut of_compose_file = Logins::default();
            for logins in release.template.databases.values().filter_map(|binding| binding.logins.as_ref()) {
                of_compose_file.merge(logins);
            }

            let found = if of_compose_file.is_empty() { self.status.logins.scans.get(&number) } else { None };
            accepted.merge(found.map_or(&of_compose_file, |scan| &scan.stated));
        }
        accepted
    }

    /// Whether the state should record this attempt, which is not accepted.
    pub fn is_new_attempt(self, attempt: &LoginAttempt, now: Timestamp) -> bool {
        let mut known = self.status.logins.unknown.values();
        !known.any(|known| known.attempt == *attempt && now.since_ms(known.at) < REPEATED_AFTER_MS)
    }

    /// Whether the observed bindings can check logins without refusing one that the application or a cron job uses.
    pub fn may_tighten_logins(self, now: Timestamp) -> bool {
        let status = &self.status.logins;
        let scan = self.status.live.and_then(|live| status.scans.get(&live));
        let Some(scan) = scan else { return false };
        let Some(since) = status.observed_since else { return false };

        let has_run = |job: &Name| {
            let is_proof = |task: &Task| task.phase == TaskPhase::Succeeded && task.created_at > since;
            self.status.tasks.values().any(|task| task.cron.as_ref() == Some(job) && is_proof(task))
        };
        self.observed_bindings().next().is_some()
            && now.since_ms(since) >= OBSERVATION_MS
            && self.status.next.is_none()
            && status.unknown.is_empty()
            && !scan.is_incomplete
            && self.spec.cron.keys().all(|job| scan.jobs.contains(job) || has_run(job))
    }
}
