//! Damaged blocks. A replica answers [`DAMAGED`] in place of data that fails its checksum, and stays in sync.
//!
//! - A guest's read goes to the next replica in sync, and fails only if the range is damaged on all of them.
//! - A damaged block of a replica in sync is overwritten with that of another one.
//! - A resync that meets damage at all its sources copies the range block by block. For the damaged block it passes on only the
//!   checksum: the target keeps its own block if that matches, and otherwise records it as damaged too. If even the checksum is
//!   lost, nothing matches. A witness's version has replaced such a block before the comparison, if it is known to be current.

use scp_model::NodeId;

use super::{
    Action, Command, Core, Errno, Range, Ticket,
    copying::Copy,
    replica::{Replica, Role},
};

/// `EBADMSG` of `errno.h`.
pub const DAMAGED: Errno = 74;
/// `EIO`.
pub const IO_ERROR: Errno = 5;
/// Maximum number of single blocks being copied to one replica. They are started with each call of
/// [`Core::copy`].
const IN_FLIGHT_MAX: usize = 16;

pub(super) fn block_at(offset: u64) -> Range {
    Range { from: offset, to: offset + scp_replica_file::BLOCK_BYTES }
}

impl Core {
    /// Queues repairs for these blocks of an in-sync replica, replacing the repairs that still wait. A failed
    /// repair is not retried.
    pub fn repair(&mut self, node: NodeId, offsets: Vec<u64>) {
        if let Some(replica) = self.replicas.get_mut(&node).filter(|replica| replica.role == Role::InSync) {
            replica.single_blocks = offsets.into();
        }
    }

    /// Returns a replica to read from that is not in `excluded`.
    pub(super) fn source_except(&self, excluded: &[NodeId]) -> Option<NodeId> {
        let is_usable = |node: &NodeId| {
            !excluded.contains(node) && self.replicas.get(node).is_some_and(Replica::is_readable)
        };
        std::iter::once(self.me).chain(self.replicas.keys().copied()).find(is_usable)
    }

    pub(super) fn copy_single_blocks(&mut self, target: NodeId) {
        let in_flight = self.copies.values().filter(|copy| copy.target == target).count();
        for _ in in_flight..IN_FLIGHT_MAX {
            let source = self.source_except(&[target]);
            let is_able = |replica: &&mut Replica| replica.is_connected && replica.owed.is_empty();
            let Some(replica) = self.replicas.get_mut(&target).filter(is_able) else { return };
            if source.is_none() && replica.role == Role::InSync {
                replica.single_blocks.clear();
            }

            let Some(source) = source else { return };
            let Some(offset) = replica.single_blocks.pop_front() else { return };
            if self.is_held_up(Command::Write(block_at(offset)), self.waiting.len()) {
                self.queue_blocks(target, block_at(offset));
            } else {
                self.start_copy(block_at(offset), source, target);
            }
        }
    }

    fn queue_blocks(&mut self, target: NodeId, range: Range) {
        let replica = self.replicas.get_mut(&target).expect("the target of a copy is known");
        replica.single_blocks.extend((range.from..range.to).step_by(scp_replica_file::BLOCK_BYTES as usize));
    }

    /// The source of a copy has answered [`DAMAGED`].
    pub(super) fn source_is_damaged(&mut self, source: NodeId, ticket: Ticket) {
        let copy = self.copies.get_mut(&ticket).expect("the copy was found before");
        copy.excluded.push(source);

        let Copy { range, target, excluded, is_checksum_only, .. } = copy.clone();
        let next = if is_checksum_only { None } else { self.source_except(&excluded) };
        let is_resync = matches!(self.replicas[&target].role, Role::Copying { .. });
        let copy = self.copies.get_mut(&ticket).expect("the copy was found before");
        if let Some(next) = next {
            copy.source = Some(next);
            self.send_command(next, ticket, Command::Read(range));
        } else if is_resync && range == block_at(range.from) && !is_checksum_only {
            copy.is_checksum_only = true;
            self.send(source, ticket, Action::ReadChecksum { node: source, ticket, offset: range.from });
        } else {
            if is_resync {
                self.queue_blocks(target, range);
            }
            self.end_copy(ticket);
        }
    }
}
