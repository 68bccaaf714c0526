//! Creates the restricted roles of a PostgreSQL dump, through a routine that the platform has installed in the database.

use data_encoding::HEXLOWER;
use scp_package::dump::{Membership, Roles};

use super::{Purpose, send::Import};
use crate::{Error, Exit, Result};

/// An SQL expression for any name, whatever the session's encoding and quoting rules are.
fn name(role: &str) -> String {
    format!(
        "pg_catalog.convert_from(pg_catalog.decode('{}', 'hex'), 'UTF8')",
        HEXLOWER.encode(role.as_bytes())
    )
}

/// The statements that precede the dump. They are on one line, so that the dump keeps its line numbers.
pub(super) fn creation(roles: &Roles) -> String {
    let creations = roles.restricted().into_iter().map(name);
    let memberships =
        roles.memberships().map(|Membership { role, member }| format!("{}, {}", name(member), name(role)));
    let calls = creations
        .chain(memberships)
        .map(|arguments| format!("SELECT pg_catalog.scp_restrict_role({arguments});"));
    calls.collect()
}

fn listed(roles: &Roles) -> Option<String> {
    let restricted = Vec::from_iter(roles.restricted());
    (!restricted.is_empty()).then(|| restricted.join(", "))
}

impl Import<'_> {
    /// Refuses to let an application act as the tables' owner by default, if row security may have been meant for it.
    pub(super) fn check_role_is_stated(&self, roles: &Roles) -> Result<()> {
        let is_open = self.load.purpose == Purpose::SeedWithoutRole && roles.has_row_security;
        let Some(restricted) = listed(roles).filter(|_| is_open) else { return Ok(()) };
        Err(Error::new(Exit::Refused, "wrong_state", format!("{} has row security, and the application has no role", self.shown()))
            .because(format!("the policies bind {restricted}, but not the owner of the tables"))
            .remedy(format!(
                "add --db-user with the role that the application had on the old server, or for the owner's rights: --db-user {}",
                self.target.login.user
            )))
    }

    pub(super) fn say_restricted(&self, roles: &Roles) {
        if let Some(restricted) = listed(roles) {
            self.target.context.say(&format!(
                "Users of these names have only the dump's grants: {restricted}. To let one log in: scpctl db user add {} USER",
                self.target.login.name
            ));
        }
    }
}
