//! Identity providers and their users.
//!
//! # Guarantees
//! - A change of the mapping applies to all of the provider's users in the same commit.
//! - A user who leaves, or loses the last role, loses all sessions and API tokens.
//! - A user whose password has changed loses all sessions.
//! - A provider never enables a user whom an administrator has disabled.
//! - No two users have the same name for staff-only sites, and a user's never changes.

use std::sync::Arc;

use scp_model::{
    EventKind, Name, Rejection, Subject, Timestamp, UserId, message,
    tenancy::{
        User,
        provider::{ChangeLogins, ExternalAccount, Person, Provider, StaffNaming},
    },
};

use crate::{
    State,
    apply::{Change, Effect, Verdict, check::coded_bytes_within},
};

/// Maximum number of identity providers, limited because a password login may try each of them.
const PROVIDERS_MAX: usize = 8;
/// Size limit of a provider's settings, which must all fit in an approval request.
const SETTINGS_BYTES_MAX: usize = 15 << 10;
/// Size limit of a provider's CAs with its secret, and of an account with its groups.
const RECORD_BYTES_MAX: usize = 32 << 10;

impl Effect for ChangeLogins {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        match self {
            Self::SetProvider { name, provider } => set_provider(change, name, provider),
            Self::RemoveProvider { name } => {
                if let Some(city) = &mut change.state.city {
                    city.providers.remove(name);
                }
                for user in users_of(change.state, name) {
                    leave(change, user);
                }
                Ok(())
            }
            Self::Sync { user, name, account, person, version } => {
                is_current(change.state, &account.provider, *version)?;
                sync(change, *user, name, account, person)
            }
            Self::Leave { user, version } => {
                let user = change.state.tenancy.users.get(user).cloned();
                let Some(user) = user else { return Err(Rejection::NotFound { subject: self.subject() }) };
                if let Some(account) = &user.external {
                    is_current(change.state, &account.provider, *version)?;
                }
                leave(change, user);
                Ok(())
            }
            Self::NameStaff(naming) => name_staff(change, naming),
            Self::CountFailure { subject, limit, window_ms } => {
                count_failure(change, subject, *limit, *window_ms)
            }
            Self::ForgetFailures { subject } => {
                change.state.tenancy.failed_logins.remove(subject);
                Ok(())
            }
        }
    }
}

fn is_current(state: &State, name: &Name, version: u64) -> Verdict {
    let current = state.provider(name).map_or(0, |provider| provider.version);
    if current == version { Ok(()) } else { Err(message::provider_changed(name).stale()) }
}

fn users_of(state: &State, name: &Name) -> Vec<User> {
    state.users_of_provider(name).into_iter().map(|(user, _)| user.clone()).collect()
}

fn set_provider(change: &mut Change<'_>, name: &Name, provider: &Provider) -> Verdict {
    is_current(change.state, name, provider.version)?;
    let settings_bytes = change.state.provider_settings(provider).join(", ").len();
    coded_bytes_within("roles", settings_bytes, SETTINGS_BYTES_MAX)?;
    coded_bytes_within("ca", provider.ca.len() + provider.secret.0.len(), RECORD_BYTES_MAX)?;

    if provider.version == 0 && change.state.providers().count() >= PROVIDERS_MAX {
        return Err(message::too_many_providers(PROVIDERS_MAX).limit_reached());
    }

    // A different issuer has different users.
    let is_replaced =
        change.state.provider(name).is_some_and(|existing| existing.issuer() != provider.issuer());
    let city = change.state.city.as_mut().ok_or(Rejection::NotInitialised)?;
    city.providers.insert(name.clone(), Arc::new(Provider { version: change.index, ..provider.clone() }));

    for user in users_of(change.state, name) {
        if is_replaced { leave(change, user) } else { store(change, user) }
    }

    Ok(())
}

fn sync(
    change: &mut Change<'_>,
    id: UserId,
    name: &Name,
    account: &ExternalAccount,
    person: &Person,
) -> Verdict {
    let texts = [&account.subject, &account.login, &person.full_name, &person.email];
    let record_bytes: usize = account.groups.iter().chain(texts).map(String::len).sum();
    coded_bytes_within("groups", record_bytes, RECORD_BYTES_MAX)?;

    let person = person.clone();
    if let Some(user) = change.state.user_of_account(account).cloned() {
        if user.id != id {
            return Err(message::provider_changed(&account.provider).stale());
        }

        let enabled = user.enabled || user.external.as_ref().is_some_and(|account| account.has_left);
        let mut user = User { enabled, person, ..user };
        link(&mut user, account, change.now());
        store(change, user);
        return Ok(());
    }

    let tenancy = &change.state.tenancy;
    let is_id_taken = tenancy.users.contains_key(&id) || tenancy.retired_ids.contains_key(&Subject::User(id));
    if is_id_taken {
        return Err(message::provider_changed(&account.provider).stale());
    }

    let (city_roles, grants) = change.state.mapped_roles(account);
    let external = Some(account.clone());
    let user = User { city_roles, grants, person, external, ..change.new_user(id, name) };
    change.add_user(user)
}

/// Replaces a user's account, and ends the logins that were made with an earlier password. The time of the change never goes
/// back, because one server of a directory can lag behind another.
fn link(user: &mut User, account: &ExternalAccount, now: Timestamp) {
    let known = user.external.as_ref().and_then(|before| before.password_changed_at);
    if known.is_some() && account.password_changed_at > known {
        user.tokens_valid_from = now;
    }
    let password_changed_at = known.max(account.password_changed_at);
    user.external = Some(ExternalAccount { password_changed_at, ..account.clone() });
}

fn name_staff(change: &mut Change<'_>, naming: &StaffNaming) -> Verdict {
    let StaffNaming { staff_name, account, user: id, name, person } = naming;
    // Several servers can check a person's sessions at the same time.
    if change.state.staff_name_of(&account.subject).is_some() {
        return Ok(());
    }

    coded_bytes_within("name", staff_name.len(), RECORD_BYTES_MAX)?;
    let mut taken = change.state.tenancy.users.values().filter_map(|user| user.staff_name.as_ref());
    if taken.any(|other| other.eq_ignore_ascii_case(staff_name)) {
        return Err(message::provider_changed(&account.provider).stale());
    }

    let known = change.state.user_of_account(account).map(|user| user.id);
    match known {
        Some(known) => change.event(Subject::User(known), None, EventKind::UserChanged),
        None => sync(change, *id, name, account, person)?,
    }
    let user = change.state.tenancy.users.get_mut(&known.unwrap_or(*id)).expect("it was found or created");
    user.staff_name = Some(staff_name.clone());
    Ok(())
}

fn count_failure(change: &mut Change<'_>, subject: &str, limit: u32, window_ms: u64) -> Verdict {
    coded_bytes_within("subject", subject.len(), RECORD_BYTES_MAX)?;
    let now = change.now();
    let failed = change.state.failed_logins(subject, now);
    if failed.count >= limit {
        return Err(message::account_has_no_try_left(limit).limit_reached());
    }

    let table = &mut change.state.tenancy.failed_logins;
    let forgotten = table.iter().filter(|(_, failed)| failed.forgotten_at <= now);
    for subject in forgotten.map(|(subject, _)| subject.clone()).collect::<Vec<_>>() {
        table.remove(&subject);
    }
    table.insert(subject.to_owned(), failed.with_another(now, window_ms));
    Ok(())
}

fn leave(change: &mut Change<'_>, mut user: User) {
    let Some(account) = &mut user.external else { return };
    account.groups.clear();
    account.has_left |= user.enabled;
    user.enabled = false;
    store(change, user);
}

/// Stores a changed user of an identity provider, with the roles that follow from the user's groups.
fn store(change: &mut Change<'_>, mut user: User) {
    let id = user.id;
    let Some(account) = &user.external else { return };
    let Some(before) = change.state.tenancy.users.get(&id) else { return };
    (user.city_roles, user.grants) = change.state.mapped_roles(account);
    if user == *before {
        return;
    }

    let is_disabled = before.enabled && !user.enabled;
    let loses_last_role = before.has_role() && !user.has_role();
    if is_disabled || loses_last_role {
        user.tokens_valid_from = change.now();
        change.drop_api_tokens_of(id);
    }
    change.state.tenancy.users.insert(id, user);
    change.event(Subject::User(id), None, EventKind::UserChanged);
}
