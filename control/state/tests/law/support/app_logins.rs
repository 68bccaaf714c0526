//! Script words for the database logins of applications.

use scp_model::{
    Actor, Command, Kind,
    app::logins::{ClientLogin, LoginAttempt, LoginScan, Logins, SeenLogins},
    command::NoteLogins,
};

use super::{
    Line, World,
    resources::{id, list},
    words::name,
};

/// Parses `USER:PASSWORD` as a login, and any other word as a database's name.
fn attempt(word: &str) -> LoginAttempt {
    match word.split_once(':') {
        Some((user, password)) => {
            LoginAttempt { login: Some(ClientLogin::new(user, password.as_bytes())), name: None }
        }
        None => LoginAttempt { login: None, name: Some(word.into()) },
    }
}

pub fn logins(line: &Line<'_>, setting: &str) -> Logins {
    let mut logins = Logins::default();
    for word in list(line, setting) {
        logins.add(attempt(word));
    }
    logins
}

/// Parses `note-logins APP release=1 stated=root:secret,town jobs=nightly incomplete=yes seen=ana:wrong installed=blog:typed`.
pub fn command(world: &mut World, line: &Line<'_>) -> Option<(Command, Actor)> {
    if line.verb != "note-logins" {
        return None;
    }

    let scan = LoginScan {
        stated: logins(line, "stated"),
        is_incomplete: line.setting("incomplete").is_some(),
        jobs: list(line, "jobs").into_iter().map(name).collect(),
    };
    let attempts = list(line, "seen").into_iter().map(attempt).collect();

    let note = NoteLogins {
        node: world.node("a"),
        app: id(world, Kind::App, line.subject(0)),
        scans: line.number("release").map(|release| (release, scan)).into_iter().collect(),
        seen: SeenLogins { attempts, installed: logins(line, "installed") },
    };
    let actor = Actor::Node(note.node);
    Some((Command::NoteLogins(Box::new(note)), actor))
}

/// The lines of `show-app` about logins.
pub fn show(app: scp_state::apps::AppRecord<'_>) -> String {
    let mut lines = Vec::new();
    for (engine, binding) in &app.spec.template.databases {
        let Some(check) = app.login_check(*engine, binding) else { continue };
        let accepted = app.accepted_logins();
        let users: Vec<&String> = accepted.logins.iter().map(|login| &login.user).collect();
        lines.push(format!("logins: {check:?}, users {users:?}, names {:?}\n", accepted.names));
    }

    for (number, unknown) in &app.status.logins.unknown {
        let user = unknown.attempt.login.as_ref().map(|login| &login.user);
        lines.push(format!("unknown login {number}: user {user:?}, name {:?}\n", unknown.attempt.name));
    }
    lines.concat()
}
