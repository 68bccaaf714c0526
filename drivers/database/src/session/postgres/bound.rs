//! The login of an application, which stands for that of its binding if the [`Gate`] admits it.
//!
//! SCRAM would prove only a password that the proxy knows already. So the proxy requests the password itself, which does not
//! leave the node.

use std::{collections::BTreeSet, io};

use bytes::BytesMut;
use data_encoding::HEXLOWER;
use scp_model::{
    Name,
    app::logins::{ClientLogin, LoginAttempt, LoginCheck},
};

use super::{BODY_OFFSET, Session, execute, frontend, put, stock};
use crate::{
    gate::Gate,
    session::{
        Ends, Protocol,
        wire::{LOGIN_BYTES, Wire},
        zero_ended,
    },
};

const CLEAR_PASSWORD: [u8; 4] = [0, 0, 0, 3];
/// The database that clients connect to before they know whether their own exists. The engine admits nobody to it.
const MAINTENANCE_DATABASE: &str = "postgres";
/// Counts the tables that no extension owns.
const COUNT_TABLES: &[u8] = b"SELECT pg_catalog.count(*) FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
    WHERE c.relkind IN ('r', 'p', 'm') AND c.relpersistence <> 't' AND n.nspname NOT IN ('pg_catalog', 'information_schema')
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.objid = c.oid AND d.deptype = 'e')";
/// Lists the restricted roles, if the session is an owner's. The names are in hexadecimal, because the client chooses the encoding.
const RESTRICTED_ROLES: &[u8] =
    b"SELECT pg_catalog.encode(pg_catalog.convert_to(pg_catalog.pg_get_userbyid(member), 'UTF8'), 'hex')
    FROM pg_catalog.pg_auth_members WHERE roleid = pg_catalog.to_regrole('scp_restricted')
    AND pg_catalog.pg_has_role(SESSION_USER, pg_catalog.to_regrole('scp_owners'), 'MEMBER')";
const FIND_DATABASE: &[u8] = b"SELECT 1 FROM pg_catalog.pg_database WHERE datname = $1";

fn is_stated(gate: &Gate, user: &str) -> bool {
    gate.accepted().logins.iter().any(|login| login.user == user)
}

/// Whether a client may have another password than the binding's. With `--db-user`, the application's files can state the binding's
/// own user, with the password that it had on the old server.
pub(super) async fn may_be_foreign(gate: &mut Gate, user: &str) -> bool {
    if gate.check().accepts_any() || gate.binding.user.as_str() != user {
        return true;
    }

    // No file states the user that a push has made up, so its connections wait for no search.
    if !gate.is_generated(user) {
        gate.await_scan().await;
    }

    is_stated(gate, user)
}

/// Requests the client's password, unless the user is stated without one. Such a client may be unable to send any.
pub(super) async fn password(client: &mut Wire, gate: &mut Gate, user: &str) -> io::Result<Vec<u8>> {
    if !is_stated(gate, user) {
        gate.await_scan().await;
    }

    let without_password = ClientLogin::new(user, &[]);
    let is_needed = match gate.check() {
        LoginCheck::Any => false,
        LoginCheck::Observed if !is_stated(gate, user) => false,
        LoginCheck::Observed | LoginCheck::Installer | LoginCheck::Strict => {
            !gate.accepted().logins.contains(&without_password)
        }
    };
    if !is_needed {
        return Ok(Vec::new());
    }

    put(&mut client.output, b'R', &[&CLEAR_PASSWORD]);
    let message = client.next(Session::size, LOGIN_BYTES).await?;
    let (password, _) = zero_ended(&message[5..])?;
    Ok(password.to_vec())
}

/// The name that the gate has to admit, if any. Without a stated name, clients send their user's.
pub(super) fn foreign_name(gate: &Gate, user: &str, name: &str) -> Option<String> {
    let is_default = name == MAINTENANCE_DATABASE || name == user && gate.accepted().names.is_empty();
    if is_default { None } else { gate.foreign_name(name) }
}

/// Informs the gate if the name is that of a database which the application has just created.
pub(super) async fn find_created(ends: &mut Ends, gate: &mut Gate, name: &str) -> io::Result<()> {
    if let Some(unknown) = gate.unknown_name(name)
        && !execute(ends, FIND_DATABASE, &[name.as_bytes()]).await?.is_empty()
    {
        gate.add_schema(unknown);
    }
    Ok(())
}

/// Returns a complete `Query` or `Parse` of an application that logged in as `user`, if it has to be [adapted](stock).
pub(super) fn adapted(message: &[u8], gate: &Gate, user: &str) -> Option<BytesMut> {
    let body = &message[BODY_OFFSET..];
    // A `Parse` starts with the name of its statement.
    let start = if message[0] == frontend::PARSE { zero_ended(body).ok()?.0.len() + 1 } else { 0 };
    let (query, rest) = zero_ended(&body[start..]).ok()?;

    let mut database = |name: Name| {
        let is_default =
            foreign_name(gate, user, name.as_str()).is_none() && !gate.is_other_schema(name.as_str());
        if is_default { gate.binding.schema.clone() } else { gate.real_name(name) }
    };
    let query = stock::adapt(query, user, &mut database)?;

    let mut adapted = BytesMut::new();
    put(&mut adapted, message[0], &[&body[..start], &query, b"\0", rest]);
    Some(adapted)
}

/// The restricted role as which an admitted client acts. Its session is open at the engine, as the binding's user.
pub(super) async fn restricted_role(
    ends: &mut Ends,
    gate: &mut Gate,
    user: &str,
) -> io::Result<Option<String>> {
    if !gate.may_be_restricted(user) {
        return Ok(None);
    }

    let mut roles = BTreeSet::new();
    for name in execute(ends, RESTRICTED_ROLES, &[]).await?.concat() {
        let name = HEXLOWER.decode(&name).map_err(io::Error::other)?;
        roles.insert(String::from_utf8_lossy(&name).into_owned());
    }
    Ok(gate.restricted_user(user, &roles).await)
}

/// Checks a client whose session is already open at the engine.
pub(super) async fn admits(
    ends: &mut Ends,
    gate: &mut Gate,
    attempt: &LoginAttempt,
    name: &str,
) -> io::Result<bool> {
    if !gate.accepts(attempt) && !gate.is_other_schema(name) && gate.may_be_installer() {
        let rows = execute(ends, COUNT_TABLES, &[]).await?;
        let count = String::from_utf8_lossy(&rows.concat().concat()).parse().map_err(io::Error::other)?;
        gate.set_tables(count);
    }
    Ok(gate.admits(attempt).await)
}
