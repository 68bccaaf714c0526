//! Users, their roles, logins and API tokens. What affects the caller is said in the second person.

use std::collections::BTreeSet;

use scp_api_core::{
    authorize::{Action, Scope},
    view::project_reference,
};
use scp_model::{
    Kind, ProjectId, Subject, Text,
    tenancy::{CityRole, ProjectRole, User},
};
use scp_state::State;

use super::{Effect, Object, Report, tables::rows};
use crate::texts;

pub(super) fn report(out: &mut Report<'_>) {
    let before = out.before;
    let after = out.after;
    for row in rows(&before.tenancy.users, &after.tenancy.users) {
        let user = out.object(Subject::User(*row.key));
        let is_caller = out.call.identity.user() == Some(*row.key);
        let person = Person { user, is_caller };

        match (row.old, row.new) {
            (Some(old), Some(new)) => report_logins(out, &person, old, new),
            (Some(_), None) if is_caller => {
                out.add(Effect::Interrupts, &person.user, texts::would_delete_you())
            }
            (Some(_), None) | (None, _) => {}
        }
        report_roles(out, &person, row.old, row.new);
    }

    for row in rows(&before.tenancy.api_tokens, &after.tenancy.api_tokens) {
        let was_usable = row.old.is_some_and(|token| !token.is_suspended);
        if was_usable && row.new.is_none_or(|token| token.is_suspended) {
            let token = out.object(Subject::ApiToken(*row.key));
            out.add(Effect::Interrupts, &token, texts::would_lock_out_programs(&token));
        }
    }

    for alert in after.resources_of(Kind::Alert) {
        if after.is_alert_paused(alert) && !before.is_alert_paused(alert) {
            let alert = out.resource(Kind::Alert, alert.id);
            out.add(Effect::Interrupts, &alert, texts::would_silence(&alert));
        }
    }

    report_second_factors(out);
}

struct Person {
    user: Object,
    is_caller: bool,
}

impl Person {
    fn sentence(&self, to_caller: Text, about_other: Text) -> Text {
        if self.is_caller { to_caller } else { about_other }
    }
}

fn report_logins(out: &mut Report<'_>, person: &Person, old: &User, new: &User) {
    let user = &person.user;
    if old.enabled && !new.enabled {
        out.add(
            Effect::Interrupts,
            user,
            person.sentence(texts::would_disable_you(), texts::would_disable(user)),
        );
    } else if old.enabled && new.tokens_valid_from != old.tokens_valid_from {
        out.add(
            Effect::Interrupts,
            user,
            person.sentence(texts::would_log_you_out(), texts::would_log_out(user)),
        );
    }

    if old.totp.is_some() && new.totp.is_none() {
        out.add(Effect::LeavesOpen, user, texts::would_drop_second_factor(user));
    }
}

fn report_roles(out: &mut Report<'_>, person: &Person, old: Option<&User>, new: Option<&User>) {
    let user = &person.user;
    if let Some((old, new)) = old.zip(new) {
        for role in old.city_roles.difference(&new.city_roles).map(|role| city_role(*role)) {
            let text = person.sentence(
                texts::would_revoke_your_city_role(&role),
                texts::would_revoke_city_role(user, &role),
            );
            out.add(Effect::Interrupts, user, text);
        }
    }

    let projects: BTreeSet<ProjectId> =
        old.into_iter().chain(new).flat_map(|user| user.grants.keys().copied()).collect();
    for id in projects {
        let role_of = |user: Option<&User>| user?.grants.get(&id).copied();
        let project = out.object(Subject::Project(id));
        let (effect, text) = match (role_of(old), role_of(new)) {
            (Some(old), None) => {
                let role = project_role(old);
                let to_caller = texts::would_revoke_your_role(&role, &project);
                (
                    Effect::Interrupts,
                    person.sentence(to_caller, texts::would_revoke_role(user, &role, &project)),
                )
            }
            (Some(old), Some(new)) if new < old => {
                let role = project_role(new);
                let to_caller = texts::would_demote_you(&role, &project);
                (Effect::Interrupts, person.sentence(to_caller, texts::would_demote(user, &role, &project)))
            }
            (Some(old), Some(new)) if new > old => {
                (Effect::Changes, texts::would_grant(user, &project_role(new), &project))
            }
            (None, Some(new)) => (Effect::Creates, texts::would_grant(user, &project_role(new), &project)),
            (Some(_), Some(_)) | (None, None) => continue,
        };

        let state = if out.before.tenancy.projects.contains_key(&id) { out.before } else { out.after };
        let grant = Object {
            kind: "grant",
            id: format!("{}/{id}", user.id),
            name: user.name.clone(),
            project: Some(project_reference(state, id)),
            title: user.title.clone(),
            is_readable: user.is_readable && out.call.allowed(Action::ProjectRead, Scope::Project(id)),
        };
        out.add(effect, &grant, text);
    }
}

/// Reports the users who can do nothing until they enrol a second factor.
fn report_second_factors(out: &mut Report<'_>) {
    let before = out.before;
    let after = out.after;
    let must_enrol =
        |state: &State, user: &User| user.enabled && user.totp.is_none() && state.requires_totp_of(user);

    // The caller comes first, so that a long list cannot omit them.
    let caller = out.call.identity.user();
    let own = caller.and_then(|id| after.tenancy.users.get(&id));
    for new in own.into_iter().chain(after.tenancy.users.values().filter(|user| Some(user.id) != caller)) {
        if must_enrol(after, new)
            && before.tenancy.users.get(&new.id).is_some_and(|old| !must_enrol(before, old))
        {
            let person =
                Person { user: out.object(Subject::User(new.id)), is_caller: caller == Some(new.id) };
            let text = person.sentence(texts::would_make_you_enrol(), texts::would_make_enrol(&person.user));
            out.add(Effect::Interrupts, &person.user, text);
        }
    }
}

fn city_role(role: CityRole) -> &'static str {
    match role {
        CityRole::Admin => "admin",
        CityRole::Operator => "operator",
        CityRole::Auditor => "auditor",
    }
}

fn project_role(role: ProjectRole) -> &'static str {
    match role {
        ProjectRole::Reader => "reader",
        ProjectRole::Member => "member",
        ProjectRole::Manager => "manager",
    }
}
