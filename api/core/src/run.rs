//! The context that an operation's steps use during one attempt.

use std::{io, sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use scp_backend::{ByteStream, Consensus};
use scp_client::{
    problem::Code,
    v1::{OperationReport, Problem},
};
use scp_model::{
    Actor, Command, ImageId, Proposal, RequestId,
    message::Codes,
    operation::{Operation, OperationChange, OperationFence, OperationProgress, OperationUpdate},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use uuid::Uuid;

use crate::{call::Call, texts};

/// A source that delivers nothing for this long counts as hung. A sleeping NAS or a treaty's rate limit
/// pauses only for a minute or two.
pub const STALLED_AFTER: Duration = Duration::from_secs(900);

/// Pause before a request is repeated while the city is unavailable.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Size limit for an operation's notes (messages for the user). It leaves room for the result in the stored report.
const NOTES_BYTES_MAX: usize = 16 << 10;
/// What a note counts against that limit in addition to its text.
const NOTE_OVERHEAD_BYTES: usize = 8;
const MORE_NOTES: &str = "warning: further notes are left out";

/// Details of an operation that only its runner knows.
#[derive(Clone, Default)]
pub struct Live {
    pub progress: OperationProgress,
    /// Why the runner cannot commit at the moment.
    pub obstacle: Option<Problem>,
    pub report: OperationReport,
    /// The codes of the sentences that the operation has written.
    pub codes: Arc<Codes>,
}

impl Live {
    /// The report, whose codes are [reported](Codes::report).
    pub fn shown_report(&self) -> OperationReport {
        let sentences = self.report.notes.iter().chain(&self.report.waiting_for);
        self.codes.of(sentences.map(String::as_str)).report();
        self.report.clone()
    }
}

pub struct Run {
    /// The call, whose state includes what this attempt has committed through [`Self::commit`].
    pub call: Call,
    fence: Option<OperationFence>,
    pub live: watch::Sender<Live>,
}

/// Repeats an idempotent request for as long as the city is unavailable.
pub async fn persist<T, F: Future<Output = Result<T, Problem>>>(
    live: &watch::Sender<Live>,
    request: impl Fn() -> F,
) -> Result<T, Problem> {
    loop {
        match request().await {
            Err(problem) if matches!(problem.status, 502..=504) => {
                live.send_modify(|live| live.obstacle = Some(problem))
            }
            outcome => {
                live.send_modify(|live| live.obstacle = None);
                return outcome;
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Proposes a change to the operation's record, as its runner. Returns the change's log index.
pub async fn propose(
    cluster: &dyn Consensus,
    live: &watch::Sender<Live>,
    command: Command,
) -> Result<u64, Problem> {
    let request = RequestId(Uuid::new_v4());
    let actor = Actor::Node(cluster.node());
    let send = || async {
        let proposal = Proposal { request, actor, time: cluster.now(), command: command.clone() };
        Ok(cluster.propose(proposal).await?)
    };

    let answer = persist(live, send).await?;
    Ok(answer.result.map(|()| answer.index)?)
}

impl Run {
    pub fn new(call: Call, operation: &Operation, live: watch::Sender<Live>) -> Self {
        let fence = Some(OperationFence {
            operation: operation.id,
            epoch: operation.epoch,
            is_last: false,
            publishes: false,
            fills: false,
        });
        Self { call, fence, live }
    }

    /// Creates a run without a record, for work that ends with its request.
    pub fn unrecorded(call: Call) -> Self {
        Self { call, fence: None, live: watch::Sender::default() }
    }

    /// The operation's record, as of the last command.
    pub fn record(&self) -> Option<&Operation> {
        self.call.state.operations.get(self.fence?.operation).map(|operation| &**operation)
    }

    /// Refuses to take a snapshot after a takeover. Its user may already have made the change that it was to precede.
    pub fn is_first_attempt(&self) -> Result<(), Problem> {
        if self.record().is_none_or(|operation| operation.attempts <= 1) {
            return Ok(());
        }

        Err(Problem::new(Code::Failed, texts::snapshot_was_interrupted())
            .remedy(texts::take_new_snapshot().period()))
    }

    /// Returns a `Call` whose commands count as steps of this operation. The same holds for its [sub-requests](Call::step).
    pub fn step(&self) -> Call {
        let mut step = self.call.step();
        step.fence = self.fence;
        step
    }

    /// Like `step`, but the commands also [publish](Operation::is_published) the operation, after which a
    /// failure does not undo it.
    pub fn publishing_step(&self) -> Call {
        self.step().publishing()
    }

    /// Updates the operation's record in the state, if it has one. Fails if this attempt has been cancelled or replaced.
    pub async fn update(&self, update: OperationUpdate) -> Result<(), Problem> {
        let Some(record) = self.record() else { return Ok(()) };
        let Some(OperationFence { epoch, .. }) = self.fence else { return Ok(()) };

        let change = OperationChange::Update { epoch, runner: self.call.cluster().node(), update };
        propose(self.call.cluster(), &self.live, record.command(change)).await.map(drop)
    }

    /// Adds a message for the user to the operation's report.
    pub fn say(&self, text: String) {
        self.live.send_modify(|live| {
            let notes = &mut live.report.notes;
            let size_bytes: usize =
                notes.iter().chain([&text]).map(|note| note.len() + NOTE_OVERHEAD_BYTES).sum();
            if size_bytes <= NOTES_BYTES_MAX {
                notes.push(text);
            } else if notes.last().is_none_or(|note| note != MORE_NOTES) {
                notes.push(MORE_NOTES.into());
            }
        });
    }

    /// An id for a new image.
    pub fn image_id(&self) -> ImageId {
        self.record().map_or_else(|| ImageId(Uuid::now_v7()), |record| record.image_id(rand::random()))
    }

    /// Finds out whether a command would be refused as a step of this operation.
    pub fn try_out(&self, command: Command) -> Result<(), Problem> {
        let mut step = self.step();
        let command = step.amended(command)?;
        step.try_out(command)
    }

    /// Commits a step that is undone if the operation does not succeed.
    pub async fn commit(&mut self, command: Command) -> Result<(), Problem> {
        self.send(self.call.step(), self.fence, command).await
    }

    /// Commits the operation's last step, which also marks it as succeeded.
    pub async fn finish(&mut self, command: Command) -> Result<(), Problem> {
        let fence = self.fence.map(|fence| OperationFence { is_last: true, ..fence });
        self.send(self.call.clone(), fence, command).await
    }

    async fn send(
        &mut self,
        mut step: Call,
        fence: Option<OperationFence>,
        command: Command,
    ) -> Result<(), Problem> {
        step.fence = fence;
        let request = || {
            let mut step = step.clone();
            let command = command.clone();
            async move { step.commit(command).await.map(|()| step.state) }
        };

        self.call.state =
            if fence.is_some() { persist(&self.live, request).await? } else { request().await? };
        Ok(())
    }

    pub fn expect_bytes(&self, total_bytes: u64) {
        self.live.send_modify(|live| live.progress.total_bytes = total_bytes);
    }

    /// Counts a source's bytes as progress, and fails if it stalls.
    pub fn counted(&self, bytes: ByteStream) -> ByteStream {
        Box::pin(stream::try_unfold((bytes, self.live.clone()), async |(mut bytes, live)| {
            let stalled =
                |_| io::Error::other(format!("its source sent nothing for {} s", STALLED_AFTER.as_secs()));
            let next = timeout(STALLED_AFTER, bytes.next()).await.map_err(stalled)?;
            let Some(chunk) = next.transpose()? else { return Ok(None) };

            live.send_modify(|live| live.progress.done_bytes += chunk.len() as u64);
            Ok(Some((chunk, (bytes, live))))
        }))
    }
}
