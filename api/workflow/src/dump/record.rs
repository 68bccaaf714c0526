//! Records which dump a logical database was filled from, so that a repeated push recognises that dump and refuses any other.
//!
//! The record is the database's comment. It therefore follows the data through failovers and restores, and no export contains it.

use scp_formats::dump::{Engine, Report};

use super::{Purpose, send::Import};
use crate::{Error, Exit, Result, texts};

const PREFIX: &str = "Imported from the dump ";

fn record(report: &Report) -> String {
    format!("{PREFIX}{}", report.digest)
}

impl Import<'_> {
    fn comment(&self) -> Result<String> {
        self.target.query(match self.target.login.engine {
            Engine::Postgres => {
                "SELECT shobj_description(oid, 'pg_database') FROM pg_database WHERE datname = current_database()"
            }
            Engine::MariaDb => {
                "SELECT schema_comment FROM information_schema.schemata WHERE schema_name = DATABASE()"
            }
        })
    }

    /// The statement that records the dump. There is none for a script that creates no table, or if the owner has written a comment.
    pub(super) fn record_statement(&self, report: &Report) -> Result<Option<String>> {
        if !report.creates_tables && self.load.purpose == Purpose::Import {
            return Ok(None);
        }
        let comment = self.comment()?;
        if !comment.is_empty() && !comment.starts_with(PREFIX) {
            return Ok(None);
        }

        let name = &self.target.login.database;
        let record = record(report);
        Ok(Some(match self.target.login.engine {
            Engine::Postgres => format!("COMMENT ON DATABASE \"{name}\" IS '{record}'"),
            Engine::MariaDb => format!("ALTER DATABASE `{name}` COMMENT '{record}'"),
        }))
    }

    /// Fails unless the database's tables came from this dump.
    pub(super) fn check_is_recorded(&self, report: &Report) -> Result<()> {
        if self.comment()? == record(report) {
            return Ok(());
        }

        let login = self.target.login;
        let remedy = match self.load.purpose {
            Purpose::Restore => format!("delete it, and repeat the import: scpctl db delete {}", login.id),
            Purpose::Import | Purpose::Seed => texts::import_keep_or_replace().into(),
        };
        Err(Error::new(Exit::Refused, "wrong_state", format!("{} is not imported", self.shown()))
            .because(format!("{} has tables that are not known to come from this dump", login.title()))
            .remedy(remedy))
    }
}
