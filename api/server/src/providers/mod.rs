//! Logins through [identity providers](scp_model::tenancy::provider).
//!
//! ```text
//! password ─▶ ldap ─┐               ┌─▶ users: a user with roles ─▶ session or token
//!                   ├─▶ Account ────┤
//! browser  ─▶ oidc ─┘               └─▶ a pass for staff-only sites
//! ```
//!
//! # Guarantees
//! - A password goes only to the first directory that knows the name, and only over TLS.
//! - A login with a local user's name contacts no directory.
//! - Wrong passwords [stay below](lockout) the directory's lockout threshold, and none is tried for a service account.
//! - A changed LDAP password ends the logins that were made with the earlier one.
//! - An outage disables nobody.

pub(crate) mod ldap;
mod lockout;
pub(crate) mod oidc;
mod password;
pub(crate) mod users;

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use scp_api_core::{shared::Server, slots::overloaded, throttle::login_failed};
use scp_model::{
    Name, Timestamp,
    encryption::secret,
    tenancy::provider::{ExternalAccount, Person, Provider},
};
use scp_state::State;
use tokio::time::timeout;

use self::ldap::{Connection, Entry, Password};
use crate::{Code, input::text, texts, v1::Problem};

/// Timeout of a login, which is below the time limits of the API and the router.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(18);

/// Runs an exchange with a login provider, with limits on concurrency and duration, because unauthenticated
/// clients can trigger it.
pub(crate) async fn limited<T>(
    server: &Server,
    work: impl Future<Output = Result<T, Problem>>,
) -> Result<T, Problem> {
    let _permit = server.shared.providers.logins.try_acquire().map_err(|_| overloaded())?;
    timed(work).await
}

/// Runs an exchange with a login provider, and fails it after [`LOGIN_TIMEOUT`].
pub(crate) async fn timed<T>(work: impl Future<Output = Result<T, Problem>>) -> Result<T, Problem> {
    let late = |_| Problem::new(Code::DirectoryUnavailable, texts::directory_did_not_answer_in());
    timeout(LOGIN_TIMEOUT, Box::pin(work)).await.map_err(late)?
}

/// A login provider with its secret decrypted.
pub(crate) struct Opened {
    pub name: Name,
    pub settings: Provider,
}

impl Opened {
    /// Decrypts the provider's secret. Fails in a dry run.
    pub(crate) fn new(server: &Server, name: &Name, stored: &Provider) -> Result<Self, Problem> {
        server.deny_dry_run()?;
        let mut settings = stored.clone();
        let cluster = &server.shared.cluster;
        settings.secret.0 =
            secret::opened(&stored.secret.0, |sealed| cluster.open_secret(secret::key_of(None), sealed))?;
        Ok(Self { name: name.clone(), settings })
    }

    pub(crate) fn named(server: &Server, state: &State, name: &str) -> Result<Self, Problem> {
        let (name, stored) = find(state, name)?;
        Self::new(server, name, stored)
    }

    /// Returns a generic error, and only logs the cause, which unauthenticated clients must not see.
    pub(crate) fn unavailable(&self, cause: &str) -> Problem {
        let name = &self.name;
        tracing::warn!(directory = %name, cause, "a login could not be checked");
        Problem::new(Code::DirectoryUnavailable, texts::directory_could_not_check_login(&name))
            .reason(texts::cause_in_server_log())
            .remedy(texts::try_again_local_users_can().colon(&format!("scpctl directory test {name}")))
    }

    /// Builds the record that ties a user to their account at this provider.
    pub(crate) fn link(&self, account: &Account) -> ExternalAccount {
        let Account { subject, login, groups, password_changed_at, .. } = account.clone();
        ExternalAccount {
            provider: self.name.clone(),
            subject,
            login,
            groups,
            has_left: false,
            password_changed_at,
        }
    }
}

pub(crate) fn find<'a>(state: &'a State, name: &str) -> Result<(&'a Name, &'a Provider), Problem> {
    let found = state.providers().find(|(known, _)| known.as_str() == name);
    found.ok_or_else(|| Problem::not_found("directory", name))
}

pub(crate) fn ldap_names(state: &State) -> Vec<String> {
    state
        .providers()
        .filter(|(_, provider)| provider.issuer().is_none())
        .map(|(name, _)| name.to_string())
        .collect()
}

pub(crate) fn oidc_names(state: &State) -> Vec<String> {
    state
        .providers()
        .filter(|(_, provider)| provider.issuer().is_some())
        .map(|(name, _)| name.to_string())
        .collect()
}

/// What a provider reports about an active account.
#[derive(Clone)]
pub(crate) struct Account {
    pub subject: String,
    pub login: String,
    pub person: Person,
    /// Group names; see [`folded`].
    pub groups: BTreeSet<String>,
    /// See [`ExternalAccount::password_changed_at`]. OpenID providers do not report it.
    pub password_changed_at: Option<Timestamp>,
}

/// The form in which groups and mail addresses are compared: NFC, in lower case.
pub(crate) fn folded(name: &str) -> String {
    normalised(name).to_lowercase()
}

/// Trims a name, and normalises its Unicode by the same rules as a password's.
fn normalised(name: &str) -> String {
    text::password(name.trim())
}

/// Truncates a text to [`Person::BYTES_MAX`], and replaces control characters with spaces.
fn printable(text: &str) -> String {
    let truncated = &text[..text.floor_char_boundary(Person::BYTES_MAX)];
    truncated.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn person(full_name: &str, email: &str) -> Person {
    Person { full_name: printable(full_name), email: printable(email) }
}

/// The person whose password is checked.
#[derive(Clone, Copy)]
pub(crate) enum Claimant<'a> {
    /// A login name as it was typed, which any directory may know.
    Typed(&'a str),
    /// An existing user's account, which is looked up only in its own directory.
    Linked(&'a ExternalAccount),
}

/// A person's entry, and the open connection to the directory that has it.
struct Located {
    provider: Opened,
    connection: Connection,
    entry: Entry,
}

/// Looks a person up in the directory `name`. Returns `None` if it does not know them.
async fn locate(
    server: &Server,
    state: &State,
    name: &str,
    who: Claimant<'_>,
) -> Result<Option<Located>, Problem> {
    if matches!(who, Claimant::Linked(account) if account.provider.as_str() != name) {
        return Ok(None);
    }

    let provider = Opened::named(server, state, name)?;
    let mut connection = Connection::open(&provider).await.map_err(|error| provider.unavailable(&error))?;
    let entry = match who {
        Claimant::Typed(typed) => connection.find(&printable(&normalised(typed))).await,
        Claimant::Linked(account) => connection.find_subject(&account.subject).await,
    };
    let entry = entry.map_err(|error| provider.unavailable(&error))?;
    Ok(entry.map(|entry| Located { provider, connection, entry }))
}

/// The check of a password of a person whom a directory knows.
pub(crate) struct Checked {
    pub provider: Opened,
    pub subject: String,
    pub login: String,
    /// The account, if the password is right.
    pub account: Result<Account, Problem>,
}

/// Checks a password by LDAP. Returns `None` if no directory knows the person.
pub(crate) async fn check_password(
    server: &Server,
    state: &State,
    who: Claimant<'_>,
    password: &str,
    address: IpAddr,
) -> Result<Option<Checked>, Problem> {
    let work = async {
        // A directory that fails matters only if no other one knows the person.
        let mut last_failure = None;
        for name in ldap_names(state) {
            match locate(server, state, &name, who).await {
                Ok(Some(Located { provider, connection, entry })) => {
                    let subject = connection.subject(&entry);
                    let login = entry.login();
                    let account = authenticate(server, state, &provider, connection, &entry, password).await;
                    if account.is_err() {
                        tracing::info!(directory = %name, account = entry.dn(), %address, "a login has failed");
                    }
                    return Ok(Some(Checked { provider, subject, login, account }));
                }
                Ok(None) => {}
                Err(problem) => last_failure = Some(problem),
            }
        }
        last_failure.map_or(Ok(None), Err)
    };
    limited(server, work).await
}

/// Returns the entry's account if the password is right. The attempt counts towards the [`lockout`] limit.
async fn authenticate(
    server: &Server,
    state: &State,
    provider: &Opened,
    mut connection: Connection,
    entry: &Entry,
    password: &str,
) -> Result<Account, Problem> {
    // A locked service account would stop every login of the city.
    let is_service_account = state
        .providers()
        .any(|(_, settings)| settings.issuer().is_none() && entry.is_named(&settings.account));
    if is_service_account {
        return Err(login_failed());
    }

    let account = connection.account(entry, server.shared.cluster.now()).await;
    let account = account.map_err(|error| provider.unavailable(&error))?.ok_or_else(login_failed)?;
    let policy = connection.lockout_policy(entry).await;
    let check = async {
        connection.check_password(entry, password).await.map_err(|error| provider.unavailable(&error))
    };
    match lockout::counted(server, &account.subject, policy, check).await? {
        Password::Accepted => Ok(account),
        Password::Refused => Err(login_failed()),
        Password::MustChange => Err(Problem::new(Code::Forbidden, texts::directory_password_must_change())),
    }
}
