//! Maintains the requested number of volume replicas and database members, on nodes that are not leaving.
//!
//! - With too few, one is added on the node with the most free capacity, on another SAN and in another zone if
//!   possible; never two on one node.
//! - A replica that must leave ([`departure`](crate::departure)) is replaced: it is removed only after a new one is in sync.
//! - With too many, the least useful replica is removed once enough others are in sync.
//! - If no node fits, the existing replicas stay. `status` counts these cases, and `explain` gives the reason.

use scp_model::{
    Command, NodeId, ProjectId, ResourceKey, Resources, Unit,
    command::{AssignMember, AssignReplica},
    database::{Database, DatabaseStatus},
    resource::{Of, Resource},
    unit::explain::Obstacle,
    vm::Vm,
    volume::{Volume, VolumeStatus},
};
use scp_state::{State, feasibility};

use crate::{
    Round,
    board::{Board, Slot},
    placeable::Placeable,
};

/// A volume or a database.
#[derive(Clone, Copy)]
pub(crate) struct Replicated<'a> {
    pub(crate) resource: &'a Resource,
    pub(crate) data: Data<'a>,
}

#[derive(Clone, Copy)]
pub(crate) enum Data<'a> {
    Volume(&'a Volume, &'a VolumeStatus),
    Database(&'a Database, &'a DatabaseStatus),
}

/// A volume replica or database member, with its status in this round.
pub(crate) struct Replica {
    pub(crate) node: NodeId,
    pub(crate) has_everything: bool,
    /// The replica must be removed because its disk is being removed or is faulty, or because it is a
    /// database member that is marked as leaving.
    pub(crate) is_unwanted: bool,
    pub(crate) is_removable: bool,
    /// Tie-breaker between replicas with the same contents. The one with the smallest value is removed first.
    pub(crate) usefulness: u8,
}

impl<'a> Replicated<'a> {
    pub(crate) fn find(state: &'a State, key: ResourceKey) -> Option<Self> {
        let resource: &Resource = state.resources.get(&key)?;
        let data = match Volume::of(&resource.spec) {
            Some(volume) => Data::Volume(volume, state.storage.volumes.get(&key.id)?),
            None => Data::Database(Database::of(&resource.spec)?, state.storage.databases.get(&key.id)?),
        };
        Some(Self { resource, data })
    }

    pub(crate) fn unit(self) -> Unit {
        match self.data {
            Data::Volume(..) => Unit::Replica(self.resource.id),
            Data::Database(..) => Unit::Member(self.resource.id),
        }
    }

    pub(crate) fn wanted(self) -> usize {
        match self.data {
            Data::Volume(volume, _) => usize::from(volume.replicas),
            Data::Database(database, _) => usize::from(database.members),
        }
    }

    pub(crate) fn nodes(self) -> impl Iterator<Item = NodeId> {
        let (replicas, members) = match self.data {
            Data::Volume(_, status) => (Some(status.replicas.keys()), None),
            Data::Database(_, status) => (None, Some(status.members.keys())),
        };
        replicas.into_iter().flatten().chain(members.into_iter().flatten()).copied()
    }

    /// Returns the VM on whose node the volume's first replica should still be created, so that the VM reads
    /// locally.
    pub(crate) fn first_beside(self, state: &'a State) -> Option<&'a Vm> {
        match self.data {
            Data::Volume(volume, status) if status.replicas.is_empty() && status.fill.is_none() => {
                state.compute.vms.get(&volume.vm?)
            }
            Data::Volume(..) | Data::Database(..) => None,
        }
    }

    /// Plans one step at a time; the next round continues from its outcome.
    pub(crate) fn next_step(
        self,
        replicas: &[Replica],
        round: &Round<'a>,
        board: &mut Board<'a>,
    ) -> Option<Command> {
        let unit = self.unit();
        let wanted = self.wanted();
        let stays = |replica: &&Replica| self.stays(replica, round);
        let staying = replicas.iter().filter(stays).count();

        let is_unready = |node| round.is_suspected(node) || round.state.evictions.contains_key(&(node, unit));
        if staying < wanted
            && let Some(node) = self.place(board, is_unready)
        {
            return Some(self.assign(node, true));
        }

        self.least_useful_spare(replicas, staying, round).map(|node| self.removal(node))
    }

    /// Returns the node of the replica to remove first, if any can be spared. `staying` counts those that stay.
    fn least_useful_spare(self, replicas: &[Replica], staying: usize, round: &Round<'_>) -> Option<NodeId> {
        let unit = self.unit();
        let wanted = self.wanted();
        let stays = |replica: &&Replica| self.stays(replica, round);

        let current = replicas.iter().filter(stays).filter(|replica| replica.has_everything).count();
        let spare = replicas.iter().filter(|replica| {
            // A replica that violates its data policy is removed once two others are current. It does not
            // wait for a third, for which there may be no node.
            let needed = if round.is_misplaced(unit, replica.node) { wanted.min(2) } else { wanted };
            replica.is_removable && current >= needed && (!stays(replica) || staying > wanted)
        });

        let first = spare.min_by_key(|replica| {
            let is_up = round.state.nodes.get(&replica.node).is_some_and(|node| node.is_up());
            let shares_san = self.shares_san(round.state, replica.node);
            // Prefer to keep a replica that shares no SAN with another replica. It loses that preference
            // while its node is down, because it then cannot stand in for the replicas on the SAN.
            let is_apart = !shares_san
                && (is_up || !replicas.iter().any(|replica| self.shares_san(round.state, replica.node)));
            (stays(replica), replica.has_everything, is_apart, replica.usefulness)
        });
        first.map(|replica| replica.node)
    }

    pub(crate) fn stays(self, replica: &Replica, round: &Round<'_>) -> bool {
        let node = round.state.nodes.get(&replica.node);
        let unit = self.unit();
        // Only replicated data stays on a node that drains for a restart, because a single replica would be
        // unavailable meanwhile.
        let stays =
            |node| !round.must_leave(unit, node) || self.wanted() > 1 && round.stays_during_drain(unit, node);
        !replica.is_unwanted && node.is_some_and(stays)
    }

    /// Returns the best node for an additional replica, excluding those that `skip` matches, and reserves the
    /// capacity on the board.
    pub(crate) fn place(self, board: &mut Board<'a>, skip: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let feasible =
            self.candidates(board).filter(|slot| !skip(slot.node.id) && self.obstacle(board, slot).is_none());
        let node = feasible.min_by_key(|slot| self.rank(board, slot))?.node.id;
        board.take(node, self.needs_on(board.state(), Some(node)));
        Some(node)
    }

    /// The resources that one more replica needs on `node`; for `None`, on an empty node.
    fn needs_on(self, state: &State, node: Option<NodeId>) -> Resources {
        match self.data {
            Data::Volume(volume, _) => Resources { disk_mib: volume.size_mib, ..Resources::default() },
            Data::Database(database, _) => state.member_needs(database.resources, node),
        }
    }

    fn shares_san(self, state: &State, node: NodeId) -> bool {
        let size_mib = match self.data {
            Data::Volume(volume, _) => volume.size_mib,
            Data::Database(database, _) => database.resources.disk_mib,
        };
        state.shares_san(self.unit(), node, size_mib)
    }

    pub(crate) fn removal(self, node: NodeId) -> Command {
        self.assign(node, false)
    }

    fn assign(self, node: NodeId, wanted: bool) -> Command {
        let id = self.resource.id;
        match self.data {
            Data::Volume(_, status) => {
                Command::AssignReplica(AssignReplica { volume: id, node, wanted, basis: status.revision })
            }
            Data::Database(_, status) => {
                Command::AssignMember(AssignMember { database: id, node, wanted, basis: status.revision })
            }
        }
    }
}

/// How well a node suits an additional replica. The first field that differs decides.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    is_away_from_vm: bool,
    shares_a_san: bool,
    shares_a_zone: bool,
    /// Used share of the node's disk (for a volume) or memory (for a database).
    taken_ppm: u128,
    node: NodeId,
}

impl<'a> Placeable<'a> for Replicated<'a> {
    type Rank = Rank;
    const SIZE_WORD: &'static str = "size";

    fn project(self) -> Option<ProjectId> {
        self.resource.project
    }

    fn needs(self, board: &Board<'a>) -> Resources {
        self.needs_on(board.state(), None)
    }

    fn obstacle(self, board: &Board<'a>, slot: &Slot<'_>) -> Option<Obstacle> {
        let state = board.state();
        let id = self.resource.id;
        match self.data {
            Data::Volume(volume, _) => {
                feasibility::obstacle_of_replica(state, id, volume, slot.node, slot.room())
            }
            Data::Database(database, status) => {
                feasibility::obstacle_of_member(state, id, database, status, slot.node, slot.room())
            }
        }
    }

    fn rank(self, board: &Board<'a>, slot: &Slot<'_>) -> Rank {
        let (offered, free) = match self.data {
            Data::Volume(..) => (slot.offered.disk_mib.max(1), slot.free.disk_mib),
            Data::Database(..) => (slot.offered.memory_mib.max(1), slot.free.memory_mib),
        };

        Rank {
            is_away_from_vm: self.first_beside(board.state()).and_then(Vm::node) != Some(slot.node.id),
            shares_a_san: self.shares_san(board.state(), slot.node.id),
            shares_a_zone: self
                .nodes()
                .filter_map(|node| board.slot(node))
                .any(|other| other.zone == slot.zone),
            taken_ppm: u128::from(offered.saturating_sub(free)) * 1_000_000 / u128::from(offered),
            node: slot.node.id,
        }
    }

    fn uses_added_disks(self, _: &Board<'a>) -> bool {
        true
    }

    fn has_copy_on(self, node: NodeId) -> bool {
        self.nodes().any(|holder| holder == node)
    }
}
