//! Logins that are stated as separate settings, such as `DB_USER` and `DB_PASSWORD`, or as a connection string.

use std::sync::LazyLock;

use regex::Regex;

use super::{
    Statements, connections,
    values::{Document, Expression, Scope, Setting, Value, last_word},
};
use crate::{
    advisor::logins::{Service, is_password_name, service},
    detect::index::pattern,
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    User,
    Password,
    Name,
}

/// Matches a key that says itself, and not only by its context, that it belongs to a database.
static NAMES_DATABASE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"(?i:(?:^|[^a-z])(?:db|bd|pg)|database|sql|postgres|datasource|jdbc)|[a-z]D[Bb]")
});
/// Matches the end of a key, in which a user's and a password's setting differ.
static ROLE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?i)(?:user(?:_?name)?|login|pass(?:word|wd)?|pwd?)$"));

fn role(document: &Document<'_>, setting: &Setting, statements: &Statements) -> Option<Role> {
    let letters: String = setting.key.to_lowercase().chars().filter(char::is_ascii_alphabetic).collect();
    let ends_with = |ends: &[&str]| ends.iter().any(|end| letters.ends_with(end));
    let role = if ends_with(&["user", "username", "usuario", "utilizador", "login"]) {
        Role::User
    } else if ends_with(&["dbname", "databasename", "database", "db", "bd", "banco"])
        || last_word(&setting.key) == "NAME"
    {
        Role::Name
    } else if is_password_name(&setting.key) && !letters.ends_with("hash") {
        Role::Password
    } else {
        return None;
    };

    // Beside a call that connects, a plain `$password` is that of something else, such as the site itself.
    let is_by_context = || {
        !statements.has_call && service(&document.source, setting.offset, &setting.key) == Service::Database
    };
    (NAMES_DATABASE.is_match(&setting.key) || is_by_context()).then_some(role)
}

pub(super) fn read(scope: &Scope<'_>, document: &Document<'_>, statements: &mut Statements) {
    let mut found: Vec<(Role, &Setting, Value)> = Vec::new();
    let mut has_url = false;
    for setting in &document.settings {
        let text = match &setting.expression {
            Expression::Literal(text) | Expression::Template(text) => text.as_str(),
            Expression::Code(range) => document.source.text.get(range.clone()).unwrap_or_default(),
        };

        if text.contains("://") || text.contains("dbname=") {
            let value = scope.evaluate(document, &setting.expression);
            has_url |= connections::read_string(&value, statements);
        } else if let Some(role) = role(document, setting, statements) {
            found.push((role, setting, scope.evaluate(document, &setting.expression)));
        }
    }

    let of_role = |wanted: Role| found.iter().filter(move |(role, ..)| *role == wanted);
    let mut has_login = has_url || statements.has_call;
    for (_, own, user) in of_role(Role::User).filter(|(.., user)| user.word().is_some()) {
        // A password has a key like its user's, and usually follows it.
        let distance = |other: &Setting| {
            let bytes = other.offset.abs_diff(own.offset) * if other.offset < own.offset { 4 } else { 1 };
            (ROLE.replace(&other.key, "") != ROLE.replace(&own.key, ""), bytes)
        };
        let Some((.., password)) = of_role(Role::Password).min_by_key(|(_, other, _)| distance(other)) else {
            continue;
        };

        let is_label = password.0.starts_with(char::is_uppercase)
            && password.0.eq_ignore_ascii_case("password")
            && user.0.starts_with(char::is_uppercase);
        if !is_label {
            statements.add_login(user, password);
            has_login = true;
        }
    }

    if has_login {
        let names =
            of_role(Role::Name).filter(|(.., name)| name.word().is_some_and(|word| !word.contains('.')));
        names.for_each(|(.., name)| statements.add_name(name));
    }
}
