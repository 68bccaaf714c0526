//! The verdict that `show` adds to a service: whether its clients are served now, whatever its reported state says.

use std::time::Duration;

use scp_client::v1::{ProbeResult, Resource, ResourceKind, ServiceState};
use serde::Serialize;
use tokio::time::timeout;

use crate::{app::App, error::Result, output::clean};

const PROBED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Serialize)]
pub(super) struct WithVerdict<T> {
    #[serde(flatten)]
    pub shown: T,
    /// Absent if the API call has failed, which says nothing about the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<ProbeResult>,
}

pub(super) async fn of<T: ResourceKind>(resource: &Resource<T>, app: &App) -> Result<Option<ProbeResult>> {
    if app.city.is_some() {
        return Ok(None);
    }

    let late = |_| {
        Ok(ProbeResult {
            reason: format!("a test request has had no answer for {} s", PROBED_WITHIN.as_secs()),
            remedy: "Check again: scpctl status".into(),
            cause: "check".into(),
            state: ServiceState::Unchecked,
            needs_upgrade: false,
            answers: false,
        })
    };

    let probed = timeout(PROBED_WITHIN, app.client().await?.probe(T::PATH, &resource.id)).await;
    Ok(probed.unwrap_or_else(late).ok())
}

impl<T> WithVerdict<T> {
    /// The lines that follow the service's details.
    pub(super) fn lines(&self) -> String {
        match &self.verdict {
            None | Some(ProbeResult { state: ServiceState::Stopped, .. }) => String::new(),
            Some(ProbeResult { state: ServiceState::Working, .. }) => "\nIt works.\n".into(),
            Some(ProbeResult { state, reason, remedy, .. }) => {
                clean(&format!("\nIt is {}: {reason}\n  Remedy: {remedy}\n", state.words()))
            }
        }
    }
}
