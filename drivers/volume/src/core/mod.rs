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
//!   returns, or until an [`Order`] marks it stale. The guest waits and sees no error.
//! - **Replicas never differ in acknowledged data**: overlapping requests are serialised.
//! - **Reads never return data that may be lost later**: bytes that are being written are not read.
//! - **Losing a replica's memory loses no data.** The head retains unflushed writes and resends them to a replica that
//!   reconnects, since its server may have lost them.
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

/// Tells requests apart; later ones have higher numbers.
pub type Ticket = u64;

/// Bytes of a volume: from the first to before the last.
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

    /// What is left of it when the other one is taken out.
    fn without(self, other: Self) -> impl Iterator<Item = Self> {
        let before = Self { from: self.from, to: self.to.min(other.from.max(self.from)) };
        let behind = Self { from: self.from.max(other.to.min(self.to)), to: self.to };
        let parts = if self.overlaps(other) { [before, behind] } else { [self, Self { from: 0, to: 0 }] };
        parts.into_iter().filter(|part| part.from < part.to)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    Read(Range),
    /// Its bytes are kept by whoever runs this, under the request's ticket.
    Write(Range),
    /// The range reads as zeros afterwards, and takes no space if that can be.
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

    /// The same for a part of its range.
    fn within(self, part: Range) -> Self {
        match self {
            Self::Read(_) => Self::Read(part),
            Self::Write(_) => Self::Write(part),
            Self::Zero(_) => Self::Zero(part),
            Self::Flush => Self::Flush,
        }
    }

    fn changes(self) -> Option<Range> {
        match self {
            Self::Write(range) | Self::Zero(range) => Some(range),
            Self::Read(_) | Self::Flush => None,
        }
    }
}

/// A number of `errno.h`, as the guest gets it.
pub type Errno = u32;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send it to the replica. What is written are bytes, or a part of them, that are kept under the ticket `of`.
    Send { node: NodeId, ticket: Ticket, of: Ticket, command: Command },
    /// Answer the guest; after a read with the bytes under the ticket.
    Answer { ticket: Ticket, result: Result<(), Errno> },
    /// The bytes under the ticket are not needed any more.
    Forget { ticket: Ticket },
    /// Have the replica flush what an earlier head left, then find out in which blocks it may differ from the other one, and
    /// say it to [`Core::compared`].
    Compare { node: NodeId, with: NodeId },
    /// The replica gave an error: reconnect.
    Disconnect { node: NodeId },
    /// Read the checksum that a damaged block should have, and keep it under the ticket.
    ReadChecksum { node: NodeId, ticket: Ticket, offset: u64 },
    /// Send that checksum to the replica. Unless its block has that checksum, the replica records it as damaged.
    ExpectChecksum { node: NodeId, ticket: Ticket, offset: u64 },
}

/// Who has a copy, by the city's word.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// The head's own grant.
    pub epoch: Epoch,
    /// What replicas in sync must prove.
    pub required: Mark,
    /// What was known of their contents when the head was granted.
    pub opened_as: Contents,
    pub revision: u64,
    pub replicas: BTreeMap<NodeId, Copied>,
}

impl From<&EnsureHead> for Order {
    fn from(order: &EnsureHead) -> Self {
        let copied = order.replicas.iter().map(|(node, replica)| {
            (*node, Copied { epoch: replica.epoch, is_in_sync: replica.is_in_sync, is_away: replica.is_away })
        });
        Self {
            epoch: order.epoch,
            required: order.required,
            // If the state has selected the replicas, it has kept only equal ones.
            opened_as: order.opened_as.unwrap_or(Contents::Equal),
            revision: order.revision,
            replicas: copied.collect(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Copied {
    /// The grant by which it is there: with another one it is another copy.
    pub epoch: Epoch,
    pub is_in_sync: bool,
    /// Its proof is not awaited.
    pub is_away: bool,
}

/// The head of one volume.
#[derive(Debug)]
pub struct Core {
    /// Reads come from here if they can.
    me: NodeId,
    revision: u64,
    replicas: BTreeMap<NodeId, Replica>,
    /// Those in progress, and writes that are not flushed yet.
    requests: BTreeMap<Ticket, Request>,
    /// Those that wait for others to be done with the same bytes, in the order in which they came.
    waiting: VecDeque<Ticket>,
    /// Bytes that are busy.
    busy: Vec<(Ticket, Command)>,
    /// Rises with every answer and every flush: tells what a flush covers.
    moment: u64,
    next: Ticket,
    /// Of writes that are not flushed yet.
    unflushed_bytes: u64,
    /// Flushes in progress.
    flushes: BTreeSet<Ticket>,
    copies: BTreeMap<Ticket, Copy>,
    /// Parts of writes that a replica gets again, and of which write each is.
    replays: BTreeMap<Ticket, (Ticket, Command)>,
    marking: Marking,
    requirement: witness::Requirement,
    is_opening: bool,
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

    /// What is to be done now. Empty afterwards.
    pub fn actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// What the city is to know.
    pub fn sync(&self) -> HeadSync {
        let of = |is: fn(&Replica) -> bool| -> BTreeSet<NodeId> {
            self.replicas.iter().filter(|(_, replica)| is(replica)).map(|(node, _)| *node).collect()
        };
        HeadSync {
            revision: self.revision,
            is_ready: self.is_ready,
            // Only whoever serves the guest knows it.
            size_mib: 0,
            lost: of(|replica| {
                let counts = replica.role == Role::InSync || replica.is_in_sync_by_order;
                counts && !(replica.role == Role::InSync && replica.is_connected)
            }),
            level: of(|replica| replica.role == Role::InSync && !replica.is_in_sync_by_order),
            mark: self.lowest_mark(),
            refused: of(|replica| replica.evidence.is_refused && replica.is_in_sync_by_order),
        }
    }

    /// Takes the city's word. One that is not newer than what is known changes nothing.
    pub fn order(&mut self, order: &Order) {
        if order.revision <= self.revision {
            return;
        }
        if self.revision == 0 {
            (self.marking.last.epoch, self.marking.opened_as) = (order.epoch, Some(order.opened_as));
            self.marking.continue_from(order.required);
        }
        self.revision = order.revision;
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
            self.requests.values_mut().for_each(|request| request.forget(node));
        }
        for (node, copied) in &order.replicas {
            let is_demoted = match self.replicas.get_mut(node) {
                Some(replica) => {
                    replica.is_in_sync_by_order = copied.is_in_sync;
                    replica.evidence.is_away = copied.is_away;
                    replica.role == Role::InSync && !copied.is_in_sync
                }
                None => {
                    self.replicas.insert(*node, Replica::new(copied, order.required));
                    false
                }
            };
            if is_demoted && !scp_mutant::on("demotion-ignored") {
                self.demote(*node);
            }
        }
        self.admit();
        self.open();
        // A read of damaged data may wait for a replica that is stale now.
        self.reroute();
        self.review();
    }

    /// Begins when every replica in sync was connected once: older heads are cut off then. What the last one left unflushed
    /// is flushed first, so that nothing that the guest reads is forgotten later.
    fn open(&mut self) {
        let mut in_sync = self.replicas.values().filter(|replica| replica.role == Role::InSync).peekable();
        let are_all_there = in_sync.peek().is_some() && in_sync.all(|replica| replica.was_connected);
        if are_all_there && !std::mem::replace(&mut self.is_opening, true) {
            self.ask(Command::Flush, Origin::Own);
        }
    }

    /// Nothing is answered without these.
    fn is_needed(replica: &Replica) -> bool {
        match replica.role {
            Role::InSync | Role::Sealing => true,
            Role::Copying { .. } => false,
        }
    }

    /// A replica takes requests from now on.
    fn connected(&mut self, node: NodeId) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        (replica.is_connected, replica.was_connected) = (true, true);
        match replica.role {
            Role::InSync | Role::Sealing => self.replay(node),
            // What is in progress to others is not sent to it.
            Role::Copying { .. } => self.demote(node),
        }
        self.open();
        self.reroute();
        self.review();
    }

    /// A replica takes no requests any more, and may have forgotten what it did not flush.
    pub fn lost(&mut self, node: NodeId) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        replica.evidence.offer = None;
        if !std::mem::replace(&mut replica.is_connected, false) {
            return;
        }
        for ticket in std::mem::take(&mut replica.owed) {
            self.replays.remove(&ticket);
        }
        (replica.todo, replica.sent, replica.again) = (VecDeque::new(), Vec::new(), Vec::new());
        match &replica.role {
            Role::InSync => {}
            // Nobody was told that it is level.
            Role::Sealing | Role::Copying { .. } => self.demote(node),
        }
        self.drop_copies(node);
        self.drop_seals(node);
        self.requests.values_mut().for_each(|request| request.forget(node));
        self.reroute();
        self.review();
    }

    /// What a replica answered.
    pub fn answered(&mut self, node: NodeId, ticket: Ticket, result: Result<(), Errno>) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        let Some(at) = replica.sent.iter().position(|sent| *sent == ticket) else { return };
        replica.sent.swap_remove(at);
        if result.is_ok() && self.replays.remove(&ticket).is_some() {
            replica.owed.remove(&ticket);
            if replica.owed.is_empty() {
                self.replayed(node);
            }
            self.pump(node);
            return self.advance();
        }
        match (self.copies.contains_key(&ticket), result) {
            (true, Ok(())) => self.copied(ticket),
            (true, Err(DAMAGED)) if self.copies[&ticket].source == Some(node) => {
                self.source_is_damaged(node, ticket)
            }
            (true, Err(_)) => self.not_copied(node, ticket),
            (false, Ok(())) => self.done(node, ticket),
            (false, Err(DAMAGED)) if self.is_read(ticket) => self.read_elsewhere(node, ticket),
            (false, Err(errno)) => self.failed(node, ticket, errno),
        }
        self.pump(node);
        self.advance();
    }
}
