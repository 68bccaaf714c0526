//! The city's allow list of PostgreSQL extensions.

use std::collections::BTreeSet;

use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, valid},
};
use scp_model::{Command, Name, Text, command::AllowDatabaseExtension, database::extensions};
use scp_state::State;

use crate::{body::Body, v1};

fn added(state: &State) -> BTreeSet<Name> {
    state.city.as_ref().map(|city| city.database_extensions.clone()).unwrap_or_default()
}

pub(super) fn allowed(state: &State, extension: Name) -> Result<Name, Text> {
    match extensions::is_allowed(&extension, &added(state)) {
        true => Ok(extension),
        false => Err(extensions::refusal(&extension).into()),
    }
}

fn list(call: &Call) -> Answer {
    call.ok(&v1::DatabaseExtensions {
        built_in: extensions::built_in().map(str::to_owned).collect(),
        added: added(&call.state).iter().map(ToString::to_string).collect(),
    })
}

pub(crate) async fn show_allowed(call: Call) -> Answer {
    call.may(Action::CityResourceRead, Scope::City)?;
    list(&call)
}

pub(crate) async fn change_allowed(mut call: Call, Body(body): Body<v1::DatabaseExtensionChange>) -> Answer {
    call.may(Action::DatabaseExtensionAllow, Scope::City)?;
    let mut invalid = Invalid::default();
    let extension = invalid.take("extension", Name::new(&body.extension));
    let is_built_in = extensions::built_in().any(|name| name == body.extension);
    invalid.check(!is_built_in, "extension", "is always allowed");
    invalid.finish()?;

    let command = AllowDatabaseExtension { extension: valid(extension), is_allowed: body.allowed };
    call.commit(Command::AllowDatabaseExtension(command)).await?;
    list(&call)
}
