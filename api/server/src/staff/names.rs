//! The names that staff-only sites get for people. Old applications trust that name alone.
//!
//! A person's first login stores the name in the person's user, which it creates if necessary. The name is the login name. If an
//! earlier person has that, it gets a number. Local users hold no such name, because they cannot log in to a site.

use std::{collections::BTreeSet, net::IpAddr};

use scp_model::{
    Actor, Level, UserId,
    provider::{self, ChangeLogins, ExternalAccount, StaffNaming},
    staff::Person,
    tenancy::User,
};
use scp_state::State;
use unicode_normalization::{UnicodeNormalization, char::is_combining_mark};
use uuid::Uuid;

use crate::{
    Server,
    providers::{self, users},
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
    let login = user.external.as_ref().filter(|_| is_earlier && user.enabled).map(|account| &account.login);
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

/// The name that a person who has none would get.
pub(super) fn free_name(state: &State, person: &Person) -> String {
    let own = state.users_of_subject(person.account()).min_by_key(|user| user.created_at);
    let held = state.tenancy.users.values().filter_map(|user| held_name(user, own));
    numbered(&person.user, &held.map(comparable).collect())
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

    // Store no groups, so that a login to a site gives no role in the city.
    let account = ExternalAccount {
        provider: providers::find(state, person.directory())?.0.clone(),
        subject: person.account().to_owned(),
        login: person.user.clone(),
        groups: BTreeSet::new(),
        has_left: false,
    };
    let user = state.user_of_account(&account).map_or_else(|| UserId(Uuid::now_v7()), |user| user.id);
    let naming = StaffNaming {
        staff_name: free_name(state, person),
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
