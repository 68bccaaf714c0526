//! The head's state for one replica, including the requests still to be sent to it.

use std::collections::{BTreeSet, VecDeque};

use scp_model::{Epoch, NodeId, volume::Mark};

use super::{Action, Blocks, Command, Copied, Core, Range, Ticket, admission::Evidence, requests::Request};

/// Maximum number of writes in flight to one replica. QEMU issues at most 16 concurrently; the remainder is
/// for writes that are resent after a reconnection.
const SENT_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Replica {
    /// The epoch of the replica's placement on its node.
    pub(super) epoch: Epoch,
    pub(super) is_connected: bool,
    pub(super) was_connected: bool,
    pub(super) is_in_sync_by_order: bool,
    pub(super) role: Role,
    pub(super) evidence: Evidence,
    /// Blocks that the replica has written and not flushed since its resync began.
    pub(super) unflushed: Blocks,
    /// Writes that remain to be sent to the replica, in order.
    pub(super) todo: VecDeque<Ticket>,
    /// The unflushed and in-flight writes that must be resent to the replica, because its connection was lost.
    pub(super) owed: BTreeSet<Ticket>,
    /// The writes that are being resent to the replica. They count as received only once all of them have completed.
    pub(super) again: Vec<Ticket>,
    /// Requests that were sent to the replica and have no reply yet.
    pub(super) sent: Vec<Ticket>,
    /// The offsets of blocks that are copied to this replica one by one, because of damage here or at the source.
    pub(super) single_blocks: VecDeque<u64>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Role {
    InSync,
    /// The replica has all data, and is flushing it.
    Sealing,
    Copying {
        missing: Blocks,
        comparison: Comparison,
    },
}

/// Whether it is known what a replica lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Due,
    UnderWay,
    Done,
}

impl Replica {
    pub(super) fn new(copied: &Copied, required: Mark) -> Self {
        let role = if copied.is_in_sync {
            Role::InSync
        } else {
            Role::Copying { missing: Blocks::default(), comparison: Comparison::Due }
        };

        Self {
            epoch: copied.epoch,
            is_connected: false,
            was_connected: false,
            is_in_sync_by_order: copied.is_in_sync,
            role,
            evidence: Evidence {
                is_away: copied.is_away,
                is_witness: copied.is_in_sync,
                ..Evidence::new(required)
            },
            unflushed: Blocks::default(),
            todo: VecDeque::new(),
            owed: BTreeSet::new(),
            again: Vec::new(),
            sent: Vec::new(),
            single_blocks: VecDeque::new(),
        }
    }

    /// Whether the replica currently has every acknowledged write.
    pub(super) fn is_readable(&self) -> bool {
        self.is_connected && self.role == Role::InSync && self.owed.is_empty()
    }
}

/// The parts of `range` that none of the `covered` ranges contains.
fn uncovered_parts(range: Range, covered: &[Range]) -> Vec<Range> {
    let mut parts = vec![range];
    for other in covered.iter().filter(|other| other.overlaps(range)) {
        parts = parts.into_iter().flat_map(|part| part.without(*other)).collect();
    }
    parts
}

impl Core {
    /// Everything that was written and is not known to be flushed.
    pub(super) fn unflushed(&self) -> Blocks {
        let mut blocks = Blocks::default();
        for range in self.requests.values().filter_map(|request| request.command.changes()) {
            blocks.insert(range);
        }
        blocks
    }

    /// Marks the replica as stale, so that it is resynced. It lacks at most the unflushed writes.
    pub(super) fn demote(&mut self, node: NodeId) {
        let mut lacks = self.unflushed();
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        lacks.extend(&std::mem::take(&mut replica.unflushed));
        for offset in replica.single_blocks.drain(..) {
            lacks.insert(super::repair::block_at(offset));
        }

        let mut known = Comparison::Done;
        if let Role::Copying { missing, comparison } = &replica.role {
            lacks.extend(missing);
            known = *comparison;
        }
        if replica.evidence.needs_comparison {
            replica.evidence.needs_comparison = false;
            known = Comparison::Due;
        }

        replica.evidence.is_superseded = false;
        replica.evidence.is_refused = false;

        if scp_mutant::on("missing-forgotten") {
            lacks = Blocks::default();
        }
        replica.role = Role::Copying { missing: lacks, comparison: known };
    }

    /// Resends the writes that a reconnected replica may have lost, followed by a flush. Bytes that were
    /// written several times are sent only in their newest version, so that an interrupted replay cannot
    /// leave older data in place of newer data.
    pub(super) fn replay(&mut self, node: NodeId) {
        if scp_mutant::on("replay-missing") {
            return;
        }

        let mut covered: Vec<Range> = Vec::new();
        let mut parts: Vec<(Ticket, Command)> = Vec::new();
        let mut again = Vec::new();
        for (ticket, request) in self.requests.iter_mut().rev().filter(|(_, request)| request.is_begun) {
            if let Some(range) = request.command.changes() {
                let left = uncovered_parts(range, &covered);
                parts.extend(left.into_iter().map(|part| (*ticket, request.command.within(part))));
                covered.push(range);
                again.push(*ticket);
            }

            if !matches!(request.command, Command::Read(_)) {
                request.done_by.retain(|by| *by != node);
            }
        }

        for (of, command) in parts {
            let ticket = self.next_ticket();
            self.replays.insert(ticket, (of, command));
            let replica = self.replicas.get_mut(&node).expect("who comes back is known");
            replica.todo.push_back(ticket);
            replica.owed.insert(ticket);
        }

        let replica = self.replicas.get_mut(&node).expect("who comes back is known");
        replica.again = again;

        if replica.owed.is_empty() {
            self.replayed(node);
        }
    }

    /// Records that the replica has received all replayed writes.
    pub(super) fn replayed(&mut self, node: NodeId) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        for ticket in std::mem::take(&mut replica.again) {
            self.done(node, ticket);
        }
        self.reroute();
        self.seal(node);
    }

    /// Sends the replica its pending requests, as far as their order allows.
    pub(super) fn pump(&mut self, node: NodeId) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        while let Some(ticket) = replica.todo.front().copied() {
            let known = |ticket: &Ticket| match self.replays.get(ticket) {
                Some((of, command)) => Some((*of, *command)),
                None => Some((*ticket, self.requests.get(ticket)?.command)),
            };

            // Skip a write that was flushed and forgotten while it was queued. Only a replica that is being
            // resynced can still lack it.
            let Some((of, command)) = known(&ticket).filter(|(of, _)| self.requests.contains_key(of)) else {
                replica.todo.pop_front();
                replica.owed.remove(&ticket);
                self.replays.remove(&ticket);
                continue;
            };

            let range = command.changes().expect("only writes are sent in their order");
            let mut sent = replica.sent.iter().filter_map(|sent| {
                let (_, command) = known(sent)?;
                command.range()
            });
            if replica.sent.len() >= SENT_MAX || sent.any(|sent| sent.overlaps(range)) {
                return;
            }

            replica.todo.pop_front();
            replica.sent.push(ticket);
            self.actions.push(Action::Send { node, ticket, of, command });
        }

        let is_ready = replica.is_connected && replica.owed.is_empty() && Self::is_needed(replica);
        if !is_ready || self.flushes.is_empty() {
            return;
        }

        // While the replica was stale, writes were acknowledged without it. A flush must wait for those that
        // it is still executing, or it could overtake them.
        let is_late = |request: &Request| request.is_answered && request.is_open_at(node);
        if replica.role == Role::Sealing && self.requests.values().any(is_late) {
            return;
        }

        for ticket in &self.flushes {
            let request = &self.requests[ticket];
            let is_due = request.is_for(node) && !request.done_by.contains(&node);
            if is_due && !replica.sent.contains(ticket) {
                replica.sent.push(*ticket);
                self.actions.push(Action::Send {
                    node,
                    ticket: *ticket,
                    of: *ticket,
                    command: Command::Flush,
                });
            }
        }
    }
}
