//! The heads and storage daemons of a server, as processes that can hang and be killed: see [`crate::stalls`].

use scp_model::{Epoch, Fact, NodeId, ResourceId, fact::HeadRun};

use super::Volumes;
use crate::stalls::Process;

impl Volumes {
    /// The running heads and storage daemons of a server.
    pub fn processes_on(&self, me: NodeId) -> Vec<Process> {
        let things = self.things();
        let heads = things.heads.iter().filter(|((node, _), head)| *node == me && head.ended.is_none());
        let daemons = things.copies.iter().filter(|((node, _), copy)| *node == me && copy.serves.is_some());
        let heads = heads.map(|((_, volume), _)| Process::Head(*volume));
        heads.chain(daemons.map(|((_, volume), _)| Process::StorageDaemon(*volume))).collect()
    }

    /// Whether a head or a storage daemon has ended, and the agent has neither replaced nor removed it.
    pub fn is_ended(&self, me: NodeId, process: Process) -> bool {
        let things = self.things();
        match process {
            Process::Head(id) => {
                things.heads.get(&(me, id)).is_some_and(|it| it.ended == Some(HeadRun::Lost))
            }
            Process::StorageDaemon(id) => things.copies.get(&(me, id)).is_some_and(|it| !it.is_running),
            Process::Gateway | Process::DatabaseProxy | Process::Engine(_) => false,
        }
    }

    /// Returns what the driver reports when it notices the end of the process.
    pub fn kill(&self, me: NodeId, process: Process) -> Option<Fact> {
        let mut things = self.things();
        match process {
            Process::Head(volume) => {
                things.tear_writes(|key| key == (me, volume));
                things.heads.get_mut(&(me, volume))?.ended.get_or_insert(HeadRun::Lost);
                things.look(me, volume)
            }
            Process::StorageDaemon(volume) => {
                let copy = things.copies.get_mut(&(me, volume))?;
                (copy.serves, copy.is_running) = (None, false);
                Some(copy.fact(volume))
            }
            Process::Gateway | Process::DatabaseProxy | Process::Engine(_) => None,
        }
    }

    /// How many writes each volume that is in use has acknowledged.
    pub fn writes(&self) -> Vec<(ResourceId, u64)> {
        let things = self.things();
        let in_use = things.statuses.iter().filter(|(_, status)| status.head.is_some());
        let writes = |volume| things.acknowledged.get(&things.contents(volume, Epoch(u64::MAX))).copied();
        in_use.map(|(volume, _)| (*volume, writes(*volume).unwrap_or_default())).collect()
    }
}
