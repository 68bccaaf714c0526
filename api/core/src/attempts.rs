//! Records in the audit log what the state never sees: logins, denied requests, and audited accesses that then failed.
//!
//! ```text
//!   frame ─▶ observed ─▶ route: notes the caller and its accesses in the task's trail ─▶ error response ─▶ entry
//! ```
//! # Guarantees
//! - Logins, failed logins and denials each have a budget per server and [`WINDOW`], so a flood of one kind neither fills the log
//!   nor hides another kind. What exceeds a budget is counted, and summarised when the window ends.
//! - A response waits at most [`WRITTEN_WITHIN`] for its entry, and never fails because of it.
//!
//! # Caveats
//! - Without a quorum, the attempt is only in the log of `scpd`. Counts are lost when `scpd` stops.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::{
    http::{Method, StatusCode, Uri},
    response::Response,
};
use futures::future::join_all;
use scp_backend::{Consensus, Consistency, Snapshot};
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Actor, Command, Level, Name, ProjectId, Proposal, RequestId, Subject, UserId,
    command::{Attempt, RecordAttempt},
    tenancy::User,
};
use tokio::time::{Instant, sleep_until, timeout};
use uuid::Uuid;

use super::{
    authorize::{Identity, Scope},
    call::Call,
    throttle::origin,
};
use crate::shared::Server;

const WINDOW: Duration = Duration::from_secs(600);
/// Maximum audit entries of one kind for one user and address in a time window.
const EACH_SOURCE_MAX: u32 = 10;
/// Maximum recorded failures of one kind in a time window, so that a permanent flood writes only a few MB a
/// day.
const FAILURES_MAX: u32 = 100;
/// Maximum successful logins recorded in a window.
const LOGINS_MAX: u32 = 1000;
/// How long to wait for the commit, which normally takes milliseconds. A slower one continues in the
/// background.
const WRITTEN_WITHIN: Duration = Duration::from_secs(1);
/// Maximum length of a recorded path or reason.
const TEXT_CHARACTERS_MAX: usize = 200;
/// Maximum length of a recorded name.
const NAME_CHARACTERS_MAX: usize = 60;
pub const NOBODY: UserId = UserId::from_u128(0);

/// Details of the current request that are collected for the audit log.
#[derive(Default)]
struct Trail {
    actor: Option<Actor>,
    /// The caller's name, if the caller is a user of another city.
    visitor: Option<String>,
    /// The project in which a permission was missing.
    project: Option<ProjectId>,
    /// The index and the subject of each audited access.
    accesses: Vec<(u64, Subject)>,
    /// The state has rejected the request's command. The audit log already has that rejection.
    is_rejected: bool,
}

tokio::task_local! {
    static TRAIL: RefCell<Trail>;
}

fn note(change: impl FnOnce(&mut Trail)) {
    // Ignore the error: `TRAIL` is not set in background tasks that outlive their request.
    let _ = TRAIL.try_with(|trail| change(&mut trail.borrow_mut()));
}

pub fn note_caller(call: &Call) {
    let visitor = if matches!(call.identity, Identity::Visitor(_)) { Some(call.who()) } else { None };
    note(|trail| {
        trail.actor = Some(call.actor());
        trail.visitor = visitor;
    });
}

/// Records that the caller is a user of another city. Called before the treaty is checked, so that a refused
/// request is audited too.
pub(super) fn note_visitor(who: String) {
    note(|trail| {
        trail.actor = Some(Actor::User(NOBODY, None));
        trail.visitor = Some(who);
    });
}

pub(super) fn note_denial(scope: Scope) {
    if let Scope::Project(project) = scope {
        note(|trail| trail.project = Some(project));
    }
}

pub(super) fn note_access(index: u64, subject: Subject) {
    note(|trail| trail.accesses.push((index, subject)));
}

pub(super) fn note_rejection() {
    note(|trail| trail.is_rejected = true);
}

/// Runs a dry run's request with a trail of its own, so that nothing of it reaches the audit log.
pub(super) async fn unobserved<T>(work: impl Future<Output = T>) -> T {
    TRAIL.scope(RefCell::default(), work).await
}

/// Serves a request, and writes an audit entry if it is denied, or if it fails after an audited access.
pub async fn observed(
    server: Server,
    method: Method,
    uri: Uri,
    work: impl Future<Output = Response>,
) -> Response {
    let traced = async { (work.await, TRAIL.with(RefCell::take)) };
    let (response, trail) = TRAIL.scope(RefCell::default(), traced).await;
    let status = response.status();
    if status.as_u16() < 400 {
        return response;
    }
    let Some(actor) = trail.actor else { return response };

    let who = trail.visitor.map(|who| truncate(&who, NAME_CHARACTERS_MAX));
    let failure = Some(reason(&server, &response));
    let record = |attempt, subject| RecordAttempt {
        attempt,
        subject,
        who: who.clone(),
        failure: failure.clone(),
        omitted: 0,
    };

    let is_denied =
        status == StatusCode::FORBIDDEN || who.is_some() && status == StatusCode::TOO_MANY_REQUESTS;
    if !trail.accesses.is_empty() {
        let is_refused = status.is_client_error() && status != StatusCode::FAILED_DEPENDENCY;
        let mut writes = Vec::new();
        for (index, subject) in trail.accesses {
            let access = record(Attempt::Access { index, is_refused }, subject);
            writes.push(write(server.shared.cluster.clone(), actor, access));
        }
        join_all(writes).await;
    } else if is_denied && !trail.is_rejected {
        let own = match actor.without_address() {
            Actor::User(user, _) if user != NOBODY => Subject::User(user),
            _ => Subject::City,
        };
        let request = Attempt::Request(truncate(&format!("{method} {}", uri.path()), TEXT_CHARACTERS_MAX));
        let subject = trail.project.map_or(own, Subject::Project);
        write_within_budget(&server, Class::Denial, actor, record(request, subject)).await;
    }

    response
}

fn reason(server: &Server, response: &Response) -> String {
    let problem = response.extensions().get::<Problem>().map(|problem| problem.detail.as_str());
    let text = problem.or_else(|| server.shared.translation.error_message(response));
    text.map_or_else(|| response.status().to_string(), |text| truncate(text, TEXT_CHARACTERS_MAX))
}

fn truncate(text: &str, characters_max: usize) -> String {
    text.chars().take(characters_max).collect()
}

/// Records a password login in the audit log. `typed` is the name that was entered, and `user` is the user
/// with that name, if any.
pub async fn login(
    server: &Server,
    user: Option<&User>,
    typed: &str,
    address: IpAddr,
    error: Option<&Problem>,
) {
    let failed_with = |code: Code| error.is_some_and(|problem| problem.code == code.text());
    if failed_with(Code::TotpRequired) {
        // Record nothing yet: the client repeats the login with its second factor.
        return;
    }

    let failure = error.map(|problem| match user {
        None if failed_with(Code::LoginFailed) => "there is no such user".to_owned(),
        Some(user) if failed_with(Code::LoginFailed) && !user.enabled => "the user is disabled".to_owned(),
        Some(_) if failed_with(Code::LoginFailed) => "the password is wrong".to_owned(),
        None | Some(_) => truncate(&problem.detail, TEXT_CHARACTERS_MAX),
    });

    let address = Some(address.to_canonical()).filter(|address| !address.is_unspecified());
    let class = if failure.is_some() { Class::FailedLogin } else { Class::Login };

    let record = RecordAttempt {
        attempt: Attempt::Login,
        subject: user.map_or(Subject::City, |user| Subject::User(user.id)),
        who: user.is_none().then(|| typed_name(typed)),
        failure,
        omitted: 0,
    };
    let actor = Actor::User(user.map_or(NOBODY, |user| user.id), address);
    write_within_budget(server, class, actor, record).await;
}

/// The text to record for a name that belongs to nobody. An invalid name is not recorded, because it may be a password
/// typed into the wrong field.
pub fn typed_name(typed: &str) -> String {
    Name::new(typed).map_or_else(|_| "(not a name)".to_owned(), |name| name.to_string())
}

/// What is known about a person who has tried to log in to a staff-only site.
#[derive(Default)]
pub struct StaffMember {
    pub directory: Option<Name>,
    /// The subject of the account; empty if it is unknown.
    pub subject: String,
    pub login: String,
}

/// Records a login to staff-only sites in the audit log.
pub async fn staff_login(server: &Server, member: StaffMember, address: IpAddr, failure: Option<&str>) {
    let Ok(Snapshot { state, .. }) = server.shared.cluster.read(Consistency::Stale).await else { return };
    let user = state.users_of_subject(&member.subject).next().map(|user| user.id);
    let attempt = match state.level >= Level::FIFTH {
        true => Attempt::StaffLogin { directory: member.directory },
        false => Attempt::Login,
    };
    let record = RecordAttempt {
        attempt,
        subject: user.map_or(Subject::City, Subject::User),
        who: user.is_none().then(|| truncate(&member.login, NAME_CHARACTERS_MAX)),
        failure: failure.map(|text| truncate(text, TEXT_CHARACTERS_MAX)),
        omitted: 0,
    };

    let class = if failure.is_some() { Class::FailedStaffLogin } else { Class::StaffLogin };
    let actor = Actor::User(user.unwrap_or(NOBODY), Some(address.to_canonical()));
    write_within_budget(server, class, actor, record).await;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Login,
    FailedLogin,
    StaffLogin,
    FailedStaffLogin,
    Denial,
}

/// This server's rate limits for audit entries about logins and denied requests.
#[derive(Default)]
pub(crate) struct Budgets(Mutex<BTreeMap<Class, Window>>);

struct Window {
    ends: Instant,
    written: u32,
    /// Number of audit entries for each user and address that has at least one in this window.
    sources: BTreeMap<Source, u32>,
    /// For each source (user and address) over its limit: its last unrecorded attempt, with the number of
    /// such attempts. The key `None` groups all sources that got no audit entry in this window.
    omitted: BTreeMap<Option<Source>, (Actor, RecordAttempt)>,
}

type Source = (Actor, Option<IpAddr>);

enum Admission {
    Write(RecordAttempt),
    Omitted,
    /// The attempt is the first in this time window to exceed the limit. The caller must record a summary of
    /// the omitted attempts at the given instant.
    FirstOmitted(Instant),
}

impl Budgets {
    fn windows(&self) -> MutexGuard<'_, BTreeMap<Class, Window>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn admit(&self, class: Class, actor: Actor, record: RecordAttempt) -> Admission {
        let mut windows = self.windows();
        let now = Instant::now();
        windows.retain(|_, window| now < window.ends || !window.omitted.is_empty());
        let new =
            || Window { ends: now + WINDOW, written: 0, sources: BTreeMap::new(), omitted: BTreeMap::new() };
        let window = windows.entry(class).or_insert_with(new);

        let address = match actor {
            Actor::User(_, address) | Actor::Program { address, .. } => address.map(origin),
            Actor::Node(_) | Actor::Leader(_) | Actor::Local(_) => None,
        };
        let source = (actor.without_address(), address);
        let written = window.sources.get(&source).copied();

        let budget = match class {
            Class::Login | Class::StaffLogin => LOGINS_MAX,
            Class::FailedLogin | Class::FailedStaffLogin | Class::Denial => FAILURES_MAX,
        };

        if window.written < budget && written.unwrap_or(0) < EACH_SOURCE_MAX {
            window.written += 1;
            *window.sources.entry(source).or_default() += 1;
            return Admission::Write(record);
        }

        let is_first = window.omitted.is_empty();
        let key = written.is_some().then_some(source);
        let omitted = window.omitted.get(&key).map_or(0, |(_, last)| last.omitted) + 1;
        let summary = match key {
            Some(_) => (actor, RecordAttempt { omitted, ..record }),
            None => {
                let who = Some("(various)".to_owned());
                (Actor::User(NOBODY, None), RecordAttempt { subject: Subject::City, who, omitted, ..record })
            }
        };

        window.omitted.insert(key, summary);
        if is_first { Admission::FirstOmitted(window.ends) } else { Admission::Omitted }
    }
}

async fn write_within_budget(server: &Server, class: Class, actor: Actor, record: RecordAttempt) {
    match server.shared.budgets.admit(class, actor, record) {
        Admission::Write(record) => write(server.shared.cluster.clone(), actor, record).await,
        Admission::Omitted => {}
        Admission::FirstOmitted(ends) => {
            // Hold a weak reference, so that the task does not keep the server alive after the node has left
            // its city.
            let shared = Arc::downgrade(&server.shared);
            tokio::spawn(async move {
                sleep_until(ends).await;
                let Some(shared) = shared.upgrade() else { return };
                let window = shared.budgets.windows().remove(&class);
                for (actor, record) in window.map(|window| window.omitted).unwrap_or_default().into_values() {
                    write(shared.cluster.clone(), actor, record).await;
                }
            });
        }
    }
}

async fn write(cluster: Arc<dyn Consensus>, actor: Actor, record: RecordAttempt) {
    if cluster.leader().is_none() {
        return tracing::info!(?actor, ?record, "an attempt is not in the audit log");
    }

    let written = tokio::spawn(async move {
        let command = Command::RecordAttempt(Box::new(record.clone()));
        let proposal = Proposal { request: RequestId(Uuid::new_v4()), actor, time: cluster.now(), command };
        if let Err(error) = cluster.propose(proposal).await {
            tracing::warn!(?actor, ?record, %error, "an attempt is not in the audit log");
        }
    });
    let _ = timeout(WRITTEN_WITHIN, written).await;
}
