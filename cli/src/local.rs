//! Client for the local API: root calls `/local/*` over the unix socket of the server's own `scpd`.

use std::{path::Path, time::Duration};

use bytes::Bytes;
use scp_client::local::{
    LocalBackup, LocalBeginAgain, LocalBegunAgain, LocalInit, LocalInitialised, LocalJoin, LocalJoined,
    LocalLeft, LocalLocate, LocalRebuildOutcome, LocalRecovered, LocalRecovery, LocalSetup, LocalStatus,
    LocalUnlock, REQUIRE_ENCRYPTION,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::error::{CliError, Exit, Result};

/// Connection timeout. A local socket responds immediately or not at all.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Local {
    http: reqwest::Client,
    socket: std::path::PathBuf,
}

impl Local {
    pub fn new(socket: &Path) -> Result<Self> {
        let http = reqwest::Client::builder()
            .unix_socket(socket)
            // Do not load the system's CAs. The Unix socket needs no TLS, and loading them fails on a server
            // that has none installed.
            .tls_certs_only([])
            .connect_timeout(CONNECT_TIMEOUT)
            .no_proxy()
            .build()
            .map_err(|error| CliError::failed(format!("no HTTP client can be made: {error}")))?;
        Ok(Self { http, socket: socket.to_owned() })
    }

    pub async fn status(&self) -> Result<LocalStatus> {
        self.send(self.http.get("http://localhost/local/status")).await
    }

    /// Returns the city's outbound proxy with its credentials. `None` if there is no proxy, this machine is
    /// not a server, or the caller is not the root user.
    pub async fn outbound_proxy(&self) -> Option<scp_model::settings::outbound::OutboundProxy> {
        let request = self.http.get("http://localhost/local/outbound-proxy").timeout(CONNECT_TIMEOUT);
        request.send().await.ok()?.json().await.ok()
    }

    pub async fn devices(&self) -> Result<Vec<scp_client::v1::Device>> {
        self.send(self.http.get("http://localhost/local/devices")).await
    }

    pub async fn setup(&self) -> Result<LocalSetup> {
        self.post("setup", &serde_json::json!({})).await
    }

    pub async fn init(&self, order: &LocalInit) -> Result<LocalInitialised> {
        self.post(&format!("init?{REQUIRE_ENCRYPTION}"), order).await
    }

    pub async fn backup(&self, order: &LocalBackup) -> Result<Bytes> {
        self.answer(self.http.post("http://localhost/local/backup").json(order)).await
    }

    pub async fn begin_again(&self, order: &LocalBeginAgain, backup: &[u8]) -> Result<LocalBegunAgain> {
        let url = format!("http://localhost/local/begin-again?{REQUIRE_ENCRYPTION}");
        self.send(self.http.post(url).body(order.followed_by(backup))).await
    }

    /// Rebuilds a city from a backup. The request has no deadline, because `scpd` itself ends a step that
    /// makes no progress.
    pub async fn rebuild(&self, body: reqwest::Body) -> Result<LocalRebuildOutcome> {
        self.send(self.http.post("http://localhost/local/rebuild").body(body)).await
    }

    pub async fn rebuild_step(&self) -> Result<String> {
        self.send(self.http.get("http://localhost/local/rebuild")).await
    }

    pub async fn join(&self, order: &LocalJoin) -> Result<LocalJoined> {
        self.post("join", order).await
    }

    pub async fn leave(&self) -> Result<LocalLeft> {
        self.post("leave", &serde_json::json!({})).await
    }

    pub async fn erase(&self) -> Result<LocalLeft> {
        self.post("erase", &serde_json::json!({})).await
    }

    pub async fn recovery(&self) -> Result<LocalRecovery> {
        self.send(self.http.get("http://localhost/local/recovery")).await
    }

    pub async fn recover(&self) -> Result<LocalRecovered> {
        self.post("recover", &serde_json::json!({})).await
    }

    pub async fn locate(&self, order: &LocalLocate) -> Result<()> {
        let _: serde_json::Value = self.post("locate", order).await?;
        Ok(())
    }

    pub async fn unlock(&self, order: &LocalUnlock) -> Result<()> {
        let _: serde_json::Value = self.post("unlock", order).await?;
        Ok(())
    }

    async fn post<B: Serialize, T: DeserializeOwned>(&self, what: &str, body: &B) -> Result<T> {
        self.send(self.http.post(format!("http://localhost/local/{what}")).json(body)).await
    }

    async fn send<T: DeserializeOwned>(&self, request: reqwest::RequestBuilder) -> Result<T> {
        serde_json::from_slice(&self.answer(request).await?).map_err(|error| {
            CliError::failed("the response of scpd cannot be parsed").because(error.to_string()).remedy(
                "scpctl and scpd are of different releases: compare scpctl --version with scpd --version",
            )
        })
    }

    async fn answer(&self, request: reqwest::RequestBuilder) -> Result<Bytes> {
        let response = request.send().await.map_err(|error| self.unreachable(&error))?;
        let status = response.status();
        let body = response.bytes().await.map_err(|error| self.unreachable(&error))?;
        if status.is_success() { Ok(body) } else { Err(crate::problem::from_body(status.as_u16(), &body)) }
    }

    /// Checks whether the daemon is listening.
    pub async fn knock(&self) -> Result<()> {
        match tokio::net::UnixStream::connect(&self.socket).await {
            Ok(_) => Ok(()),
            Err(error) => Err(self.absent(&error, true)),
        }
    }

    fn unreachable(&self, error: &reqwest::Error) -> CliError {
        self.absent(error, error.is_connect())
    }

    fn absent(&self, cause: &(dyn std::error::Error + 'static), is_connect: bool) -> CliError {
        let error = CliError::new(
            Exit::Unavailable,
            "unreachable",
            format!("scpd does not answer on {}", self.socket.display()),
        )
        .because(root_cause(cause));

        let is_denied = std::iter::successors(Some(cause), |&cause| cause.source())
            .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
            .any(|cause| cause.kind() == std::io::ErrorKind::PermissionDenied);
        if is_denied {
            return CliError { exit: Exit::Denied, ..error }.remedy("the socket is root's: run it with sudo");
        }
        if is_connect {
            return error.remedy("start it: systemctl start scpd (or, without systemd: scpd &)");
        }

        error.remedy("see the log of scpd: journalctl -u scpd -n 50 (or its scpd.log)")
    }
}

/// The innermost cause of an error, which is the informative one.
pub fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}
