//! Checks the password of an import.

use scp_model::{Kind, resource::Spec};
use scp_workflow::dump::DatabaseLogin;

use crate::{Code, call::Call, v1::Problem};

/// Refuses a wrong password before the dump is uploaded. An unknown user passes this check, and is reported
/// later by the database proxy.
pub(crate) fn check_password(call: &Call, login: &DatabaseLogin) -> Result<(), Problem> {
    let found = call.find_resource(Kind::Database, &login.name, None)?;
    let (name, Spec::Database(database)) = (&found.name, &found.spec) else { return Ok(()) };
    let user = match &login.user {
        Some(user) => database.users.iter().find(|(listed, _)| listed.as_str() == user.as_str()),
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
