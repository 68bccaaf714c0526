//! Removes a node from the city.

use scp_model::{
    DiskId, EventKind, NodeId, Rejection, Subject, Unit, command::RemoveNode, compliance::holding::Holding,
    node::Node, texts,
};

use crate::{
    Hold, NameScope, State,
    apply::{
        Change, Effect, Verdict,
        check::{counted, counted_vms},
        database::only_member_on,
        volume::only_copy_on,
    },
    derived,
};

impl Effect for RemoveNode {
    /// Removes the node. With `force`, a node that is down is removed without waiting, and its workloads
    /// become pending again. The mesh then refuses the node's key, and anything that the node may still run
    /// is fenced by epochs.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let node = change.state.known_node(self.node)?;
        if change.state.nodes.len() == 1 {
            return Err(Rejection::Forbidden { why: texts::last_node_city_stays().into() });
        }
        match (self.force, node.is_up()) {
            (true, false) => {}
            (true, true) => {
                let subject = Subject::Node(self.node);
                let state = "up".into();
                return Err(Rejection::WrongState { subject, state });
            }
            (false, _) => nothing_depends_on(change.state, node)?,
        }
        if let Some(volume) = only_copy_on(change.state, self.node) {
            let by = texts::volume_whose_only_current_copy(&volume.name).into();
            return Err(Rejection::InUse { subject: Subject::Node(self.node), by });
        }
        if let Some(database) = only_member_on(change.state, self.node) {
            let by = texts::database_whose_only_current_member(&database.name).into();
            return Err(Rejection::InUse { subject: Subject::Node(self.node), by });
        }
        let name = node.profile.name.clone();

        change.fail_migrations_to(self.node);
        change.state.leave_server(self.node);
        change.purge_only_copies_on(self.node);
        change.end_share_servers_on(self.node);
        change.pause_fills(|fill| fill.node == Some(self.node));
        // Handle VMs first: their volumes' heads go with them.
        let placed: Vec<Unit> = change.state.units_on(self.node).collect();
        for unit in placed {
            match unit {
                Unit::Vm(vm) => change.evacuate(vm),
                Unit::Replica(volume) => change.drop_replica(volume, self.node),
                Unit::Head(volume) => change.settle_head(volume),
                Unit::Member(database) => change.lose_member(database, self.node),
                Unit::Instance(key) => {
                    let why = change.note_cause(texts::server_removed());
                    change.abandon_instance(key, &why);
                }
            }
        }
        let evicted: Vec<Unit> = change.state.evictions_on(self.node).map(|eviction| eviction.unit).collect();
        // Dropping these evictions unblocks nothing, because nothing waits for a node that is down.
        evicted.into_iter().for_each(|unit| change.drop_eviction(self.node, unit));
        drop_replicas(change.state, self.node);
        let left: Vec<Holding> = change.state.holdings_on(self.node).map(|(holding, _)| holding).collect();
        left.into_iter().for_each(|holding| change.state.end_holding(holding, self.node));
        change.state.nodes.remove(&self.node);
        change.state.storage.engines.remove(&self.node);
        let disks: Vec<DiskId> = change.state.disks_on(self.node).map(|(disk, _)| disk).collect();
        disks.into_iter().for_each(|disk| drop(change.state.storage.disks.remove(&(self.node, disk))));
        change.state.derived.allocated.remove(&self.node);
        change.state.derived.names.remove(&(NameScope::Nodes, name.clone()));
        change.event(Subject::Node(self.node), None, EventKind::NodeRemoved { name });
        Ok(())
    }
}

/// Checks that the city loses nothing with the node: no VM is placed there or still has to be removed from
/// there, and no image has its only replica there.
fn nothing_depends_on(state: &State, node: &Node) -> Verdict {
    let by = match state.hold(node.id) {
        None => return Ok(()),
        Some(Hold::Vms(placed)) => texts::placed_on_drain_first(&counted_vms(placed)).into(),
        Some(Hold::Replicas(replicas)) => {
            let copies = if replicas == 1 { texts::one_copy() } else { texts::count_copies(&replicas) };
            texts::volumes_on_drain_first(&copies).into()
        }
        Some(Hold::Members(members)) => {
            format!("{} of databases on it: drain it first", counted(members, "member"))
        }
        Some(Hold::Instances(instances)) => {
            format!("{} of applications on it: drain it first", counted(instances, "instance"))
        }
        Some(Hold::Evictions(evicted)) => {
            format!("{} that it has not yet removed", counted(evicted, "VM, volume or database"))
        }
        Some(Hold::OnlyCopy(image)) => {
            let image = state.compute.images.get(&image).expect("the hold is an image of this state");
            format!("image {}, whose only copy it holds", image.name)
        }
    };

    let by = match state.trash_on(node.id).count() {
        0 => by,
        count => {
            let trash = format!("the trash has {count} of its copies and members (scpctl trash list -A)");
            texts::clauses(&by, &trash).into()
        }
    };
    Err(Rejection::InUse { subject: Subject::Node(node.id), by })
}

fn drop_replicas(state: &mut State, node: NodeId) {
    let with_replica = state.compute.images.values().filter(|image| image.replicas.contains_key(&node));
    let with_replica: Vec<_> = with_replica.map(|image| image.id).collect();
    for id in with_replica {
        let image = state.compute.images.get_mut(&id).expect("the image was listed above");
        image.replicas.remove(&node);
        derived::settle_copy(state, id, node);
    }
}
