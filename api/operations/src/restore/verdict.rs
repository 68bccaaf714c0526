//! Ends the report of a restore or a recovery with the [verdict](scp_model::verdict) on its services.

use std::time::Duration;

use scp_api_core::{
    probes::{Checked, Prober, Service, plan},
    run::Run,
};
use scp_backend::probe::Recency;
use scp_client::v1::Problem;
use scp_model::{
    Subject, Text, Timestamp,
    verdict::{Cause, ServiceState, Verdict},
};
use scp_state::State;
use tokio::time::{Instant, sleep};

use super::{data::renew, note, waiting};
use crate::{POLL_INTERVAL, texts};

/// How long a bad verdict may take to clear. The routers and the further probes lag behind a service that has just started.
const CLEARS_WITHIN: Duration = Duration::from_secs(60);
/// How long the report waits for a service that is starting, such as a guest that boots. It then says that it is.
const STARTS_WITHIN: Duration = Duration::from_secs(120);

/// Plans the subject's probes. Returns `None` if it is not meant to be running.
pub(crate) fn service(state: &State, subject: Subject, now: Timestamp) -> Option<Service> {
    match subject {
        Subject::Vm(id) => plan::vm(state, state.compute.vms.get(&id)?, now),
        Subject::Resource(key) => plan::resource(state, key, now),
        _ => None,
    }
}

/// Whether a verdict fails the restore. A rehearsal orders no certificates, and is kept off the networks of the directories.
fn is_bad(state: &State, verdict: &Verdict) -> bool {
    let needs_outside = matches!(
        verdict.cause,
        Some(
            Cause::DirectoryUnavailable(_)
                | Cause::CertificateExpired { .. }
                | Cause::CertificateUnfit { .. }
        )
    );
    let is_expected = state.backups.lineage.is_rehearsal && needs_outside && verdict.answers;
    matches!(verdict.state, ServiceState::Down | ServiceState::Degraded) && !is_expected
}

fn describe(checked: &Checked) -> Text {
    let Checked { service, result, .. } = checked;
    service.kind.named(&service.name).colon(&result.reason)
}

/// Whether a verdict may still improve after this time.
fn is_awaited(state: &State, verdict: &Verdict, waited: Duration) -> bool {
    let is_starting = matches!(verdict.state, ServiceState::Starting | ServiceState::Paused);
    (is_starting && waited <= STARTS_WITHIN) || (is_bad(state, verdict) && waited <= CLEARS_WITHIN)
}

/// Adds the verdict to the report. Returns a line for each service that is down or degraded.
pub(crate) async fn conclude(run: &mut Run, subjects: &[Subject]) -> Result<Vec<Text>, Problem> {
    let started_at = Instant::now();
    let all = loop {
        renew(run).await?;
        let state = &*run.call.state;
        let cluster = run.call.cluster();
        let services: Vec<Service> =
            subjects.iter().filter_map(|subject| service(state, *subject, cluster.now())).collect();
        let all = Prober::new(cluster, state, Recency::Now).check(services).await;

        let awaited = all.iter().find(|checked| is_awaited(state, &checked.verdict, started_at.elapsed()));
        let Some(why) = awaited.map(describe) else { break all };
        waiting(run, Some(why.into()));
        sleep(POLL_INTERVAL).await;
    };
    waiting(run, None);

    let mut working = 0_usize;
    let mut faults = Vec::new();
    for checked in &all {
        if checked.verdict.state == ServiceState::Working {
            working += 1;
        } else if is_bad(&run.call.state, &checked.verdict) {
            faults.push(describe(checked).then(&checked.result.remedy));
        } else {
            note(run, describe(checked));
        }
    }

    if !all.is_empty() {
        note(run, texts::restored_services_that_work(&working, &all.len()));
    }
    Ok(faults)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_that_boots_is_awaited_for_a_limited_time() {
        let booting = Verdict { state: ServiceState::Starting, cause: None, answers: false, concern: None };
        assert!(is_awaited(&State::default(), &booting, CLEARS_WITHIN));
        assert!(!is_awaited(&State::default(), &booting, STARTS_WITHIN * 2));
    }

    #[test]
    fn only_a_rehearsal_passes_without_its_directory() {
        let down =
            |cause| Verdict { state: ServiceState::Down, cause: Some(cause), answers: true, concern: None };
        let no_login = down(Cause::DirectoryUnavailable("staff".parse().expect("a name")));
        let mut state = State::default();
        assert!(is_bad(&state, &no_login));

        state.expect_rehearsal();
        assert!(!is_bad(&state, &no_login));
        assert!(is_bad(&state, &down(Cause::RouterCutOff("n1".into()))));
    }
}
