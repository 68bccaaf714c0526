//! Changes of the [logins](scp_model::app::logins) that stand for an application's bindings.

use scp_api_core::invalid::Invalid;
use scp_model::{
    Level,
    app::{
        App, Binding,
        logins::{ClientLogin, LoginAttempt, Logins, clipped},
    },
};
use scp_state::{State, apps::AppRecord};

use crate::v1;

pub(super) fn change(record: AppRecord<'_>, app: &mut App, body: &v1::AppChange, invalid: &mut Invalid) {
    let list = format!("scpctl app show {}", record.resource.name);

    for number in &body.accept_logins {
        let unknown = record
            .status
            .logins
            .unknown
            .get(number)
            .ok_or_else(|| format!("there is no login {number}: {list}"));
        if let Some(unknown) = invalid.take("accept_logins", unknown) {
            app.logins.add(unknown.attempt.clone());
        }
    }

    for name in &body.forget_logins {
        let before = app.logins.clone();
        app.logins.logins.retain(|login| login.user != *name);
        app.logins.names.remove(name);
        let why = format!(
            "no installer or user has added {name}. What the application's files state ends when they change"
        );
        invalid.check(app.logins != before, "forget_logins", why);
    }
}

/// The value of [`Binding::logins`]. `before` is the same database's earlier binding, and `replaced` that of any database.
pub(super) fn of_binding(
    state: &State,
    asked: &v1::AppBind,
    before: Option<&Binding>,
    replaced: Option<&Binding>,
) -> Option<Logins> {
    if state.level < Level::FIFTH {
        return None;
    }
    if asked.any_login == Some(true) && asked.until_logins_found {
        return None;
    }
    if asked.logins.is_empty() {
        // A binding of release 0.4 keeps its behaviour until a user states another.
        let is_unchanged = before.is_some() && asked.any_login.is_none();
        let kept = replaced.and_then(|binding| binding.logins.clone());
        return if is_unchanged { kept } else { Some(kept.unwrap_or_default()) };
    }

    let mut logins = Logins::default();
    for stated in &asked.logins {
        let login = Some(ClientLogin::new(&stated.user, stated.password.as_bytes()));
        logins.add(LoginAttempt { login, name: stated.database.as_deref().map(clipped) });
    }
    Some(logins)
}

/// The value of [`Binding::accepts_any_login`].
pub(super) fn accepts_any(asked: &v1::AppBind, before: Option<&Binding>, logins: Option<&Logins>) -> bool {
    // A Compose file's logins end the default of release 0.4.
    let kept = before.filter(|before| before.logins.is_some() || logins.is_none());
    asked.any_login.or(kept.map(|before| before.accepts_any_login)).unwrap_or(false)
}
