//! Decides which [logins and database names](scp_model::app::logins) of an application stand for its binding.
//!
//! ```text
//!  accepted? ──no──▶ no tables yet? ──no──▶ report to scpd, and wait for its search ──▶ accepted | refused
//!                         └─yes─▶ an installer: reported as accepted if it creates a table
//! ```
//! Known logins need neither `scpd` nor a quorum.
//!
//! An admitted session acts as the binding's user, unless its name is that of a dump's [restricted user](Gate::restricted_user).
//! The engine is queried for those at each login, because an import changes them and the state does not learn of it.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::{Arc, LazyLock, Mutex},
    time::Duration,
};

use regex::bytes::Regex;
use scp_host::lock;
use scp_model::{
    Name, ResourceId,
    app::{
        Binding,
        logins::{
            ClientLogin, LOGINS_MAX, LoginAttempt, LoginCheck, LoginPolicy, Logins, SeenLogins, clipped,
        },
    },
    database::{NAMES_MAX, endpoint::Endpoints, names::is_reserved},
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use crate::{route::Route, session::pattern};

/// How long a client waits for the search through its application's files. A whole login may take 30 s.
const SEARCHED_WITHIN: Duration = Duration::from_secs(15);
/// Interval at which a refused attempt causes another search, because a file may state it by now.
const REFUSED_REPORTED_EVERY: Duration = Duration::from_secs(3);
/// The same interval for an observed binding, whose attempts succeed and are therefore frequent.
const OBSERVED_REPORTED_EVERY: Duration = Duration::from_secs(600);
/// How long the proxy assumes that a database still has tables.
const TABLES_KNOWN_FOR: Duration = Duration::from_secs(10);
/// Maximum number of attempts whose last report is remembered.
const REPORTED_MAX: usize = 4096;

static CREATES_TABLE: LazyLock<Regex> = LazyLock::new(|| pattern(r"\bcreate\s+(or\s+replace\s+)?table\b"));

/// What the sessions of one proxy have seen of applications' logins.
#[derive(Default)]
pub(crate) struct Journal {
    entries: Mutex<Entries>,
    has_reports: Notify,
}

#[derive(Default)]
struct Entries {
    reports: BTreeMap<ResourceId, SeenLogins>,
    reported_at: BTreeMap<(ResourceId, LoginAttempt), Instant>,
    /// The installers' logins by application. They are accepted at once, until the state has them.
    installed: BTreeMap<ResourceId, Logins>,
    had_tables_at: BTreeMap<ResourceId, Instant>,
}

impl Journal {
    /// Returns the reports for `scpd`, and waits for at most `patience` if there are none.
    pub(crate) async fn take(&self, patience: Duration) -> BTreeMap<ResourceId, SeenLogins> {
        let _ = timeout(patience, self.has_reports.notified()).await;
        mem::take(&mut lock(&self.entries).reports)
    }

    /// Forgets the installers' logins that the new endpoints have, so that users can remove them.
    pub(crate) fn reconcile(&self, endpoints: &Endpoints) {
        let mut entries = lock(&self.entries);
        for policy in endpoints.logins.values().flat_map(BTreeMap::values) {
            if let Some(installed) = entries.installed.get_mut(&policy.app) {
                installed.logins.retain(|login| !policy.accepted.logins.contains(login));
                installed.names.retain(|name| !policy.accepted.names.contains(name));
            }
        }
        entries.installed.retain(|_, installed| !installed.is_empty());
    }

    /// Reports an attempt, unless it was reported within `interval`. Returns false if too many attempts are waiting.
    fn report(&self, app: ResourceId, attempt: &LoginAttempt, interval: Duration) -> bool {
        let mut entries = lock(&self.entries);
        let key = (app, attempt.clone());
        if entries.reported_at.get(&key).is_some_and(|at| at.elapsed() < interval) {
            return true;
        }

        let attempts = &mut entries.reports.entry(app).or_default().attempts;
        if attempts.len() >= LOGINS_MAX {
            return false;
        }
        attempts.insert(attempt.clone());
        if entries.reported_at.len() >= REPORTED_MAX {
            entries.reported_at.clear();
        }
        entries.reported_at.insert(key, Instant::now());
        self.has_reports.notify_one();
        true
    }

    fn report_installer(&self, app: ResourceId, attempt: LoginAttempt) {
        let mut entries = lock(&self.entries);
        let installed = entries.installed.entry(app).or_default();
        if installed.is_within_limit() {
            installed.add(attempt.clone());
            entries.reports.entry(app).or_default().installed.add(attempt);
            self.has_reports.notify_one();
        }
    }
}

/// The check of one session of an application.
pub(crate) struct Gate {
    pub(crate) binding: Binding,
    /// The policy when the session began.
    policy: LoginPolicy,
    known: watch::Receiver<Arc<Endpoints>>,
    journal: Arc<Journal>,
    /// Set if the database had no tables at the login: what the session uses, and nothing states.
    installer: Option<LoginAttempt>,
    /// The databases that this session has created, or found at the engine. The policy lists them only some seconds later.
    created: BTreeSet<Name>,
}

fn policy_of<'a>(endpoints: &'a Endpoints, binding: &Binding) -> Option<&'a LoginPolicy> {
    endpoints.logins.get(&binding.database)?.get(&binding.user)
}

impl Gate {
    /// Returns `None` if the client has to log in as one of the database's users.
    pub(crate) fn of(route: &Route) -> Option<Self> {
        let binding = route.binding.clone()?;
        let policy = policy_of(&route.known.borrow(), &binding).cloned();
        let any_login = || LoginPolicy {
            app: ResourceId::default(),
            check: LoginCheck::Any,
            accepted: Logins::default(),
            unknown: [].into(),
            is_scanned: true,
            schemas: [].into(),
        };

        let policy = policy.or_else(|| binding.accepts_any_login.then(any_login))?;
        let journal = route.clients.journal();
        Some(Self {
            binding,
            policy,
            known: route.known.clone(),
            journal,
            installer: None,
            created: BTreeSet::new(),
        })
    }

    pub(crate) fn check(&self) -> LoginCheck {
        self.policy.check
    }

    pub(crate) fn accepted(&self) -> &Logins {
        &self.policy.accepted
    }

    /// Returns `None` for the binding's password, which proves the application under any user name.
    pub(crate) fn foreign_login(&self, login: ClientLogin) -> Option<ClientLogin> {
        (login != ClientLogin::new(&login.user, self.binding.password.as_bytes())).then_some(login)
    }

    /// Whether this is the binding's own user, with the name that a push has made up.
    pub(crate) fn is_generated(&self, user: &str) -> bool {
        let unnumbered = user.trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '-');
        user == self.binding.user.as_str() && unnumbered.ends_with("-app")
    }

    /// The application's only user name. The platform's variables override many settings files, so that the generated name
    /// arrives in its place.
    fn sole_user(&self) -> Option<&str> {
        let logins = &self.policy.accepted.logins;
        let mut users =
            logins.iter().map(|login| login.user.as_str()).filter(|user| !self.is_generated(user));
        let first = users.next()?;
        users.all(|user| user == first).then_some(first)
    }

    /// Whether [`Self::restricted_user`] can return a name for this client. If not, the engine need not be queried.
    pub(crate) fn may_be_restricted(&self, user: &str) -> bool {
        if self.is_generated(user) {
            !self.policy.is_scanned || self.sole_user().is_some()
        } else {
            user != self.binding.user.as_str()
        }
    }

    /// The one of the engine's `restricted` users as which an admitted client acts.
    pub(crate) async fn restricted_user(
        &mut self,
        user: &str,
        restricted: &BTreeSet<String>,
    ) -> Option<String> {
        if restricted.is_empty() || !self.is_generated(user) {
            return restricted.get(user).cloned();
        }
        self.await_scan().await;
        restricted.get(self.sole_user()?).cloned()
    }

    /// Returns `None` for no name, and for the name of a database that really exists.
    pub(crate) fn foreign_name(&self, name: &str) -> Option<String> {
        let is_own = name.is_empty() || name == self.binding.schema.as_str() || self.is_other_schema(name);
        (!is_own).then(|| clipped(name))
    }

    /// Whether the name selects another database that really exists. If any login is accepted, no name does.
    pub(crate) fn is_other_schema(&self, name: &str) -> bool {
        let endpoints = self.known.borrow().clone();
        let listed = &policy_of(&endpoints, &self.binding).unwrap_or(&self.policy).schemas;
        let exists = listed.iter().chain(&self.created).any(|schema| schema.as_str() == name);
        exists && name != self.binding.schema.as_str() && !self.check().accepts_any()
    }

    /// Returns a name that leads nowhere so far. The caller queries the engine for it, and calls [`Self::add_schema`] if it exists.
    pub(crate) fn unknown_name(&self, name: &str) -> Option<Name> {
        let attempt = LoginAttempt { login: None, name: self.foreign_name(name) };
        if self.accepts(&attempt) || is_reserved(name) { None } else { Name::new(name).ok() }
    }

    pub(crate) fn add_schema(&mut self, name: Name) {
        if self.created.len() < NAMES_MAX {
            self.created.insert(name);
        }
    }

    /// The database that a statement means by this name. A name that leads to the binding's database keeps leading there, because a
    /// new database of that name would hide the application's data.
    pub(crate) fn real_name(&self, name: Name) -> Name {
        let Some(foreign) = self.foreign_name(name.as_str()) else { return name };
        let attempt = LoginAttempt { login: None, name: Some(foreign) };
        let exists = self.policy.schemas.contains(&name);
        if !exists && (self.installer.is_some() || self.accepts(&attempt)) {
            self.binding.schema.clone()
        } else {
            name
        }
    }

    /// The parts of an attempt that are not accepted at this moment.
    fn missing(&self, attempt: &LoginAttempt) -> LoginAttempt {
        let endpoints = self.known.borrow().clone();
        let missing = policy_of(&endpoints, &self.binding).unwrap_or(&self.policy).accepted.missing(attempt);
        match lock(&self.journal.entries).installed.get(&self.policy.app) {
            Some(installed) => installed.missing(&missing),
            None => missing,
        }
    }

    pub(crate) fn accepts(&self, attempt: &LoginAttempt) -> bool {
        self.check().accepts_any() || self.missing(attempt).is_empty()
    }

    /// Whether the database may have no tables, so that the caller has to query that and call [`Self::set_tables`].
    pub(crate) fn may_be_installer(&self) -> bool {
        let had_tables_at = lock(&self.journal.entries).had_tables_at.get(&self.binding.database).copied();
        self.check() == LoginCheck::Installer
            && had_tables_at.is_none_or(|at| at.elapsed() > TABLES_KNOWN_FOR)
    }

    pub(crate) fn set_tables(&mut self, count: u64) {
        if count == 0 {
            self.installer = Some(LoginAttempt::default());
        } else {
            lock(&self.journal.entries).had_tables_at.insert(self.binding.database, Instant::now());
        }
    }

    /// Decides without waiting. Returns `None` if the attempt is new, and a search may still find it.
    pub(crate) fn decide(&mut self, attempt: &LoginAttempt) -> Option<bool> {
        let app = self.policy.app;
        match self.check() {
            LoginCheck::Any => return Some(true),
            LoginCheck::Observed => {
                self.journal.report(app, attempt, OBSERVED_REPORTED_EVERY);
                return Some(true);
            }
            LoginCheck::Installer | LoginCheck::Strict => {}
        }

        let missing = self.missing(attempt);
        if missing.is_empty() {
            return Some(true);
        }
        // An installer gets one name, because its session may outlast the installation.
        if let Some(installer) = &mut self.installer
            && (missing.name.is_none() || installer.name.is_none() || installer.name == missing.name)
        {
            installer.login = installer.login.take().or(missing.login);
            installer.name = installer.name.take().or(missing.name);
            return Some(true);
        }

        let is_refused = self.is_refused(&missing);
        let interval = if is_refused { REFUSED_REPORTED_EVERY } else { Duration::ZERO };
        let is_reported = self.journal.report(app, &missing, interval);
        (is_refused || !is_reported).then_some(false)
    }

    fn is_refused(&self, missing: &LoginAttempt) -> bool {
        policy_of(&self.known.borrow(), &self.binding).is_none_or(|policy| policy.unknown.contains(missing))
    }

    /// Whether the attempt is admitted. A new one waits until the application's files have been searched for it.
    pub(crate) async fn admits(&mut self, attempt: &LoginAttempt) -> bool {
        if let Some(is_admitted) = self.decide(attempt) {
            return is_admitted;
        }

        self.wait_until(|gate| {
            let missing = gate.missing(attempt);
            missing.is_empty() || gate.is_refused(&missing)
        })
        .await;
        self.accepts(attempt)
    }

    /// Waits until the running releases have been searched once.
    pub(crate) async fn await_scan(&mut self) {
        if !self.policy.is_scanned && !self.check().accepts_any() {
            self.journal.report(self.policy.app, &LoginAttempt::default(), REFUSED_REPORTED_EVERY);
            self.wait_until(|gate| gate.policy.is_scanned).await;
        }
    }

    async fn wait_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let waiting = async {
            loop {
                let endpoints = self.known.borrow_and_update().clone();
                if let Some(policy) = policy_of(&endpoints, &self.binding) {
                    self.policy = policy.clone();
                }
                if is_done(self) || self.known.changed().await.is_err() {
                    return;
                }
            }
        };
        let _ = timeout(SEARCHED_WITHIN, waiting).await;
    }

    /// Makes an installer's login last once it creates a table. What others have tried until then is forgotten.
    pub(crate) fn observe(&mut self, statement: &[u8]) {
        if self.installer.is_none() || !CREATES_TABLE.is_match(statement) {
            return;
        }

        if let Some(installer) = self.installer.take()
            && !installer.is_empty()
        {
            self.journal.report_installer(self.policy.app, installer);
        }
    }
}
