//! Users and their roles.

use scp_model::{
    Actor, EventKind, Level, Name, ProjectId, Rejection, Subject, UserId,
    command::{CreateUser, DeleteUser, UpdateUser},
    message,
    tenancy::{CityRole, User, directory::Target, provider::Person},
    texts,
};

use crate::{
    NameScope, State,
    apply::{
        Change, Effect, Verdict,
        check::{at_most, line_within, room_for},
    },
    limits::{GRANTS_MAX, PASSWORD_HASH_BYTES_MAX, USERS_MAX},
};

impl Effect for CreateUser {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::User(self.id);
        if let Some(user) = change.state.tenancy.users.get(&self.id) {
            let is_same = user.name == self.name
                && user.password_hash == self.password_hash
                && user.city_roles == self.city_roles
                && user.grants == self.grants;
            return if is_same { Ok(()) } else { Err(Rejection::IdTaken { subject }) };
        }

        line_within("password_hash", &self.password_hash, PASSWORD_HASH_BYTES_MAX)?;
        at_most("roles of one user", self.grants.len(), GRANTS_MAX)?;
        projects_are_known(change.state, self.grants.keys())?;
        person_fits(change.state, self.id, &self.person)?;

        let user = User {
            password_hash: self.password_hash.clone(),
            city_roles: self.city_roles.clone(),
            grants: self.grants.clone(),
            person: self.person.clone(),
            ..change.new_user(self.id, &self.name)
        };
        change.add_user(user)
    }
}

impl Change<'_> {
    /// A user without a password and without roles.
    pub(super) fn new_user(&self, id: UserId, name: &Name) -> User {
        User {
            id,
            name: name.clone(),
            password_hash: String::new(),
            city_roles: Default::default(),
            grants: Default::default(),
            enabled: true,
            tokens_valid_from: self.now(),
            created_at: self.now(),
            totp: None,
            ended_sessions: Default::default(),
            second_factor: Default::default(),
            person: Person::default(),
            external: None,
            staff_name: None,
        }
    }

    pub(super) fn add_user(&mut self, user: User) -> Verdict {
        let subject = Subject::User(user.id);
        let name = user.name.clone();
        self.state.name_is_free(NameScope::Users, &name, "user")?;
        room_for("users", self.state.tenancy.users.len(), USERS_MAX)?;
        self.state.derived.names.insert((NameScope::Users, name.clone()), subject);
        self.state.tenancy.users.insert(user.id, user);
        self.event(subject, None, EventKind::UserCreated { name });
        Ok(())
    }
}

/// Local users can log in with their mail addresses, so those are unique.
fn person_fits(state: &State, id: UserId, person: &Person) -> Verdict {
    for (field, text) in [("full_name", &person.full_name), ("email", &person.email)] {
        if text.len() > Person::BYTES_MAX {
            return Err(message::too_long(text.len(), Person::BYTES_MAX).invalid(field));
        }
    }
    if let Some(other) = state.local_user_with_email(&person.email)
        && other.id != id
    {
        return Err(message::email_taken(&other.name).invalid("email"));
    }
    Ok(())
}

impl Effect for UpdateUser {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::User(self.id);
        let Some(user) = change.state.tenancy.users.get(&self.id) else {
            return Err(Rejection::NotFound { subject });
        };
        let given = self.grants.iter().filter(|(_, role)| role.is_some()).map(|(project, _)| project);
        projects_are_known(change.state, given)?;

        let mut changed = user.clone();
        if let Some(hash) = &self.password_hash {
            line_within("password_hash", hash, PASSWORD_HASH_BYTES_MAX)?;
            changed.password_hash.clone_from(hash);
            // Reset the delay after wrong TOTP codes, which may have been caused by somebody who knew the old password.
            changed.second_factor.wrong_codes = 0;
        }
        if let Some(roles) = &self.city_roles {
            changed.city_roles.clone_from(roles);
        }
        for (project, role) in &self.grants {
            match role {
                Some(role) => changed.grants.insert(*project, *role),
                None => changed.grants.remove(project),
            };
        }
        at_most("roles of one user", changed.grants.len(), GRANTS_MAX)?;
        if let Some(person) = &self.person {
            person_fits(change.state, self.id, person)?;
            changed.person.clone_from(person);
        }

        if changed != *user
            && let Some(account) = user.external.as_ref()
        {
            return Err(message::managed_by_provider(&user.name, &account.provider).invalid("user"));
        }

        if let Some(enabled) = self.enabled {
            changed.enabled = enabled;
            // This decision stands when the provider reports the user again.
            if let Some(account) = &mut changed.external {
                account.has_left = false;
            }
        }
        let is_enabled_again = changed.enabled && !user.enabled && change.state.level >= Level::FOURTH;
        if self.revoke_tokens || is_enabled_again {
            changed.tokens_valid_from = change.now();
        }
        let is_changed = changed != *user;
        admin_remains(change.state, user, Some(&changed))?;

        if is_changed {
            change.state.tenancy.users.insert(self.id, changed);
            change.event(subject, None, EventKind::UserChanged);
        }

        // A new password revokes no API token, but a reset suspends them: a thief of the old password may have made some.
        let is_revocation = self.revoke_tokens && self.password_hash.is_none();
        let is_reset =
            self.password_hash.is_some() && change.actor.without_address() != Actor::User(self.id, None);
        if is_revocation {
            change.drop_api_tokens_of(self.id);
        }
        if (is_reset || is_revocation) && change.state.level >= Level::FIFTH {
            change.suspend_api_tokens_of(self.id);
            change.state.suspend_credentials_of(self.id);
        }
        Ok(())
    }
}

impl Effect for DeleteUser {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::User(self.id);
        let Some(user) = change.state.tenancy.users.get(&self.id) else {
            return Err(Rejection::NotFound { subject });
        };
        admin_remains(change.state, user, None)?;

        let name = user.name.clone();
        change.drop_api_tokens_of(self.id);
        change.state.drop_entries_of(&Target::User(self.id));
        change.state.forget_approver(self.id);
        change.state.derived.names.remove(&(NameScope::Users, name));
        change.state.tenancy.users.remove(&self.id);
        change.event(subject, None, EventKind::UserDeleted);
        Ok(())
    }
}

fn projects_are_known<'a>(state: &State, mut projects: impl Iterator<Item = &'a ProjectId>) -> Verdict {
    projects.try_for_each(|project| state.known_project(*project).map(|_| ()))
}

/// Checks that an enabled admin remains, because the city could never get one again. Only local users count,
/// because a directory can be down.
fn admin_remains(state: &State, user: &User, after: Option<&User>) -> Verdict {
    let is_admin =
        |user: &User| user.external.is_none() && user.enabled && user.city_roles.contains(&CityRole::Admin);
    let stays = after.is_some_and(is_admin);
    if !is_admin(user) || stays || state.admins().any(|admin| admin.id != user.id && is_admin(admin)) {
        return Ok(());
    }
    if state.admins().any(|admin| admin.external.is_some()) {
        return Err(message::last_local_admin().invalid("user"));
    }

    Err(Rejection::Forbidden { why: texts::city_keeps_at_least_one().into() })
}
