//! The service that ends the access of people who have left an LDAP directory.

use std::time::Duration;

use scp_api::Api;

use crate::startup::services::Service;

/// Interval of the check for users who have left the LDAP directory. Their access must end within five
/// minutes, and this interval meets that even if several checks fail.
const INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct Leavers(pub Api);

impl Service for Leavers {
    const NAME: &str = "directory";
    const RETRY_PAUSE_MAX: Duration = INTERVAL;

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        Ok(self.0.recheck_users().await?)
    }

    async fn wait(&mut self) {
        tokio::time::sleep(INTERVAL).await;
    }
}
