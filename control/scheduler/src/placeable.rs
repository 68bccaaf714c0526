//! A unit's requirements of a node. Explanations, remedies and drain previews see units only through this interface.

use scp_model::{Name, NodeId, ProjectId, Resources, unit::explain::Obstacle, vm::Vm};

use crate::{
    board::{Board, Slot},
    rank::Rank,
};

/// Something that can be placed: a VM, an additional volume replica or an additional database member.
pub(crate) trait Placeable<'a>: Copy {
    /// A lower rank is better.
    type Rank: Ord;
    /// Name of the size that the owner should reduce when no node is large enough.
    const SIZE_WORD: &'static str;

    fn project(self) -> Option<ProjectId>;

    fn needs(self, board: &Board<'a>) -> Resources;

    /// The first check that the node does not pass.
    fn obstacle(self, board: &Board<'a>, slot: &Slot<'_>) -> Option<Obstacle>;

    fn rank(self, board: &Board<'a>, slot: &Slot<'_>) -> Self::Rank;

    /// Whether all of the unit's data would be stored on disks that were added for volumes.
    fn uses_added_disks(self, board: &Board<'a>) -> bool;

    /// The zone that the owner requested.
    fn zone(self) -> Option<&'a Name> {
        None
    }

    /// Whether the node already has a replica. A node holds at most one.
    fn has_copy_on(self, _node: NodeId) -> bool {
        false
    }

    /// Returns the candidate nodes.
    fn candidates<'b>(self, board: &'b Board<'a>) -> impl Iterator<Item = &'b Slot<'a>>
    where
        'a: 'b,
    {
        board.slots.iter().filter(move |slot| !self.has_copy_on(slot.node.id))
    }
}

impl<'a> Placeable<'a> for &'a Vm {
    type Rank = Rank;
    const SIZE_WORD: &'static str = "flavor";

    fn project(self) -> Option<ProjectId> {
        Some(self.spec.project)
    }

    fn needs(self, board: &Board<'a>) -> Resources {
        board.needs(self)
    }

    fn obstacle(self, board: &Board<'a>, slot: &Slot<'_>) -> Option<Obstacle> {
        board.obstacle(self, slot)
    }

    fn rank(self, board: &Board<'a>, slot: &Slot<'_>) -> Rank {
        board.rank(self, slot)
    }

    fn uses_added_disks(self, board: &Board<'a>) -> bool {
        board.state().takes(self).disk_mib == 0
    }

    fn zone(self) -> Option<&'a Name> {
        self.spec.zone.as_ref()
    }
}
