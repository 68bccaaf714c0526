//! Bound sessions, in which the login and database configured for an application (its binding) replace those
//! that the application sends, if the [`Gate`] admits them.

use std::{collections::BTreeSet, io, sync::LazyLock};

use regex::bytes::Regex;
use scp_model::{
    Name,
    app::logins::{ClientLogin, LoginAttempt},
};

use super::{
    CHANGE_USER, PREPARE, QUERY, RESET_SESSION, USE,
    replies::{ErrorCode, Reply, ask, counted},
};
use crate::{
    gate::Gate,
    session::{pattern, wire::Wire, zero_ended},
};

const SYSTEM_SCHEMAS: [&str; 4] = ["information_schema", "mysql", "performance_schema", "sys"];
/// Counts the tables of all databases, because a user reaches all of them.
const COUNT_TABLES: &[u8] = b"SELECT CAST(COUNT(*) AS BINARY) FROM information_schema.TABLES
    WHERE TABLE_SCHEMA NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')";
const RESTRICTED_USERS: &[u8] =
    b"SET STATEMENT group_concat_max_len = 1048576 FOR SELECT CAST(mysql.scp_restricted_users() AS BINARY)";
/// The function is missing, so nobody is restricted; or the binding's user may not call it, because it is restricted itself.
const NO_RESTRICTED_USERS: [ErrorCode; 2] = [ErrorCode(1305), ErrorCode(1370)];
const DENY_LOGIN: &[u8] = b"SIGNAL SQLSTATE '28000' SET MYSQL_ERRNO = 1045, MESSAGE_TEXT = 'Access denied'";

/// Matches a query that is only a `USE`. The first group is a name in backticks, and the second a bare name.
static PLAIN_USE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^\s*use(?:\s*`([^`]+)`|\s+([^\s;`]+))[\s;]*$"));

/// The name that a query selects, if the query is only a `USE`.
fn parse_use(query: &[u8]) -> Option<&[u8]> {
    let captures = PLAIN_USE.captures(query)?;
    let name = captures.get(1).or(captures.get(2))?;
    Some(name.as_bytes())
}

fn is_system(name: &str) -> bool {
    SYSTEM_SCHEMAS.iter().any(|system| name.eq_ignore_ascii_case(system))
}

/// Why a client is refused.
pub(super) enum Refusal {
    Login,
    Name,
    Compression,
}

pub(super) struct Bound {
    gate: Gate,
    /// The login that the client has offered.
    offered: ClientLogin,
    /// The engine's restricted users, if the login had to query them.
    restricted: BTreeSet<String>,
}

impl Bound {
    pub(super) fn new(gate: Gate, offered: ClientLogin) -> Self {
        Self { gate, offered, restricted: BTreeSet::new() }
    }

    fn foreign_name(&self, name: &str) -> Option<String> {
        let foreign = self.gate.foreign_name(name)?;
        if is_system(name) { None } else { Some(foreign) }
    }

    /// The database that the engine selects for a client that requests `name`.
    pub(super) fn database<'a>(&'a self, name: &'a str) -> &'a str {
        let is_other = self.gate.is_other_schema(name) || is_system(name) && !self.gate.check().accepts_any();
        if is_other { name } else { self.gate.binding.schema.as_str() }
    }

    /// The database to create for a client that requests `name`.
    pub(super) fn name_to_create(&mut self, name: Name) -> Name {
        let name = self.gate.real_name(name);
        self.gate.add_schema(name.clone());
        name
    }

    /// Checks a client whose session is already open at the engine. `login` is `None` for one of the database's users.
    pub(super) async fn admit(
        &mut self,
        engine: &mut Wire,
        login: Option<ClientLogin>,
        name: &str,
    ) -> io::Result<Result<(), Refusal>> {
        if let Some(unknown) = self.gate.unknown_name(name) {
            let query = format!(
                "SELECT CAST(1 AS BINARY) FROM information_schema.SCHEMATA WHERE BINARY SCHEMA_NAME = '{unknown}'"
            );
            if !ask(engine, &[&[QUERY], query.as_bytes()], Reply::Result).await?.rows.is_empty() {
                self.gate.add_schema(unknown);
            }
        }

        let login = login.and_then(|login| self.gate.foreign_login(login));
        let attempt = LoginAttempt { login, name: self.foreign_name(name) };

        // A client without a database selects one later, when its request cannot wait for a query or a search.
        if (name.is_empty() || !self.gate.accepts(&attempt)) && self.gate.may_be_installer() {
            let answer = ask(engine, &[&[QUERY], COUNT_TABLES], Reply::Result).await?;
            self.gate.set_tables(answer.rows.concat().parse().map_err(io::Error::other)?);
        }
        if name.is_empty() {
            self.gate.await_scan().await;
        }

        if !self.gate.admits(&attempt).await {
            let has_login = self.gate.accepts(&LoginAttempt { name: None, ..attempt });
            return Ok(Err(if has_login { Refusal::Name } else { Refusal::Login }));
        }
        Ok(Ok(()))
    }

    /// The restricted user as which an admitted client acts. Its session is open at the engine, as the binding's user.
    pub(super) async fn restricted_user(&mut self, engine: &mut Wire) -> io::Result<Option<String>> {
        if !self.gate.may_be_restricted(&self.offered.user) {
            return Ok(None);
        }

        let names = match ask(engine, &[&[QUERY], RESTRICTED_USERS], Reply::Result).await {
            Err(error) if ErrorCode::of(&error).is_some_and(|code| NO_RESTRICTED_USERS.contains(&code)) => {
                String::new()
            }
            answer => answer?.rows.concat(),
        };
        self.restricted = names.split_terminator(',').map(str::to_owned).collect();
        Ok(self.gate.restricted_user(&self.offered.user, &self.restricted).await)
    }

    /// Replaces an admitted name with the binding's database, and a new login with a command that has the same reply.
    /// Any other name reaches the engine, which refuses it.
    pub(super) fn redirect(&mut self, command: &mut u8, body: &mut Vec<u8>) {
        if matches!(*command, QUERY | PREPARE) {
            self.gate.observe(body);
        }

        // Turn a new login into a session reset, which is what PHP uses it for on a persistent connection.
        if *command == CHANGE_USER {
            if self.admits_change(body) {
                *command = RESET_SESSION;
                *body = Vec::new();
            } else {
                *command = QUERY;
                *body = DENY_LOGIN.into();
            }
            return;
        }

        let selected = match *command {
            USE => Some(&body[..]),
            QUERY => parse_use(body),
            _ => None,
        };
        let name = selected.and_then(|name| self.foreign_name(&String::from_utf8_lossy(name)));
        if name.is_some() && self.gate.decide(&LoginAttempt { login: None, name }) == Some(true) {
            *command = USE;
            *body = self.gate.binding.schema.as_str().into();
        }
    }

    fn admits_change(&mut self, request: &[u8]) -> bool {
        if !self.keeps_rights(request) {
            return false;
        }
        let Ok(attempt) = self.parse_change(request) else { return false };
        self.gate.decide(&attempt) == Some(true)
    }

    /// Parses a `COM_CHANGE_USER` into what the gate has yet to admit.
    fn parse_change(&self, request: &[u8]) -> io::Result<LoginAttempt> {
        let (user, rest) = zero_ended(request)?;
        let (response, rest) = counted(rest)?;
        let (name, _) = zero_ended(rest)?;

        let login = ClientLogin::from_response(&String::from_utf8_lossy(user), response);
        let login = if login == self.offered { None } else { self.gate.foreign_login(login) };
        Ok(LoginAttempt { login, name: self.foreign_name(&String::from_utf8_lossy(name)) })
    }

    /// Whether the user of a new login has the rights of this session, whose account cannot change.
    fn keeps_rights(&self, request: &[u8]) -> bool {
        let Ok((user, _)) = zero_ended(request) else { return false };
        let user = String::from_utf8_lossy(user);
        user == self.offered.user
            || !self.restricted.contains(&*user) && !self.restricted.contains(&self.offered.user)
    }
}
