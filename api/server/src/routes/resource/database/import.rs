//! Checks the password and the connection of an import.

use scp_cluster::Duplex;
use scp_model::{Kind, Subject, command::Access, resource::Spec};
use scp_workflow::dump::DatabaseLogin;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};

use crate::{Code, call::Call, v1::Problem};

/// Bytes that an import's connection may read without counting as an export: enough for a login, and for the
/// queries that inspect the database.
const ALLOWANCE_BYTES: usize = 64 << 10;
const BUFFER_BYTES: usize = 64 << 10;

/// Refuses a wrong password before the dump is uploaded. The proxy reports an unknown user.
pub(crate) fn check_password(call: &Call, login: &DatabaseLogin) -> Result<(), Problem> {
    let found = call.find_resource(Kind::Database, &login.name, None)?;
    let (name, Spec::Database(database)) = (&found.name, &found.spec) else { return Ok(()) };
    let user = match &login.user {
        Some(user) => database.users.iter().find(|(it, _)| it.as_str() == user.as_str()),
        None => database.users.get_key_value(name).or_else(|| database.users.iter().next()),
    };
    match user.zip(login.password.as_deref()) {
        Some(((user, stored), password)) if !super::users::accepts(database.engine, stored, password) => {
            Err(Problem::new(Code::Failed, format!("the password of user {user} in {name} is wrong"))
                .reason("nothing was imported")
                .remedy(
                    "Repeat the command with the right password, or set a new one: scpctl db user --help",
                ))
        }
        _ => Ok(()),
    }
}

/// Monitors a connection that the client claims is an import. If the database sends back much more than it
/// receives, the connection is audited as an export.
pub(crate) fn watched(call: Call, subject: Subject, database: Box<dyn Duplex>) -> Box<dyn Duplex> {
    let (outer, inner) = duplex(BUFFER_BYTES);
    tokio::spawn(async move {
        let ((mut from_client, mut to_client), (mut from_database, mut to_database)) =
            (split(inner), split(database));
        let sent = std::sync::atomic::AtomicUsize::new(0);
        let order = std::sync::atomic::Ordering::Relaxed;
        let upload = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let count @ 1.. = from_client.read(&mut buffer).await.ok()? {
                sent.fetch_add(count, order);
                to_database.write_all(&buffer[..count]).await.ok()?;
                to_database.flush().await.ok()?;
            }
            Some(())
        };
        let download = async {
            let (mut buffer, mut returned, mut is_recorded) = (vec![0; BUFFER_BYTES], 0, false);
            while let count @ 1.. = from_database.read(&mut buffer).await.ok()? {
                returned += count;
                if !is_recorded && returned > ALLOWANCE_BYTES + sent.load(order) {
                    call.look(Access::DatabaseConnection, subject).await.ok()?;
                    is_recorded = true;
                }
                to_client.write_all(&buffer[..count]).await.ok()?;
            }
            Some(())
        };
        tokio::select! {
            _ = upload => {}
            _ = download => {}
        }
    });
    Box::new(outer)
}
