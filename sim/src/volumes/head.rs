//! A head in a simulated city: the production core, on a volume of one block that holds the number of writes. Replicas
//! answer immediately, unless their storage daemon is stalled.

use std::collections::BTreeMap;

use scp_model::{
    NodeId, ResourceId,
    fact::{HeadRun, HeadSync},
    op::EnsureHead,
    volume::Mark,
};
use scp_volume::core::{
    Action, BLOCK_BYTES, Blocks, Command, Core, HeadConfig, Proof, Range, Ticket, proof::Trust,
};

use super::Copy;
use crate::stalls::{Process, Stalls};

const BLOCK: Range = Range { from: 0, to: BLOCK_BYTES };
/// A replica is backed up once per this many numbered flushes.
const BACKUP_EVERY: u64 = 32;

type Copies = BTreeMap<(NodeId, ResourceId), Copy>;

/// A request that a stalled storage daemon has not executed yet.
struct Request {
    node: NodeId,
    ticket: Ticket,
    of: Ticket,
    command: Command,
}

pub(super) struct Head {
    me: NodeId,
    stalls: Stalls,
    delayed: Vec<Request>,
    pub(super) order: EnsureHead,
    /// How the head ended; `None` while it runs.
    pub(super) ended: Option<HeadRun>,
    core: Core,
    /// The connected replicas, each with its process's start count at the time of connecting. A restart breaks the connection.
    links: BTreeMap<NodeId, u64>,
    /// The sequence number of each guest write, by request id. `read` has the values that were read for a resync.
    written: BTreeMap<Ticket, u64>,
    read: BTreeMap<Ticket, u64>,
    /// The number of the guest's last write, once the guest has started.
    writes: Option<u64>,
    unanswered: Option<Ticket>,
    /// The numbered flush (mark) that is reported to the city. A simulated head reports only its first, so
    /// that the state stops changing.
    reported: Mark,
}

impl Head {
    pub(super) fn new(me: NodeId, order: &EnsureHead, stalls: Stalls) -> Self {
        Self {
            me,
            stalls,
            delayed: Vec::new(),
            order: order.clone(),
            ended: None,
            core: Core::new(me),
            links: BTreeMap::new(),
            written: BTreeMap::new(),
            read: BTreeMap::new(),
            writes: None,
            unanswered: None,
            reported: Mark::EMPTY,
        }
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writes.is_some() && self.ended.is_none()
    }

    /// Whether the head is connected to the node's replica and treats it as in sync. `start` is the start
    /// count of the replica's process.
    pub(super) fn uses(&self, node: NodeId, start: u64) -> bool {
        let is_in_sync = self.order.replicas.get(&node).is_some_and(|replica| replica.is_in_sync);
        let is_linked = self.ended.is_none() && self.links.get(&node) == Some(&start);
        is_in_sync && is_linked && !self.core.sync().lost.contains(&node)
    }

    pub(super) fn sync(&self) -> HeadSync {
        HeadSync { size_mib: self.order.size_mib, mark: self.reported, ..self.core.sync() }
    }

    pub(super) fn take_order(&mut self, order: &EnsureHead) {
        if order.epoch == self.order.epoch && order.revision >= self.order.revision {
            let epoch =
                |order: &EnsureHead, node: &NodeId| order.replicas.get(node).map(|replica| replica.epoch);
            self.links.retain(|node, _| epoch(order, node) == epoch(&self.order, node));
            self.order = order.clone();
        }
    }

    /// Connects, resyncs, and lets the guest write once. An error is a violated invariant.
    pub(super) fn run(&mut self, copies: &mut Copies, acknowledged: &mut u64) -> Result<(), String> {
        self.connect(copies);
        std::mem::take(&mut self.delayed).into_iter().for_each(|request| self.send(copies, request));
        self.core.tick();
        self.execute(copies);
        self.core.copy(BLOCK_BYTES);
        self.execute(copies);

        if !self.core.sync().is_ready {
            return Ok(());
        }

        let mut writes = match self.writes {
            Some(writes) => writes,
            None => self.start_guest(copies, *acknowledged)?,
        };

        if self.unanswered.is_none() {
            (*acknowledged, writes) = (writes, writes + 1);
            let ticket = self.core.guest(Command::Write(BLOCK));
            self.unanswered = Some(ticket);
            self.written.insert(ticket, writes);
            self.execute(copies);
        }

        self.writes = Some(writes);
        if self.unanswered.is_none() {
            *acknowledged = writes;
        }

        Ok(())
    }

    fn start_guest(&mut self, copies: &Copies, acknowledged: u64) -> Result<u64, String> {
        let EnsureHead { volume, epoch, replicas, .. } = &self.order;
        let in_sync = replicas.iter().filter(|(_, replica)| replica.is_in_sync);
        let found: Vec<u64> =
            in_sync.filter_map(|(node, _)| Some(copies.get(&(*node, *volume))?.file.writes)).collect();
        self.reported = self.core.sync().mark;

        match found.first() {
            Some(first) if *first >= acknowledged && found.iter().all(|writes| writes == first) => Ok(*first),
            Some(_) | None => Err(format!(
                "volume {volume} has {found:?} writes at epoch {}, {acknowledged} were acknowledged",
                epoch.0
            )),
        }
    }

    /// Closes the volume, and returns whether every in-sync replica has stored the final numbered flush (mark).
    pub(super) fn close(&mut self, copies: &mut Copies) -> bool {
        if self.unanswered.is_none() {
            self.unanswered = Some(self.core.close());
            self.execute(copies);
        }
        self.unanswered.is_none()
    }

    fn connect(&mut self, copies: &Copies) {
        let order = &self.order;
        let reached = |node: &NodeId| {
            let (copy, replica) = copies.get(&(*node, order.volume)).zip(order.replicas.get(node))?;
            // A head notices a silent gateway within a second, and closes the connection.
            let has_route = *node == self.me || self.stalls.answers(*node, Process::Gateway);
            (has_route && copy.serves == Some(order.epoch) && copy.epoch == replica.epoch).then_some(copy)
        };

        self.links.retain(|node, start| {
            let is_intact = reached(node).is_some_and(|copy| copy.starts == *start);
            if !is_intact {
                self.core.lost(*node);
            }
            is_intact
        });
        self.core.order(&HeadConfig::from(order));

        for (node, copy) in order.replicas.keys().filter_map(|node| Some((*node, reached(node)?))) {
            let answers = self.stalls.answers(node, Process::StorageDaemon(order.volume));
            if answers && self.links.insert(node, copy.starts).is_none() {
                self.delayed.retain(|request| request.node != node);
                self.core.offered(node, copy.file.proof);
            }
        }
    }

    fn execute(&mut self, copies: &mut Copies) {
        loop {
            let actions = self.core.actions();
            if actions.is_empty() {
                return;
            }

            for action in actions {
                match action {
                    Action::Send { node, ticket, of, command } => {
                        self.send(copies, Request { node, ticket, of, command });
                    }
                    Action::Answer { .. } => self.unanswered = None,
                    Action::Forget { ticket } => {
                        self.written.remove(&ticket);
                        self.read.remove(&ticket);
                    }
                    Action::Compare { node, .. } => {
                        let mut differing = Blocks::default();
                        differing.insert(BLOCK);
                        self.core.compared(node, Some(differing));
                    }
                    Action::ReadChecksum { .. } | Action::ExpectChecksum { .. } => {
                        unreachable!("no simulated block is damaged")
                    }
                    Action::Disconnect { node } => drop(self.links.remove(&node)),
                }
            }
        }
    }

    fn send(&mut self, copies: &mut Copies, request: Request) {
        let (node, volume) = (request.node, self.order.volume);
        let Some(copy) = copies.get_mut(&(node, volume)).filter(|_| self.links.contains_key(&node)) else {
            return;
        };

        if self.stalls.answers(node, Process::StorageDaemon(volume)) {
            self.apply(copy, request.of, request.command);
            self.core.answered(node, request.ticket, Ok(()));
        } else {
            self.delayed.push(request);
        }
    }

    fn apply(&mut self, copy: &mut Copy, ticket: Ticket, command: Command) {
        let file = &mut copy.file;
        match command {
            Command::Read(_) => drop(self.read.insert(ticket, file.writes)),
            Command::Write(_) | Command::Zero(_) => match (self.read.get(&ticket), self.written.get(&ticket))
            {
                (Some(writes), _) => file.writes = *writes,
                // Count a guest's write only if the replica has all earlier writes, so that a gap stays visible.
                (None, Some(number)) if *number == file.writes + 1 => file.writes = *number,
                (None, _) => {}
            },
            Command::Flush => {
                if let Some(mark) = self.core.mark_of(ticket) {
                    file.proof = Proof { mark: mark.max(file.proof.mark), trust: Trust::Running };
                    copy.undamaged = None;
                    if mark.flush % BACKUP_EVERY == 1 {
                        copy.backup = copy.file;
                    }
                }
            }
        }
    }
}
