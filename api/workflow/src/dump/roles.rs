//! Creates the restricted roles of a PostgreSQL dump, through a routine that the platform has installed in the database.

use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use scp_formats::dump::{Attributes, Engine, Membership, Report, RoleSetting, Roles};
use scp_model::texts::nothing_imported;
use serde::{Deserialize, Serialize};

use super::{Purpose, send::Import};
use crate::{Error, Exit, Result};

/// An application whose database user acts as the tables' owner, because nobody has stated its role with `--db-user`.
#[derive(Clone, Serialize, Deserialize)]
pub struct DefaultOwner {
    pub app: String,
    pub user: String,
    /// The users as which the application's own files log in.
    #[serde(default)]
    pub stated_users: BTreeSet<String>,
}

impl DefaultOwner {
    /// Whether the application logs in as one of these roles, and thereby gets its rights.
    pub(crate) fn is_among(&self, restricted: &[&str]) -> bool {
        restricted.iter().any(|role| self.stated_users.contains(*role))
    }

    /// The refusal of a push or a binding. `subject` has policies that bind the roles `restricted`.
    pub(crate) fn refusal(&self, subject: &str, restricted: &[&str]) -> Error {
        let roles =
            if restricted.is_empty() { "its restricted roles".to_owned() } else { restricted.join(", ") };
        let Self { app, user, .. } = self;
        Error::new(Exit::Refused, "wrong_state", format!("{subject} has row security, and the application {app} has no role"))
            .because(format!("the policies bind {roles}, but not the owner of the tables"))
            .remedy(format!(
                "add --db-user with the role that the application had on the old server, or for the owner's rights: --db-user {user}"
            ))
    }
}

/// An SQL expression for any name, whatever the session's encoding and quoting rules are.
fn sql_text(role: &str) -> String {
    format!(
        "pg_catalog.convert_from(pg_catalog.decode('{}', 'hex'), 'UTF8')",
        HEXLOWER.encode(role.as_bytes())
    )
}

/// The statements that precede the dump. They are on one line, so that the dump keeps its line numbers.
pub(super) fn creation(report: &Report) -> String {
    let roles = &report.roles;
    let creations =
        roles.restricted().into_iter().map(|role| format!("scp_restrict_role({})", sql_text(role)));
    let definitions = roles.definitions().map(|(role, Attributes { inherits, bypasses_row_security })| {
        format!("scp_define_role({}, {inherits}, {bypasses_row_security})", sql_text(role))
    });
    let memberships = roles.memberships().map(|Membership { role, member }| {
        format!("scp_restrict_role({}, {})", sql_text(member), sql_text(role))
    });
    let settings = report.role_settings.iter().map(|RoleSetting { role, name: setting, values }| {
        let values: Vec<String> = values.iter().map(|value| sql_text(value)).collect();
        format!(
            "scp_keep_role_setting({}, {}, ARRAY[{}])",
            sql_text(role),
            sql_text(setting),
            values.join(", ")
        )
    });
    let calls = creations.chain(definitions).chain(memberships).chain(settings);
    let calls = calls.map(|call| format!("SELECT pg_catalog.{call};"));

    let defaults = roles.privileges_on_all_tables().into_iter().map(|(role, privileges)| {
        let on_sequences = if privileges == "SELECT" { "SELECT" } else { "UPDATE" };
        format!(
            "DO $$BEGIN EXECUTE pg_catalog.format('ALTER DEFAULT PRIVILEGES GRANT {privileges} ON TABLES TO %1$I; \
             ALTER DEFAULT PRIVILEGES GRANT {} ON SEQUENCES TO %1$I; ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO %1$I', {}); END$$;",
            on_sequences,
            sql_text(role)
        )
    });
    calls.chain(defaults).collect()
}

impl Import<'_> {
    /// Refuses a dump with restricted users while a server of release 0.4 could be the primary. It would make them owners.
    pub(super) fn check_grants_are_kept(&self, report: &Report) -> Result<()> {
        let restricted = report.restricted();
        if restricted.is_empty() || self.target.login.keeps_grants {
            return Ok(());
        }

        let what = format!("{} has grants for {}", self.shown(), restricted.join(", "));
        let without = match self.target.login.engine {
            Engine::Postgres => "with pg_dump --no-owner --no-privileges",
            Engine::MariaDb => "of only this database",
        };
        Err(Error::new(Exit::Refused, "wrong_state", what)
            .because("grants need release 0.5 on all servers")
            .because(nothing_imported())
            .remedy(format!(
                "if all users may do everything, make the dump {without}. Otherwise finish the upgrade first: scpctl status"
            )))
    }

    /// Refuses to let an application act as the tables' owner by default, if row security may have been meant for it.
    pub(super) fn check_role_is_stated(&self, roles: &Roles) -> Result<()> {
        let restricted = Vec::from_iter(roles.restricted());
        if !roles.has_row_security || restricted.is_empty() {
            return Ok(());
        }
        let Some(owner) = self.load.default_owners.iter().find(|owner| !owner.is_among(&restricted)) else {
            return Ok(());
        };

        let refusal = owner.refusal(self.shown(), &restricted);
        if self.load.purpose != Purpose::Import {
            return Err(refusal);
        }
        let login = self.target.login;
        Err(refusal.because(nothing_imported()).remedy(format!(
            "name the role that the application had on the old server, even if that is the owner, and import again: \
             scpctl app bind {} {} --db-user ROLE",
            owner.app, login.name
        )))
    }

    pub(super) fn say_restricted(&self, report: &Report) {
        let restricted = report.restricted();
        if !restricted.is_empty() {
            self.target.context.say(&format!(
                "Users and applications that log in under these names have only the dump's grants: {}. To let one log in: scpctl db user add {} USER",
                restricted.join(", "),
                self.target.login.name
            ));
        }
    }
}
