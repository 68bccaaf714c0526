//! The [logins](scp_model::app::logins) of applications, and the warnings about them.

use std::collections::BTreeSet;

use scp_api_core::view::Names;
use scp_model::{Kind, Level, Timestamp, app::logins::UnknownAttempt, texts as terms};
use scp_state::{State, apps::AppRecord};

use super::{
    app::reference,
    namesakes::{Namesakes, Naming},
};
use crate::{texts, v1};

/// How long a refused login is shown.
const SHOWN_MS: u64 = 7 * 24 * 3_600_000;

fn recent<'a>(app: AppRecord<'a>, now: Timestamp) -> impl Iterator<Item = (&'a u64, &'a UnknownAttempt)> {
    let is_observed = app.observed_bindings().next().is_some();
    app.status
        .logins
        .unknown
        .iter()
        .filter(move |(_, unknown)| is_observed || now.since_ms(unknown.at) < SHOWN_MS)
}

pub(super) fn logins(state: &State, app: AppRecord<'_>) -> v1::AppLogins {
    let accepted = app.accepted_logins();
    let users: BTreeSet<String> = accepted.logins.into_iter().map(|login| login.user).collect();
    let unknown = recent(app, state.time).map(|(number, unknown)| v1::UnknownLogin {
        number: *number,
        user: unknown.attempt.login.as_ref().map(|login| login.user.clone()),
        database: unknown.attempt.name.clone(),
        at: v1::Time(unknown.at),
    });

    v1::AppLogins {
        users: users.into_iter().collect(),
        names: accepted.names.into_iter().collect(),
        unknown: unknown.collect(),
    }
}

/// The warnings of one application about its unknown logins.
pub(super) fn unknown_logins(state: &State, app: AppRecord<'_>) -> Vec<String> {
    let is_observed = app.observed_bindings().next().is_some();
    let warning = |(number, unknown): (&u64, &UnknownAttempt)| {
        let subject = match (&unknown.attempt.login, &unknown.attempt.name) {
            (Some(login), Some(name)) => {
                texts::login_as_to_database(&format!("{:?}", login.user), &format!("{name:?}"))
            }
            (Some(login), None) => texts::login_as_user(&format!("{:?}", login.user)),
            (None, name) => texts::login_database_name(&format!("{:?}", name.as_deref().unwrap_or_default())),
        };

        let finding =
            if is_observed { texts::login_not_found(&subject) } else { texts::login_was_refused(&subject) };

        let command = format!("scpctl app login accept {} {number}", app.resource.name);
        finding.then(&texts::login_let_reach_data().colon(&command)).into()
    };

    recent(app, state.time).map(warning).collect()
}

/// The warnings of `status` about bindings that still accept any login, as release 0.4 did by default.
pub(crate) fn any_login_warnings(
    state: &State,
    apps: &[AppRecord<'_>],
    names: Names,
    namesakes: &Namesakes,
) -> Vec<v1::Warning> {
    const CODE: &str = "any_login_accepted";

    if state.level < Level::FIFTH {
        return Vec::new();
    }

    let naming = Naming::new(names, namesakes);
    let mut warnings = Vec::new();
    for app in apps {
        for binding in app.observed_bindings() {
            let id = app.resource.id;
            let (name, database) = match names {
                Names::Told => {
                    (app.resource.name.to_string(), reference(state, Kind::Database, binding.database).name)
                }
                Names::Withheld => (id.to_string(), binding.database.to_string()),
            };

            let command = if naming.has_namesake(id) || naming.has_namesake(binding.database) {
                format!("scpctl app bind {id} {} --any-login=false", binding.database)
            } else {
                format!("scpctl app bind {name} {database} --any-login=false")
            };
            let name = naming.with_project(name, id);
            warnings.push(v1::Warning {
                code: CODE.into(),
                message: terms::named_app(&name).colon(&texts::login_any_accepted(&database)),
                remedy: Some(
                    texts::login_warnings_name_missing().then(&texts::login_check_now()).colon(&command),
                ),
                id: format!("{CODE}:{id}:{}", binding.database),
                ..Default::default()
            });
        }
    }
    warnings
}
