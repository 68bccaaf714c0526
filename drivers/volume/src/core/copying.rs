//! Resyncs a stale replica while the guest keeps running.

use scp_model::NodeId;

use super::{
    Action, Blocks, Command, Core, Range, Ticket,
    replica::{Comparison, Replica, Role},
    requests::Origin,
};

/// Size of one resync step. A guest's request for the same bytes has to wait for it.
const COPY_BYTES: u64 = 1 << 20;
/// Maximum number of concurrent copies to a replica: two, so that the source reads while the target writes.
const COPIES_MAX: usize = 2;

/// A range that is being copied from one replica to another.
#[derive(Debug, Clone)]
pub(super) struct Copy {
    pub(super) range: Range,
    pub(super) target: NodeId,
    /// The replica that is reading the data; `None` while the target is writing.
    pub(super) source: Option<NodeId>,
    /// Replicas that must not be the source: the target itself, and those on which the range is damaged.
    pub(super) excluded: Vec<NodeId>,
    /// Whether only the checksum is copied, because no source has the block intact.
    pub(super) is_checksum_only: bool,
}

impl Core {
    /// Requests a comparison for each replica whose missing blocks are unknown.
    pub(super) fn compare_all(&mut self) {
        // Compare only once the head is ready. Before its opening flush, the source replica could still lose unflushed data.
        if !self.is_ready {
            return;
        }
        let Some(with) = self.source() else { return };

        for (node, replica) in &mut self.replicas {
            if let Role::Copying { comparison, .. } = &mut replica.role
                && replica.is_connected
                && *comparison == Comparison::Due
            {
                *comparison = Comparison::UnderWay;
                self.actions.push(Action::Compare { node: *node, with });
            }
        }
    }

    /// Records the blocks in which a replica may differ; `None` if the comparison failed.
    pub fn compared(&mut self, node: NodeId, differing: Option<Blocks>) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        let Role::Copying { missing, comparison } = &mut replica.role else { return };
        match differing {
            Some(differing) => {
                missing.extend(&differing);
                // Use the result only if the comparison is still current. If the replica has lost data
                // meanwhile, it must be compared again.
                if *comparison == Comparison::UnderWay {
                    *comparison = Comparison::Done;
                }
            }
            None => *comparison = Comparison::Due,
        }

        self.seal(node);
    }

    /// Starts resync copies of at most `bytes_max` bytes in total. Returns the number of bytes started.
    pub fn copy(&mut self, bytes_max: u64) -> u64 {
        // Also compare the replicas that could not be compared before.
        self.compare_all();
        let Some(source) = self.source() else { return 0 };

        let mut begun = 0;
        let targets: Vec<NodeId> = self.replicas.keys().copied().collect();
        for target in targets {
            while begun < bytes_max
                && self.copies.values().filter(|copy| copy.target == target).count() < COPIES_MAX
                && let Some(range) = self.take_missing(target, (bytes_max - begun).min(COPY_BYTES))
            {
                begun += range.bytes();
                self.start_copy(range, source, target);
            }
            self.copy_single_blocks(target);
        }

        begun
    }

    pub(super) fn start_copy(&mut self, range: Range, source: NodeId, target: NodeId) {
        let ticket = self.next_ticket();
        self.busy.push((ticket, Command::Write(range)));
        let copy =
            Copy { range, target, source: Some(source), excluded: vec![target], is_checksum_only: false };
        self.copies.insert(ticket, copy);
        self.send_command(source, ticket, Command::Read(range));
    }

    /// Takes a range to copy that no request is using.
    fn take_missing(&mut self, target: NodeId, bytes_max: u64) -> Option<Range> {
        // Skip a replica that still awaits replayed writes, because they would overwrite what is copied now.
        let is_able = |replica: &&mut Replica| replica.is_connected && replica.owed.is_empty();
        let replica = self.replicas.get_mut(&target).filter(is_able)?;
        let Role::Copying { missing, comparison: Comparison::Done } = &mut replica.role else { return None };
        let range = missing.take_first(bytes_max)?;
        if self.is_held_up(Command::Write(range), self.waiting.len()) {
            self.still_missing(target, range);
            return None;
        }

        Some(range)
    }

    fn still_missing(&mut self, target: NodeId, range: Range) {
        if let Some(Role::Copying { missing, .. }) =
            self.replicas.get_mut(&target).map(|replica| &mut replica.role)
        {
            missing.insert(range);
        }
    }

    pub(super) fn send_command(&mut self, node: NodeId, ticket: Ticket, command: Command) {
        self.send(node, ticket, Action::Send { node, ticket, of: ticket, command });
    }

    pub(super) fn send(&mut self, node: NodeId, ticket: Ticket, action: Action) {
        self.replicas.get_mut(&node).expect("who is told something is known").sent.push(ticket);
        self.actions.push(action);
    }

    /// Handles the completion of a copy's read at the source or write at the target.
    pub(super) fn copied(&mut self, ticket: Ticket) {
        let copy = self.copies.get_mut(&ticket).expect("the copy was found before");
        let Copy { range, target, is_checksum_only, .. } = *copy;
        let was_reading = copy.source.take().is_some();
        if was_reading {
            if is_checksum_only {
                let action = Action::ExpectChecksum { node: target, ticket, offset: range.from };
                self.send(target, ticket, action);
            } else {
                self.send_command(target, ticket, Command::Write(range));
            }
            return;
        }

        if let Some(replica) = self.replicas.get_mut(&target) {
            replica.unflushed.insert(range);
            // A copy to an in-sync replica is a block repair. Schedule a mark (numbered flush) to make it durable.
            self.marking.is_due |= replica.role == Role::InSync;
        }

        self.end_copy(ticket);
        self.seal(target);
    }

    pub(super) fn not_copied(&mut self, node: NodeId, ticket: Ticket) {
        let copy = self.copies.get(&ticket).expect("the copy was found before").clone();
        self.still_missing(copy.target, copy.range);
        self.end_copy(ticket);

        // Disconnect the replica that failed, unless it is the only readable source. In that case, just retry the copy later.
        if node == copy.target || self.replicas.values().filter(|replica| replica.is_readable()).count() > 1 {
            self.actions.push(Action::Disconnect { node });
            self.lost(node);
        }
    }

    pub(super) fn end_copy(&mut self, ticket: Ticket) {
        self.copies.remove(&ticket);
        self.busy.retain(|(busy, _)| *busy != ticket);
        self.actions.push(Action::Forget { ticket });
    }

    /// Drops the copy operations from and to a lost replica.
    pub(super) fn drop_copies(&mut self, node: NodeId) {
        let lost: Vec<(Ticket, Copy)> = self
            .copies
            .iter()
            .filter(|(_, copy)| copy.source == Some(node) || copy.target == node)
            .map(|(ticket, copy)| (*ticket, copy.clone()))
            .collect();
        for (ticket, copy) in lost {
            self.still_missing(copy.target, copy.range);
            self.end_copy(ticket);
        }
    }

    /// Flushes a replica that has caught up, after which it counts as in sync.
    pub(super) fn seal(&mut self, node: NodeId) {
        let is_copied_to = self.copies.values().any(|copy| copy.target == node);
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        let has_all = match &replica.role {
            Role::Copying { missing, comparison } => missing.is_empty() && *comparison == Comparison::Done,
            Role::InSync | Role::Sealing => false,
        };

        if has_all
            && replica.single_blocks.is_empty()
            && !is_copied_to
            && replica.is_connected
            && replica.owed.is_empty()
        {
            replica.role = Role::Sealing;
            self.ask(Command::Flush, Origin::Seal(node));
        }
    }

    /// Cancels a replica's final resync flushes. It flushes again once it has resynced.
    pub(super) fn drop_seals(&mut self, node: NodeId) {
        let seals = self.requests.iter().filter(|(_, request)| request.origin == Origin::Seal(node));
        let seals: Vec<Ticket> = seals.map(|(ticket, _)| *ticket).collect();
        for ticket in seals {
            self.forget(ticket);
        }
    }

    pub(super) fn sealed(&mut self, node: NodeId) {
        if let Some(replica) = self.replicas.get_mut(&node)
            && replica.role == Role::Sealing
        {
            replica.role = Role::InSync;
            replica.unflushed = Blocks::default();
            replica.evidence.is_witness = true;
            self.dismiss_stale_witnesses();
        }
    }

    /// Whether there are replicas that could be resynced or repaired now.
    pub fn has_work(&self) -> bool {
        let is_stale = |replica: &Replica| {
            replica.is_connected
                && (matches!(replica.role, Role::Copying { .. }) || !replica.single_blocks.is_empty())
        };
        self.is_ready && self.replicas.values().any(is_stale)
    }

    /// Bytes that stale replicas still lack, as far as that is known.
    pub fn missing_bytes(&self) -> u64 {
        let missing_of = |replica: &Replica| match &replica.role {
            Role::Copying { missing, .. } => missing.bytes(),
            Role::InSync | Role::Sealing => 0,
        };
        self.replicas.values().map(missing_of).sum()
    }
}
