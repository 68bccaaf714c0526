//! A unit's requirements of a node. Explanations, remedies and drain previews see units only through this interface.

use scp_model::{Name, NodeId, ProjectId, Resources, explain::Obstacle, vm::Vm};

use crate::{
    board::{Board, Slot},
    rank::Rank,
};

/// A VM, or one more copy of a volume or member of a database.
pub(crate) trait Placeable<'a>: Copy {
    /// The smaller, the better.
    type Rank: Ord;
    /// What its owner makes smaller when no node is large enough.
    const SIZE_WORD: &'static str;

    fn project(self) -> Option<ProjectId>;

    fn needs(self, board: &Board<'a>) -> Resources;

    /// The first check that the node does not pass.
    fn obstacle(self, board: &Board<'a>, slot: &Slot<'_>) -> Option<Obstacle>;

    fn rank(self, board: &Board<'a>, slot: &Slot<'_>) -> Self::Rank;

    /// Whether disks that are added for volumes would hold all of it.
    fn uses_added_disks(self, board: &Board<'a>) -> bool;

    /// The zone that its owner asks for.
    fn zone(self) -> Option<&'a Name> {
        None
    }

    /// A node holds one copy at most.
    fn has_copy_on(self, _node: NodeId) -> bool {
        false
    }

    /// The nodes that come into question.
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
