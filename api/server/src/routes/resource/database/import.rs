//! Checks the password of an import.

use scp_api_core::call::Call;
use scp_model::{Kind, resource::Spec};
use scp_workflow::dump::DatabaseLogin;

use crate::{Code, texts, v1::Problem};

/// Refuses a wrong password before the dump is uploaded. An unknown user passes this check, and is reported
/// later by the database proxy.
pub(crate) fn check_password(call: &Call, login: &DatabaseLogin) -> Result<(), Problem> {
    let found = call.find_resource(Kind::Database, &login.name, None)?;
    let Spec::Database(database) = &found.spec else { return Ok(()) };
    let name = &found.name;
    let user = match &login.user {
        Some(user) => database.users.iter().find(|(listed, _)| listed.as_str() == user.as_str()),
        None => database.writing_users().min_by_key(|(user, _)| *user != name),
    };

    match user.zip(login.password.as_deref()) {
        Some(((user, stored), password)) if !super::users::accepts(database.engine, stored, password) => {
            Err(Problem::new(Code::Failed, texts::password_user_in_wrong(&user, &name))
                .reason(scp_model::texts::nothing_imported())
                .remedy(texts::try_again_with_right_password().colon(&"scpctl db user --help")))
        }
        _ => Ok(()),
    }
}
