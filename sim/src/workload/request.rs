//! A client's request, and its execution on the receiving node.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use scp_backend::{ClusterError, Consensus, Consistency};
use scp_model::{Actor, Answer, Command, ProjectId, Proposal, RequestId};

use crate::{apps, clock::HostTime, snapshots, world::World};

/// One request of one client, on its way.
#[derive(Debug, Clone)]
pub struct Task {
    pub client: usize,
    pub request: RequestId,
    pub what: What,
}

#[derive(Debug, Clone)]
pub enum What {
    Write(Command),
    ReadRegister(ProjectId),
}

/// The outcome of a request.
#[derive(Debug, Clone)]
pub enum Outcome {
    Answered(Answer),
    Read(Option<u64>),
    /// Not all servers can read the command yet, so nothing was written.
    TooEarly,
    /// The outcome is unknown, and the client retries.
    Failed(String),
}

/// A completed request.
#[derive(Debug, Clone)]
pub struct Done {
    pub task: Task,
    pub outcome: Outcome,
    /// The completion time, in the city's time.
    pub at_us: u64,
}

/// Outcomes that the simulation has not looked at yet.
#[derive(Debug, Clone, Default)]
pub struct Outcomes(Arc<Mutex<Vec<Done>>>);

impl Outcomes {
    fn lock(&self) -> MutexGuard<'_, Vec<Done>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn take(&self) -> Vec<Done> {
        std::mem::take(&mut *self.lock())
    }
}

/// The handles that a request needs on the receiving server.
pub struct Asked {
    pub cluster: Arc<dyn Consensus>,
    pub time: Arc<HostTime>,
    pub world: Arc<World>,
}

/// Carries one request out at a node; runs in that node's process, and dies with it.
pub async fn carry_out(Asked { cluster, time, world }: Asked, task: Task, outcomes: Outcomes) {
    let outcome = match &task.what {
        What::Write(command) => {
            let actor = Actor::Local(cluster.node());
            let mut command = command.clone();
            if let Ok(seen) = cluster.read(Consistency::Stale).await {
                snapshots::complete(&mut command, &seen.state);
                apps::complete(&mut command, &seen.state);
            }

            let image = match &mut command {
                Command::CreateImage(create) => Some((create.id, &mut create.held_by)),
                Command::CreateArchive(create) => Some((create.id, &mut create.held_by)),
                Command::AddDisk(add) => {
                    // A node formats a disk before its addition is proposed.
                    world.plug(add);
                    None
                }
                _ => None,
            };

            if let Some((id, held_by)) = image {
                // The receiving node stores an image's bytes before the image is proposed.
                world.hold(id);
                *held_by = cluster.node();
            }

            let proposal = Proposal { request: task.request, actor, time: cluster.now(), command };
            cluster.propose(proposal).await.map_or_else(|error| failed(&error), Outcome::Answered)
        }
        What::ReadRegister(project) => match cluster.read(Consistency::Linearizable).await {
            Ok(snapshot) => {
                Outcome::Read(snapshot.state.tenancy.projects.get(project).map(|project| project.quota.vms))
            }
            Err(error) => failed(&error),
        },
    };
    outcomes.lock().push(Done { task, outcome, at_us: time.city_us() });
}

fn failed(error: &ClusterError) -> Outcome {
    match error {
        ClusterError::LevelTooLow { .. } => Outcome::TooEarly,
        other => Outcome::Failed(other.to_string()),
    }
}
