//! Server side of one binary API stream.

use std::sync::Arc;

use scp_cluster::{Cluster, Consistency, Snapshot};
use scp_model::{
    Command, KeypairId, ProjectId, Proposal, RequestId,
    command::{CreateKeypair, DeleteKeypair},
};
use scp_state::State;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    sync::{Semaphore, mpsc},
    time::{sleep, timeout},
};

use super::{
    ASKS_MAX, Answers, Ask, BATCHES_MAX, Batch, Failure, Hello, KeptKeypair, NewKeypair, Purpose, Said,
    frame, read_frame, watch, write_frame,
};
use crate::{
    Action, Asked, Identity, Scope, SignatureCache, authorize,
    credential::{Credential, record_use},
    forbidden,
    revocation::RECHECK_EVERY,
    ssh_keys::{fingerprint, public_key},
    v1::Problem,
};

/// A node authorises writes from its local state if that state was confirmed as current within this many
/// milliseconds. The value spans three of the periodic confirmations.
pub const FRESH_MS_MAX: u64 = 3_000;
/// Maximum size of the first frame, which is read before the client is authenticated. It holds the token, and
/// a watch's filter. The client also has only a limited time to send it.
const HELLO_BYTES_MAX: u64 = 16 << 10;
const HELLO_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// Serves the streams of API clients.
pub struct Native {
    cluster: Arc<dyn Cluster>,
    /// Limits the number of subscriptions.
    places: crate::slots::Slots,
}

type Outcome = Result<Said, Failure>;

impl Native {
    pub fn new(cluster: Arc<dyn Cluster>) -> Self {
        Self { cluster, places: crate::slots::Slots::new(watch::NODE_SUBSCRIPTIONS_MAX) }
    }

    /// Serves one stream until it ends.
    pub async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Send + 'static) {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let mut first = tokio::io::AsyncReadExt::take(&mut reader, HELLO_BYTES_MAX);
        let hello = timeout(HELLO_TIMEOUT, read_frame(&mut first)).await;
        let Ok(Ok(Some(Hello { token, purpose }))) = hello else { return };
        let token = match self.admit(&token).await {
            Ok(token) => token,
            Err(problem) => {
                let refused: Result<(), Failure> = Err(problem.into());
                let _ = write_frame(&mut writer, &refused).await;
                let _ = writer.shutdown().await;
                return;
            }
        };
        if write_frame(&mut writer, &Ok::<(), Failure>(())).await.is_err() {
            return;
        }
        let revoked = self.revoked(token.clone());
        let (cluster, places) = (self.cluster.clone(), self.places.clone());
        let serving = async {
            match purpose {
                Purpose::Ask => serve_asks(Session { cluster, token }, reader, writer).await,
                Purpose::Watch => {
                    watch::serve_watches(watch::Watching { cluster, token, places }, reader, writer).await
                }
            }
        };
        tokio::select! {
            () = serving => {}
            () = revoked => {}
        }
    }

    /// Completes shortly after the token becomes invalid. The delay lets a client that is still reading
    /// receive the reason.
    async fn revoked(&self, token: Credential) {
        while let Ok(Snapshot { state, .. }) = self.cluster.read(Consistency::Stale).await
            && token.check(&state, self.cluster.now()).is_ok()
        {
            drop(state);
            sleep(RECHECK_EVERY).await;
        }
        sleep(2 * RECHECK_EVERY).await;
    }

    async fn admit(&self, text: &str) -> Result<Credential, Problem> {
        let token = Credential::parse(text)?;
        let Snapshot { state, .. } = self.cluster.read(Consistency::Linearizable).await?;
        let identity = token.verify(&SignatureCache::default(), &state, self.cluster.now())?;
        record_use(&self.cluster, &state, identity.actor());
        Ok(token)
    }
}

async fn serve_asks(session: Session, reader: impl AsyncRead + Unpin, writer: impl AsyncWrite + Unpin) {
    let (answers, answered) = mpsc::channel(BATCHES_MAX);
    let session = Arc::new(session);
    // When either the reading or the writing half ends, drop the other half and the batches in progress.
    tokio::select! {
        () = ask(session, reader, answers) => {}
        () = answer(writer, answered) => {}
    }
}

async fn ask(session: Arc<Session>, mut reader: impl AsyncRead + Unpin, answers: mpsc::Sender<Answers>) {
    let places = Arc::new(Semaphore::new(BATCHES_MAX));
    let mut batches = tokio::task::JoinSet::new();
    loop {
        let place = places.clone().acquire_owned().await.expect("this semaphore is never closed");
        while batches.try_join_next().is_some() {}
        let Ok(Some(Batch { number, asks })) = read_frame(&mut reader).await else { break };
        if asks.len() > ASKS_MAX {
            break;
        }
        let (session, answers) = (session.clone(), answers.clone());
        batches.spawn(async move {
            let outcomes = session.carry_out(asks).await;
            let answered = Answers { number, answers: outcomes, leader: session.cluster.leader() };
            // An error means that the client is gone.
            let _ = answers.send(answered).await;
            drop(place);
        });
    }
    // The client sends no more, but may still be waiting for its responses.
    while batches.join_next().await.is_some() {}
}

async fn answer(mut writer: impl AsyncWrite + Unpin, mut answered: mpsc::Receiver<Answers>) {
    while let Some(answers) = answered.recv().await {
        let Ok(bytes) = frame(&answers) else { break };
        if writer.write_all(&bytes).await.is_err() || writer.flush().await.is_err() {
            return;
        }
    }
    let _ = writer.shutdown().await;
}

struct Session {
    cluster: Arc<dyn Cluster>,
    token: Credential,
}

/// The snapshot against which a batch is authorised.
struct View {
    state: Arc<State>,
    identity: Identity,
    linearizable: bool,
}

/// The outcome of a request, or its next step.
enum Next {
    Done(Outcome),
    Propose(Proposal),
}

impl Session {
    /// Executes the requests and returns one outcome for each, in order.
    async fn carry_out(&self, asks: Vec<Ask>) -> Vec<Outcome> {
        let count = asks.len();
        let reads = asks.iter().any(|ask| matches!(ask, Ask::ShowKeypair { .. }));
        match self.view(reads).await {
            Ok(view) => self.with_view(&view, asks).await,
            Err(problem) => vec![Err(problem.into()); count],
        }
    }

    async fn with_view(&self, view: &View, asks: Vec<Ask>) -> Vec<Outcome> {
        let mut outcomes = Vec::with_capacity(asks.len());
        let mut proposals = Vec::new();
        let mut places = Vec::new();
        let mut denied = None;
        for ask in asks {
            let mut next = self.next(view, &ask);
            if !view.linearizable && matches!(next, Next::Done(Err(_))) {
                // Before denying, check again with a linearizable read: this node's state may lag behind what
                // another node has acknowledged.
                if denied.is_none() {
                    denied = Some(self.view(true).await);
                }
                if let Some(Ok(view)) = &denied {
                    next = self.next(view, &ask);
                }
            }
            match next {
                Next::Done(outcome) => outcomes.push(outcome),
                Next::Propose(proposal) => {
                    places.push(outcomes.len());
                    proposals.push(proposal);
                    outcomes.push(Ok(Said::Written { index: 0 }));
                }
            }
        }
        if !proposals.is_empty() {
            let answers = self.cluster.propose_many(proposals).await;
            for (place, answer) in places.into_iter().zip(answers) {
                outcomes[place] = written(answer);
            }
        }
        outcomes
    }

    /// The state to read, and the caller's identity in that state.
    async fn view(&self, linearizable: bool) -> Result<View, Problem> {
        let mut linearizable = linearizable;
        let consistency = if linearizable { Consistency::Linearizable } else { Consistency::Stale };
        let mut snapshot = self.cluster.read(consistency).await?;
        if snapshot.age_ms > FRESH_MS_MAX {
            snapshot = self.cluster.read(Consistency::Linearizable).await?;
            linearizable = true;
        }
        let state = snapshot.state;
        let identity = self.token.check(&state, self.cluster.now())?;
        Ok(View { state, identity, linearizable })
    }

    fn next(&self, view: &View, ask: &Ask) -> Next {
        let proposal = match ask {
            Ask::ShowKeypair { id } => return Next::Done(show(view, *id)),
            Ask::CreateKeypair { request, keypair } => {
                create(view, keypair).map(|command| (*request, Command::CreateKeypair(command)))
            }
            Ask::DeleteKeypair { request, id } => delete(view, *request, *id),
        };
        match proposal {
            Ok((request, command)) => Next::Propose(Proposal {
                request: scoped(request, &view.identity),
                actor: view.identity.actor(),
                time: self.cluster.now(),
                command,
            }),
            Err(problem) => Next::Done(Err(problem.into())),
        }
    }
}

fn written(answer: Result<scp_model::Answer, scp_cluster::ClusterError>) -> Outcome {
    let answer = answer.map_err(Problem::from)?;
    answer.result.map_err(Problem::from)?;
    Ok(Said::Written { index: answer.index })
}

/// Scopes a request id to its user, so that nobody gets the response to another user's request.
fn scoped(request: RequestId, identity: &Identity) -> RequestId {
    let user = identity.user().map(|user| user.0).unwrap_or_default();
    // This is cheap, because the input fits in a single block of the hash function.
    RequestId(crate::derived(request.0, &[b"native", user.as_bytes()]))
}

fn may(view: &View, action: Action, project: ProjectId) -> Result<(), Problem> {
    authorize(&view.identity, action, Scope::Project(project)).map_err(|denial| forbidden(&denial))
}

fn not_found(id: KeypairId) -> Problem {
    Problem::not_found("keypair", &id.to_string())
}

fn show(view: &View, id: KeypairId) -> Outcome {
    let found = view.state.tenancy.keypairs.get(&id);
    // An object that the caller may not see is reported as not found.
    let keypair = found.filter(|it| may(view, Action::KeypairRead, it.project).is_ok());
    let keypair = keypair.ok_or_else(|| not_found(id))?;
    Ok(Said::Keypair(Box::new(KeptKeypair {
        id,
        project: keypair.project,
        name: keypair.name.clone(),
        public_key: keypair.public_key.to_string(),
        fingerprint: fingerprint(&keypair.public_key),
        created_at: keypair.created_at,
    })))
}

fn create(view: &View, keypair: &NewKeypair) -> Result<CreateKeypair, Problem> {
    let NewKeypair { id, project, name, public_key: line } = keypair;
    may(view, Action::KeypairManage, *project)?;
    let line = public_key(line).map_err(|why| Problem::invalid_field("public_key", why))?;
    Asked::keypair(*project, name).is_free_in_any_case(&view.state)?;
    Ok(CreateKeypair { id: *id, project: *project, name: name.clone(), public_key: line.into() })
}

fn delete(view: &View, request: RequestId, id: KeypairId) -> Result<(RequestId, Command), Problem> {
    let command = Command::DeleteKeypair(DeleteKeypair { id });
    let found = view.state.tenancy.keypairs.get(&id);
    let Some(keypair) = found.filter(|it| may(view, Action::KeypairRead, it.project).is_ok()) else {
        // The keypair may be missing because this is a retry of a completed deletion. If the state knows the
        // request id, propose the command again to get the stored response; otherwise report "not found".
        let carried_out = view.state.requests.get(&scoped(request, &view.identity)).is_some();
        return if carried_out { Ok((request, command)) } else { Err(not_found(id)) };
    };
    may(view, Action::KeypairManage, keypair.project)?;
    Ok((request, command))
}
