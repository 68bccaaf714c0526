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
        let login = match stated.fingerprint.clone() {
            Some(fingerprint) => ClientLogin { user: clipped(&stated.user), fingerprint },
            None => ClientLogin::new(&stated.user, stated.password.as_bytes()),
        };
        logins.add(LoginAttempt { login: Some(login), name: stated.database.as_deref().map(clipped) });
    }
    Some(logins)
}

pub(super) fn check_fingerprints(asked: &v1::AppBind, invalid: &mut Invalid) {
    const DIGITS: usize = 40;

    let is_digest = |text: &String| text.len() == DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let are_digests = asked.logins.iter().filter_map(|login| login.fingerprint.as_ref()).all(is_digest);
    invalid.check(are_digests, "bind.logins", crate::texts::fingerprint_has_digits(&DIGITS));
}

/// The request from which [`of_binding`] makes these logins again. Their fingerprints must be decrypted.
pub(super) fn as_stated(logins: &Logins) -> Vec<v1::StatedLogin> {
    // Every login may use every name, so it does not matter which goes with which.
    let count = logins.logins.len().max(logins.names.len());
    let mut names = logins.names.iter().cloned();
    let stated = logins.logins.iter().cycle().take(count).map(|login| v1::StatedLogin {
        user: login.user.clone(),
        password: String::new(),
        database: names.next(),
        fingerprint: Some(login.fingerprint.clone()),
    });
    stated.collect()
}

/// The value of [`Binding::accepts_any_login`].
pub(super) fn accepts_any(asked: &v1::AppBind, before: Option<&Binding>, logins: Option<&Logins>) -> bool {
    // A Compose file's logins end the default of release 0.4.
    let kept = before.filter(|before| before.logins.is_some() || logins.is_none());
    asked.any_login.or(kept.map(|before| before.accepts_any_login)).unwrap_or(false)
}
