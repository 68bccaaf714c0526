//! Keeps the codes of an operation's sentences, which are worded in its runner and read in other tasks and on other servers.
//!
//! The runner records the codes of all texts that an attempt writes. Those of a report or an error are stored in its JSON, as the
//! member `codes`. Release 0.4 ignores that member.

use std::{future::poll_fn, sync::Arc};

use scp_api_core::{coded::strings, run::Live};
use scp_backend::{Credentials, internal};
use scp_client::v1::{OperationReport, Problem};
use scp_model::{ProjectId, message::Codes};
use scp_state::limits::OPERATION_REPORT_BYTES_MAX;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::workflow;

const MEMBER: &str = "codes";

/// Runs `work`, and adds the codes of the texts that it writes to `live` whenever it pauses or ends.
pub(super) fn recorded<F: Future>(live: watch::Sender<Live>, work: F) -> impl Future<Output = F::Output> {
    let mut work = Box::pin(work);
    poll_fn(move |context| {
        let mut written = Codes::default();
        let poll = written.record(|| work.as_mut().poll(context));
        if !written.is_empty() {
            live.send_modify(|live| Arc::make_mut(&mut live.codes).record(|| written.report()));
        }
        poll
    })
}

/// The JSON of a report or an error. It has the codes of its sentences, unless they would take it beyond `bytes_max`.
pub(super) fn attached(value: &impl Serialize, known: &Codes, bytes_max: usize) -> Value {
    let mut known = known.clone();
    let plain = known.record(|| json!(value));
    let codes = known.of(strings(&plain));
    if codes.is_empty() {
        return plain;
    }

    let mut coded = plain.clone();
    coded[MEMBER] = json!(codes);
    if coded.to_string().len() <= bytes_max { coded } else { plain }
}

/// `report` as it is stored.
pub(super) fn stored_report(live: &Live, report: &OperationReport) -> Value {
    attached(report, &live.codes, OPERATION_REPORT_BYTES_MAX)
}

/// Opens a stored report or error, and reports its codes.
pub fn open<T: DeserializeOwned>(
    cluster: &dyn Credentials,
    project: Option<ProjectId>,
    sealed: &str,
) -> Result<T, Problem> {
    detached(workflow::open(cluster, project, sealed)?)
}

fn detached<T: DeserializeOwned>(stored: Value) -> Result<T, Problem> {
    Codes::deserialize(&stored[MEMBER]).unwrap_or_default().report();
    serde_json::from_value(stored).map_err(|_| internal("the record of an operation cannot be read"))
}

#[cfg(test)]
mod tests {
    use scp_client::problem::Code;

    use scp_api_core::texts as core_texts;

    use super::*;
    use crate::texts;

    #[tokio::test]
    async fn a_note_keeps_its_code_from_the_runner_to_the_reader() {
        let live = watch::Sender::<Live>::default();
        let note = recorded(live.clone(), async {
            drop(String::from(texts::restore_copy()));
            String::from(core_texts::take_new_snapshot())
        });
        let report = OperationReport { notes: vec![note.await], ..Default::default() };
        let stored = attached(&report, &live.borrow().codes, usize::MAX);

        let mut codes = Codes::default();
        let read: OperationReport = codes.record(|| detached(stored)).unwrap();
        assert_eq!(read, report);
        assert_eq!(codes, core_texts::take_new_snapshot().codes());
    }

    #[test]
    fn an_error_is_stored_without_codes_that_do_not_fit() {
        let problem = Problem::new(Code::Failed, texts::backup_cannot_be_read());
        let plain = json!(problem);

        assert_ne!(attached(&problem, &Codes::default(), usize::MAX), plain);
        assert_eq!(attached(&problem, &Codes::default(), plain.to_string().len()), plain);
    }
}
