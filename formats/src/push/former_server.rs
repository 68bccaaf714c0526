//! Keeps a moved application from using the database on its former server, whose address is in its code.

use std::net::IpAddr;

use scp_client::v1;
use scp_model::Name;

use super::Plan;
use crate::{
    Error, Prepared, Result,
    advisor::hosts::{FormerServer, former_server},
    texts,
};

impl Plan {
    /// Lets the former server's name lead to the bound database. Only the first push decides that, because an
    /// application that already runs may have its live data on that server.
    pub(super) fn replace_former_server(
        &mut self,
        prepared: &Prepared,
        before: Option<&v1::App>,
    ) -> Result<()> {
        if let Some(before) = before {
            self.program.database_hosts.clone_from(&before.program.database_hosts);
            return Ok(());
        }
        if self.settings.databases.as_ref().is_none_or(Vec::is_empty) {
            return Ok(());
        }
        let Some(FormerServer { host, file }) = former_server(&prepared.package, &self.settings) else {
            return Ok(());
        };

        if host.parse::<IpAddr>().is_ok() || Name::new(host.as_str()).is_err() {
            return Err(Error::settings(format!(
                "{file:?} connects to the database at {host}, so the application would write there instead of to its own. \
                 Change that address to localhost. To keep using that server, push without a database"
            )));
        }
        self.changes.push(texts::host_name_leads_to_database(&host).into());
        self.program.database_hosts = vec![host];
        Ok(())
    }
}
