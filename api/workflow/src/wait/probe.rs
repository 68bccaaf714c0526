//! The last step of `--wait`: the object has to answer a real request, because its reported state can be out of date.

use std::time::Duration;

use scp_client::{
    client::{Client, ClientError},
    v1::{ProbeResult, Resource, ResourceKind, ServiceState},
};
use scp_model::texts as terms;
use tokio::time::Instant;

use crate::{Error, Exit, Host, Result};

/// Deadline of a probe request. It is longer than the server's own timeout for the probe.
const PROBE_DEADLINE: Duration = Duration::from_secs(30);
/// How long a failed probe is retried at short intervals. Routers and proxies need a moment to apply a
/// change, so early failures usually clear quickly.
const QUICK_RETRY_FOR: Duration = Duration::from_millis(300);
const QUICK_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time in which all routers have a new route and its certificate.
const SETTLES_WITHIN: Duration = Duration::from_secs(4);
/// A service that has just been started is expected to fail its probes for this long.
const STARTUP_TIME: Duration = Duration::from_secs(15);

/// Returns the progress text for a failed probe. The reason is shown once the wait gets long, and always
/// before the timeout.
pub(super) fn progress(host: &dyn Host, started: Instant, found: ProbeResult) -> String {
    let is_early = started.elapsed() < STARTUP_TIME.min(host.wait_limit() / 2);
    if is_early { "waiting for it to answer".into() } else { found.reason }
}

async fn verdict(
    host: &dyn Host,
    client: &Client,
    collection: &str,
    id: &str,
) -> std::result::Result<ProbeResult, ClientError> {
    client.clone().with_deadline(PROBE_DEADLINE.min(host.wait_limit())).probe(collection, id).await
}

/// Probes an object, and returns its verdict if it does not answer. Returns `None` also if the object is
/// stopped.
pub(super) async fn problem(
    host: &dyn Host,
    client: &Client,
    collection: &str,
    id: &str,
) -> std::result::Result<Option<ProbeResult>, ClientError> {
    let found = verdict(host, client, collection, id).await?;
    Ok(found.is_awaited().then_some(found))
}

/// Returns why a VM that is reported as running does not work. A guest that still seems to be booting counts
/// as working, because it may never write to its disk.
pub async fn vm_obstacle(host: &dyn Host, client: &Client, id: &str) -> Result<Option<String>> {
    match problem(host, client, "vms", id).await.map_err(Error::from) {
        Ok(found) => {
            Ok(found.filter(|found| found.state != ServiceState::Starting).map(|found| found.reason))
        }
        Err(error) if error.exit == Exit::Unavailable => Ok(Some(error.what)),
        Err(error) => Err(error),
    }
}

/// Waits until an application, a share or an exported volume answers. Warns if its visitors are not served all the same.
pub async fn works<T: ResourceKind>(host: &dyn Host, client: &Client, resource: &Resource<T>) -> Result<()> {
    settled_verdict(host, client, resource).await.map(drop)
}

/// Does what [`works`] does, and returns the verdict.
pub(super) async fn settled_verdict<T: ResourceKind>(
    host: &dyn Host,
    client: &Client,
    resource: &Resource<T>,
) -> Result<ProbeResult> {
    let started = Instant::now();
    let found = super::until(host, &resource.name, "see what does not work: scpctl status", || async {
        let quick_until = Instant::now() + QUICK_RETRY_FOR;
        loop {
            let found = verdict(host, client, T::PATH, &resource.id).await?;
            let may_settle =
                found.answers && found.state < ServiceState::Working && started.elapsed() < SETTLES_WITHIN;
            if !found.is_awaited() && !may_settle {
                return Ok(Ok(found));
            }
            if Instant::now() >= quick_until {
                return Ok(Err(progress(host, started, found)));
            }

            tokio::time::sleep(QUICK_RETRY_DELAY).await;
        }
    })
    .await?;

    let ProbeResult { state, reason, remedy, .. } = found.clone();
    if state < ServiceState::Unchecked {
        let failure = terms::warning_text(&format!("{} is {}", resource.name, state.words()));
        host.say(failure.colon(&reason).then(&remedy).into());
    }
    Ok(found)
}
