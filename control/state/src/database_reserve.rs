//! What a node keeps free for databases beside their members: the space of the backups that it holds, and the memory and the space
//! of one test restore. Test restores run beside a primary, one at a time on a node, and any member may become the primary.
//!
//! The reserve keeps new units away. It moves nothing, so a node whose backups grow can have less than it has promised.

use scp_model::{
    Level, NodeId, ResourceId, Resources, Unit, compliance::holding::Holding, database::Database,
};

use crate::State;

const FIRST: ResourceId = ResourceId::from_u128(0);
const LAST: ResourceId = ResourceId::from_u128(u128::MAX);

impl State {
    /// Everything allocated on a node, including the reserve for test restores and the units' overhead.
    pub fn allocated_on(&self, node: NodeId) -> Resources {
        let units = self.derived.allocated.get(&node).copied().unwrap_or_default();
        units.plus(self.database_reserve(node)).plus(self.overhead_on(node))
    }

    pub(crate) fn database_reserve(&self, node: NodeId) -> Resources {
        if self.level < Level::THIRD || self.storage.databases.is_empty() {
            return Resources::default();
        }

        let held =
            self.residency.holdings.range((node, Holding::Backup(FIRST))..=(node, Holding::Backup(LAST)));
        let sizes = held.filter_map(|((_, holding), _)| {
            let Holding::Backup(id) = holding else { return None };
            Some(self.storage.databases.get(id)?.backup.size_mib)
        });
        let backups = Resources { disk_mib: sizes.fold(0, u64::saturating_add), ..Resources::default() };
        self.test_restore_reserve(node).plus(backups)
    }

    /// Resources reserved for a test restore of the largest database that has a member on the node.
    pub(crate) fn test_restore_reserve(&self, node: NodeId) -> Resources {
        let seats = self.derived.seats.range((node, Unit::Member(FIRST))..=(node, Unit::Member(LAST)));
        let sizes = seats.filter_map(|(_, unit)| {
            let Unit::Member(id) = unit else { return None };
            Some(self.spec_of::<Database>(*id)?.resources)
        });

        sizes.fold(Resources::default(), |most, each| Resources {
            vcpus: 0,
            memory_mib: most.memory_mib.max(each.memory_mib),
            disk_mib: most.disk_mib.max(each.disk_mib),
        })
    }

    /// The resources that a database member of this size needs on a node: its own, plus any increase of the
    /// node's reserve for test restores.
    pub fn member_needs(&self, resources: Resources, node: Option<NodeId>) -> Resources {
        if self.level < Level::THIRD {
            return resources;
        }
        let reserved = node.map(|node| self.test_restore_reserve(node)).unwrap_or_default();
        let own = self.without_shared_vcpus(resources, 1).plus(self.sandbox_overhead());
        own.plus(Resources { vcpus: 0, ..resources }.minus(reserved))
    }
}
