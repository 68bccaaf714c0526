//! The replication logic of a volume's frontend (head): routes requests, acknowledges them, and resyncs replicas. The logic is
//! pure, with no I/O or clock: the caller passes in events and executes the resulting [`Action`]s.
//!
//! ```text
//!  guest ─ request ─▶ waits while an overlapping request is in flight
//!                          │
//!                          ▼
//!                write ─▶ every connected replica             acknowledged when all replicas in sync have it
//!                read  ─▶ one replica in sync
//!                flush ─▶ every replica in sync               acknowledged when all of them have flushed
//! ```
//!
//! # Guarantees
//! - **An acknowledged write is on every replica in sync.** An unreachable replica delays the acknowledgement until it
//!   returns, or until a [`HeadConfig`] marks it stale. The guest waits and sees no error.
//! - **Replicas never differ in acknowledged data**: overlapping requests are serialised.
//! - **Reads never return data that may be lost later**: bytes that are being written are not read.
//! - **Losing a replica's memory loses no data.** The head retains the writes since its last mark and resends them to a
//!   replica that reconnects, since its server may have crashed or been restored.
//! - **A stale replica resyncs while the guest runs**: it receives each new write, and the missing blocks gradually. It is
//!   reported as resynced only after a final flush. From then on it counts as in sync, even before the city records that.
//! - **A replica that lost data is neither read nor a source.** Each connection starts with a [`Proof`]; a replica whose
//!   proof fails counts as lost, and is resynced in full once it is stale.
//! - **A damaged block is neither returned nor copied**, and is repaired from a replica that has it intact: see `repair`. For blocks
//!   that a crash has left in doubt, see `witness`.
//!
//! # Revisions
//! A report to the city is valid only for the revision of the current order. The city rejects outdated reports, and the head
//! ignores outdated orders. So the two never disagree about which replicas are in sync in a way that could lose a write.

mod admission;
mod blocks;
mod copying;
pub mod proof;
mod repair;
mod replica;
mod requests;
mod witness;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use scp_model::{
    Epoch, NodeId,
    fact::HeadSync,
    op::EnsureHead,
    volume::{Contents, Mark},
};

use self::{
    admission::Marking,
    copying::Copy,
    replica::{Replica, Role},
    requests::{Origin, Request},
};
pub use self::{
    blocks::{BLOCK_BYTES, Blocks},
    proof::Proof,
    repair::{DAMAGED, IO_ERROR},
    witness::{UNVERIFIED, Witnesses},
};

/// Identifies a request. Later requests have higher numbers.
pub type Ticket = u64;

/// A half-open range of a volume's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Range {
    pub from: u64,
    pub to: u64,
}

impl Range {
    pub fn overlaps(self, other: Self) -> bool {
        self.from < other.to && other.from < self.to
    }

    pub fn bytes(self) -> u64 {
        self.to - self.from
    }

    /// The parts of this range that remain when `other` is removed.
    fn without(self, other: Self) -> impl Iterator<Item = Self> {
        let before = Self { from: self.from, to: self.to.min(other.from.max(self.from)) };
        let behind = Self { from: self.from.max(other.to.min(self.to)), to: self.to };
        let parts = if self.overlaps(other) { [before, behind] } else { [self, Self { from: 0, to: 0 }] };
        parts.into_iter().filter(|part| part.from < part.to)
    }
}

/// An I/O operation on a volume or a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    Read(Range),
    /// A write. The core's caller stores its data, keyed by the request's id ([`Ticket`]).
    Write(Range),
    /// Zeroes the range, and frees its space if possible.
    Zero(Range),
    Flush,
}

impl Command {
    fn range(self) -> Option<Range> {
        match self {
            Self::Read(range) | Self::Write(range) | Self::Zero(range) => Some(range),
            Self::Flush => None,
        }
    }

    /// Restricts the command to a part of its range.
    fn within(self, part: Range) -> Self {
        match self {
            Self::Read(_) => Self::Read(part),
            Self::Write(_) => Self::Write(part),
            Self::Zero(_) => Self::Zero(part),
            Self::Flush => Self::Flush,
        }
    }

    /// The range that the command modifies, if any.
    fn changes(self) -> Option<Range> {
        match self {
            Self::Write(range) | Self::Zero(range) => Some(range),
            Self::Read(_) | Self::Flush => None,
        }
    }
}

/// An error number of `errno.h`, as reported to the guest.
pub type Errno = u32;

/// An instruction from the [`Core`] to its caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send the command to the replica, with the request id `ticket`. A write takes its data from all or part
    /// of the buffer of request `of`.
    Send { node: NodeId, ticket: Ticket, of: Ticket, command: Command },
    /// Reply to the guest's request `ticket`. The reply to a read carries that request's buffer.
    Answer { ticket: Ticket, result: Result<(), Errno> },
    /// Free the data buffer of request `ticket`.
    Forget { ticket: Ticket },
    /// Make the replica flush what an earlier head left, then find the blocks in which it may differ from the
    /// replica `with`, and pass them to [`Core::compared`].
    Compare { node: NodeId, with: NodeId },
    /// The replica gave an error: reconnect.
    Disconnect { node: NodeId },
    /// Read the checksum that a damaged block should have, and store it in the buffer of request `ticket`.
    ReadChecksum { node: NodeId, ticket: Ticket, offset: u64 },
    /// Send the checksum from `ReadChecksum` to the replica. If its block does not match, the replica records
    /// the block as damaged.
    ExpectChecksum { node: NodeId, ticket: Ticket, offset: u64 },
}

/// The head's configuration from the replicated state: the volume's replicas, and which of them are in sync.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeadConfig {
    /// The head's own epoch.
    pub epoch: Epoch,
    /// The mark (numbered flush) that an in-sync replica must have reached in order to be used.
    pub required: Mark,
    /// What was known about the replicas' contents when the head was granted.
    pub opened_as: Contents,
    pub revision: u64,
    pub replicas: BTreeMap<NodeId, Copied>,
}

impl From<&EnsureHead> for HeadConfig {
    fn from(order: &EnsureHead) -> Self {
        let copied = order.replicas.iter().map(|(node, replica)| {
            (*node, Copied { epoch: replica.epoch, is_in_sync: replica.is_in_sync, is_away: replica.is_away })
        });

        Self {
            epoch: order.epoch,
            required: order.required,
            // `None` means that the replicated state has already selected the replicas, and kept only those
            // with equal contents in sync.
            opened_as: order.opened_as.unwrap_or(Contents::Equal),
            revision: order.revision,
            replicas: copied.collect(),
        }
    }
}

/// One replica's entry in a [`HeadConfig`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Copied {
    /// The epoch of the replica's placement. A different epoch means a different replica.
    pub epoch: Epoch,
    pub is_in_sync: bool,
    /// Whether the replica is considered unavailable, so that the head does not wait for it to connect.
    pub is_away: bool,
}

/// The replication logic of one volume's head. It does no I/O itself.
#[derive(Debug)]
pub struct Core {
    /// The head's node. Reads prefer its local replica.
    me: NodeId,
    /// The revision of the last [`HeadConfig`] applied; 0 before the first.
    revision: u64,
    replicas: BTreeMap<NodeId, Replica>,
    /// Requests in progress, and writes that are not flushed yet.
    requests: BTreeMap<Ticket, Request>,
    /// Requests that wait for others to finish with the same bytes, in arrival order.
    waiting: VecDeque<Ticket>,
    /// The byte ranges that requests are using.
    busy: Vec<(Ticket, Command)>,
    /// A logical clock that advances with every response and every flush, and so shows which writes a flush
    /// covers.
    moment: u64,
    /// The counter from which tickets are issued.
    next: Ticket,
    /// Total size of the writes that are not flushed yet.
    unflushed_bytes: u64,
    /// Flushes in progress.
    flushes: BTreeSet<Ticket>,
    /// Ranges that are being copied from one replica to another.
    copies: BTreeMap<Ticket, Copy>,
    /// Partial writes that are being resent to a reconnected replica, each with the request id of the original write.
    replays: BTreeMap<Ticket, (Ticket, Command)>,
    marking: Marking,
    requirement: witness::Requirement,
    /// Whether the flush that opens the volume has been issued. It stays set afterwards.
    is_opening: bool,
    /// Whether the volume is open, so that a guest can use it.
    is_ready: bool,
    actions: Vec<Action>,
}

impl Core {
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            revision: 0,
            replicas: BTreeMap::new(),
            requests: BTreeMap::new(),
            waiting: VecDeque::new(),
            busy: Vec::new(),
            moment: 0,
            next: 1,
            unflushed_bytes: 0,
            flushes: BTreeSet::new(),
            copies: BTreeMap::new(),
            replays: BTreeMap::new(),
            marking: Marking::default(),
            requirement: witness::Requirement::default(),
            is_opening: false,
            is_ready: false,
            actions: Vec::new(),
        }
    }

    /// Takes the pending actions, leaving none.
    pub fn actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// The sync status to report to the city.
    pub fn sync(&self) -> HeadSync {
        let nodes_where = |predicate: fn(&Replica) -> bool| -> BTreeSet<NodeId> {
            self.replicas.iter().filter(|(_, replica)| predicate(replica)).map(|(node, _)| *node).collect()
        };

        HeadSync {
            revision: self.revision,
            is_ready: self.is_ready,
            // The caller fills this in, because only the code that serves the guest knows the size.
            size_mib: 0,
            lost: nodes_where(|replica| {
                if replica.role == Role::InSync { !replica.is_connected } else { replica.is_in_sync_by_order }
            }),
            // These have finished their resync, and the city has not recorded that yet.
            level: nodes_where(|replica| replica.role == Role::InSync && !replica.is_in_sync_by_order),
            mark: self.lowest_mark(),
            refused: nodes_where(|replica| replica.evidence.is_refused && replica.is_in_sync_by_order),
        }
    }

    /// Applies the configuration from the city. One that is not newer than the current one is ignored.
    pub fn order(&mut self, order: &HeadConfig) {
        if order.revision <= self.revision {
            return;
        }

        if self.revision == 0 {
            self.marking.last.epoch = order.epoch;
            self.marking.opened_as = Some(order.opened_as);
            self.marking.continue_from(order.required);
        }
        self.revision = order.revision;

        self.remove_former_replicas(order);
        self.add_or_update_replicas(order);

        self.admit();
        self.open();
        // Reroute reads, because a read of damaged data may be waiting for a replica that is now stale.
        self.reroute();
        self.review();
    }

    /// Removes the replicas that the configuration no longer lists, or lists with another epoch.
    fn remove_former_replicas(&mut self, order: &HeadConfig) {
        let is_same = |node: &NodeId, replica: &Replica| {
            order.replicas.get(node).is_some_and(|copied| copied.epoch == replica.epoch)
        };
        let gone: Vec<NodeId> = self
            .replicas
            .iter()
            .filter(|(node, replica)| !is_same(node, replica))
            .map(|(node, _)| *node)
            .collect();
        for node in gone {
            self.lost(node);
            self.replicas.remove(&node);
            for request in self.requests.values_mut() {
                request.forget(node);
            }
        }
    }

    /// Adds the configuration's new replicas, and demotes those that it no longer lists as in sync.
    fn add_or_update_replicas(&mut self, order: &HeadConfig) {
        for (node, config) in &order.replicas {
            let Some(replica) = self.replicas.get_mut(node) else {
                self.replicas.insert(*node, Replica::new(config, order.required));
                continue;
            };
            replica.is_in_sync_by_order = config.is_in_sync;
            replica.evidence.is_away = config.is_away;

            let is_demoted = replica.role == Role::InSync && !config.is_in_sync;
            if is_demoted && !scp_mutant::on("demotion-ignored") {
                self.demote(*node);
            }
        }
    }

    /// Opens the volume once every in-sync replica has been connected, which fences older heads. The previous
    /// head's unflushed writes are flushed first, so that nothing that the guest reads can be lost later.
    fn open(&mut self) {
        let mut in_sync = self.replicas.values().filter(|replica| replica.role == Role::InSync).peekable();
        let were_all_connected = in_sync.peek().is_some() && in_sync.all(|replica| replica.was_connected);
        if were_all_connected && !self.is_opening {
            self.is_opening = true;
            self.ask(Command::Flush, Origin::Own);
        }
    }

    /// Whether no request can be acknowledged without this replica.
    fn is_needed(replica: &Replica) -> bool {
        match replica.role {
            Role::InSync | Role::Sealing => true,
            Role::Copying { .. } => false,
        }
    }

    /// Records that a replica accepts requests from now on.
    fn connected(&mut self, node: NodeId) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        replica.is_connected = true;
        replica.was_connected = true;

        match replica.role {
            Role::InSync | Role::Sealing => self.replay(node),
            // Treat the replica as lacking all unflushed writes, because it will not get those that are
            // already in flight to the other replicas.
            Role::Copying { .. } => self.demote(node),
        }

        self.open();
        self.reroute();
        self.review();
    }

    /// Records that a replica no longer accepts requests, and may have lost its unflushed writes.
    pub fn lost(&mut self, node: NodeId) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        replica.evidence.offer = None;
        if !replica.is_connected {
            return;
        }

        replica.is_connected = false;
        for ticket in std::mem::take(&mut replica.owed) {
            self.replays.remove(&ticket);
        }
        replica.todo = VecDeque::new();
        replica.sent = Vec::new();
        replica.again = Vec::new();

        match &replica.role {
            Role::InSync => {}
            // The replica has not been reported as in sync yet, so the head can demote it without waiting for the city.
            Role::Sealing | Role::Copying { .. } => self.demote(node),
        }

        self.drop_copies(node);
        self.drop_seals(node);
        for request in self.requests.values_mut() {
            request.forget(node);
        }
        self.reroute();
        self.review();
    }

    /// Handles a replica's response.
    pub fn answered(&mut self, node: NodeId, ticket: Ticket, result: Result<(), Errno>) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        let Some(at) = replica.sent.iter().position(|sent| *sent == ticket) else { return };
        replica.sent.swap_remove(at);

        // The response is to a replayed write, a step of a copy, or an ordinary request.
        if result.is_ok() && self.replays.remove(&ticket).is_some() {
            replica.owed.remove(&ticket);
            if replica.owed.is_empty() {
                self.replayed(node);
            }
        } else if let Some(copy) = self.copies.get(&ticket) {
            let is_source = copy.source == Some(node);
            match result {
                Ok(()) => self.copied(ticket),
                Err(DAMAGED) if is_source => self.source_is_damaged(node, ticket),
                Err(_) => self.not_copied(node, ticket),
            }
        } else {
            match result {
                Ok(()) => self.done(node, ticket),
                Err(DAMAGED) if self.is_read(ticket) => self.read_elsewhere(node, ticket),
                Err(errno) => self.failed(node, ticket, errno),
            }
        }

        self.pump(node);
        self.advance();
    }
}
