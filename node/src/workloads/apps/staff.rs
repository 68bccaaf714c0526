//! Serves the socket at which this node's router has the logins of staff-only sites checked.

use std::{io, path::PathBuf, sync::Arc};

use anyhow::{Context, Result};
use scp_router::staff;
use scp_server::staff::StaffLogins;
use tokio::{
    net::{UnixListener, UnixStream},
    task::JoinSet,
};

use crate::startup::services::Service;

pub(super) struct StaffSocket {
    run: PathBuf,
    logins: Arc<StaffLogins>,
    listener: Option<UnixListener>,
    /// Requests in progress. The router limits their number.
    requests: JoinSet<io::Result<()>>,
}

impl StaffSocket {
    pub(super) fn new(run: PathBuf, logins: Arc<StaffLogins>) -> Self {
        Self { run, logins, listener: None, requests: JoinSet::new() }
    }
}

async fn answer(logins: Arc<StaffLogins>, mut stream: UnixStream) -> io::Result<()> {
    let request = staff::receive(&mut stream).await?;
    let reply = logins.answer(request).await;
    staff::reply(&mut stream, &reply).await
}

impl Service for StaffSocket {
    const NAME: &str = "staff-logins";

    async fn reconcile(&mut self) -> Result<()> {
        let listener = staff::listen(&self.run)
            .context("nobody can log in to staff-only applications through this server")?;
        self.listener = Some(listener);
        Ok(())
    }

    /// Serves until the listener fails.
    async fn wait(&mut self) {
        if let Some(listener) = self.listener.take() {
            while let Ok((stream, _)) = listener.accept().await {
                while self.requests.try_join_next().is_some() {}
                self.requests.spawn(answer(self.logins.clone(), stream));
            }
        }
        tokio::time::sleep(Self::RETRY_PAUSE_MAX).await;
    }
}
