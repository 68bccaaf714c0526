//! The names that staff-only sites get for people. Old applications trust that name alone.
//!
//! A person's first login stores the name in the person's user, which it creates if necessary. The name is the login name. If an
//! earlier person has that, it gets a number. Local users hold no such name, because they cannot log in to a site.
//!
//! Release 0.4 did not record who has used a site. Everybody in an LDAP directory of that time therefore counts as earlier than
//! the people of directories that were added since.

use std::{collections::BTreeSet, net::IpAddr};

use scp_api_core::shared::Server;
use scp_model::{
    Actor, Level, UserId,
    site::staff::Person,
    tenancy::{
        User,
        provider::{self, ChangeLogins, ExternalAccount, StaffNaming},
    },
};
use scp_state::State;
use unicode_normalization::{UnicodeNormalization, char::is_combining_mark};
use uuid::Uuid;

use crate::{
    providers::{self, Opened, ldap::Connection, users},
    v1::Problem,
};

/// The form in which names are compared. The databases of applications often ignore case, accents and trailing spaces.
fn comparable(name: &str) -> String {
    name.trim().nfkd().filter(|letter| !is_combining_mark(*letter)).collect::<String>().to_lowercase()
}

/// The name that a user keeps from a person whose own user is `newcomer`. An earlier user who has not opened a site since
/// names are stored may have done so before, and therefore keeps the login name.
fn held_name<'a>(user: &'a User, newcomer: Option<&User>) -> Option<&'a str> {
    let is_earlier = newcomer.is_none_or(|newcomer| user.created_at < newcomer.created_at);
    let login = match &user.external {
        Some(account) if is_earlier && user.enabled => Some(&account.login),
        _ => None,
    };
    user.staff_name.as_ref().or(login).map(String::as_str)
}

fn numbered(wanted: &str, taken: &BTreeSet<String>) -> String {
    let mut name = wanted.to_owned();
    let mut number = 1;
    while taken.contains(&comparable(&name)) {
        number += 1;
        name = format!("{wanted}-{number}");
    }
    name
}

/// The names that others have, in their [`comparable`] form.
fn taken_names(state: &State, person: &Person) -> BTreeSet<String> {
    let own = state.users_of_subject(person.account()).min_by_key(|user| user.created_at);
    state.tenancy.users.values().filter_map(|user| held_name(user, own)).map(comparable).collect()
}

fn has_staff_names(state: &State, directory: &str) -> bool {
    providers::find(state, directory).is_ok_and(|(_, provider)| provider.has_staff_names)
}

/// Whether a session may continue with its name while that cannot be stored.
pub(super) fn may_keep(state: &State, person: &Person) -> bool {
    !has_staff_names(state, person.directory())
        && !taken_names(state, person).contains(&comparable(&person.user))
}

/// Whether somebody in an older LDAP directory may have used a site under this person's login name.
async fn is_reserved(server: &Server, state: &State, person: &Person) -> Result<bool, Problem> {
    if !has_staff_names(state, person.directory()) {
        return Ok(false);
    }

    let wanted = comparable(&person.user);
    for name in providers::ldap_names(state) {
        if has_staff_names(state, &name) {
            continue;
        }

        let provider = Opened::named(server, state, &name)?;
        let mut connection =
            Connection::open(&provider).await.map_err(|cause| provider.unavailable(&cause))?;
        for spelling in [&person.user, &wanted] {
            let entry = connection.find(spelling).await.map_err(|cause| provider.unavailable(&cause))?;
            let Some(entry) = entry else { continue };
            if comparable(&entry.login()) == wanted && connection.subject(&entry) != person.account() {
                return Ok(true);
            }
        }
    }

    Ok(false)
}

/// Returns a person's name for sites, and stores it if the person has none.
pub(super) async fn assign(
    server: &Server,
    state: &State,
    person: &Person,
    client: Option<IpAddr>,
) -> Result<String, Problem> {
    if let Some(name) = state.staff_name_of(person.account()) {
        return Ok(name.to_owned());
    }
    // A person whom no site admits takes no name. Anybody can have an account at a public provider.
    if state.level < Level::FIFTH || person.groups.is_empty() {
        return Ok(person.user.clone());
    }

    let mut taken = taken_names(state, person);
    if providers::timed(is_reserved(server, state, person)).await? {
        taken.insert(comparable(&person.user));
    }

    // Store no groups, so that a login to a site gives no role in the city.
    let account = ExternalAccount {
        provider: providers::find(state, person.directory())?.0.clone(),
        subject: person.account().to_owned(),
        login: person.user.clone(),
        groups: BTreeSet::new(),
        has_left: false,
        password_changed_at: None,
    };
    let user = state.user_of_account(&account).map_or_else(|| UserId(Uuid::now_v7()), |user| user.id);
    let naming = StaffNaming {
        staff_name: numbered(&person.user, &taken),
        account,
        user,
        name: users::free_name(state, &person.user),
        person: provider::Person { full_name: person.full_name.clone(), email: person.email.clone() },
    };

    let actor = Actor::User(user, client.map(|address| address.to_canonical()));
    let later = users::commit(&*server.shared.cluster, actor, ChangeLogins::NameStaff(naming)).await?;
    let name = later.staff_name_of(person.account());
    name.map(str::to_owned).ok_or_else(|| Problem::not_found("user", &person.user))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_a_database_would_confuse_with_another_gets_a_number() {
        let taken = ["João", "joao-2"].map(comparable).into();
        let names = ["JOAO", "joão", "Maria"].map(|wanted| numbered(wanted, &taken));
        assert_eq!(names, ["JOAO-3", "joão-3", "Maria"]);
    }
}
