//! Ends the report of a restore or a recovery with the [verdict](scp_model::verdict) on its services.

use std::time::Duration;

use scp_api_core::{
    probes::{Checked, Prober, Service, plan},
    run::Run,
};
use scp_backend::probe::Recency;
use scp_client::v1::Problem;
use scp_model::{Subject, Text, Timestamp, verdict::ServiceState};
use scp_state::State;
use tokio::time::{Instant, sleep};

use super::{data::renew, note, waiting};
use crate::{POLL_INTERVAL, texts};

/// How long a bad verdict may take to clear. The routers and the further probes lag behind a service that has just started.
const CLEARS_WITHIN: Duration = Duration::from_secs(60);

/// Plans the subject's probes. Returns `None` if it is not meant to be running.
pub(crate) fn service(state: &State, subject: Subject, now: Timestamp) -> Option<Service> {
    match subject {
        Subject::Vm(id) => plan::vm(state, state.compute.vms.get(&id)?, now),
        Subject::Resource(key) => plan::resource(state, key, now),
        _ => None,
    }
}

fn is_bad(checked: &Checked) -> bool {
    matches!(checked.verdict.state, ServiceState::Down | ServiceState::Degraded)
}

fn describe(checked: &Checked) -> Text {
    let Checked { service, result, .. } = checked;
    service.kind.named(&service.name).colon(&result.reason).then(&result.remedy)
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

        let fault = all.iter().find(|checked| is_bad(checked)).map(describe);
        if fault.is_none() || started_at.elapsed() > CLEARS_WITHIN {
            break all;
        }
        waiting(run, fault.map(String::from));
        sleep(POLL_INTERVAL).await;
    };
    waiting(run, None);

    let mut working = 0_usize;
    let mut faults = Vec::new();
    for checked in &all {
        if checked.verdict.state == ServiceState::Working {
            working += 1;
        } else if is_bad(checked) {
            faults.push(describe(checked));
        } else {
            note(run, describe(checked));
        }
    }

    if !all.is_empty() {
        note(run, texts::restored_services_that_work(&working, &all.len()));
    }
    Ok(faults)
}
