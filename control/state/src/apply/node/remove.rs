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
        if !self.force {
            nothing_depends_on(change.state, node)?;
        } else if node.is_up() {
            return Err(Rejection::WrongState { subject: Subject::Node(self.node), state: "up".into() });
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
        take_units_off(change, self.node);
        forget_node(change.state, self.node);
        change.state.derived.names.remove(&(NameScope::Nodes, name.clone()));
        change.event(Subject::Node(self.node), None, EventKind::NodeRemoved { name });
        Ok(())
    }
}

/// Ends the placements and the evictions on a node.
fn take_units_off(change: &mut Change<'_>, node: NodeId) {
    // Handle VMs first: their volumes' heads go with them.
    let placed: Vec<Unit> = change.state.units_on(node).collect();
    for unit in placed {
        match unit {
            Unit::Vm(vm) => change.evacuate(vm),
            Unit::Replica(volume) => change.drop_replica(volume, node),
            Unit::Head(volume) => change.settle_head(volume),
            Unit::Member(database) => change.lose_member(database, node),
            Unit::Instance(key) => {
                let why = change.note_cause(texts::server_removed());
                change.abandon_instance(key, &why);
            }
        }
    }

    // Dropping these evictions unblocks nothing, because nothing waits for a node that is down.
    let evicted: Vec<Unit> = change.state.evictions_on(node).map(|eviction| eviction.unit).collect();
    for unit in evicted {
        change.drop_eviction(node, unit);
    }
}

/// Removes the records of a node, of its disks and of the data on them.
fn forget_node(state: &mut State, node: NodeId) {
    drop_image_replicas(state, node);
    let holdings: Vec<Holding> = state.holdings_on(node).map(|(holding, _)| holding).collect();
    for holding in holdings {
        state.end_holding(holding, node);
    }

    state.nodes.remove(&node);
    state.storage.engines.remove(&node);
    let disks: Vec<DiskId> = state.disks_on(node).map(|(disk, _)| disk).collect();
    for disk in disks {
        state.storage.disks.remove(&(node, disk));
    }
    state.derived.allocated.remove(&node);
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

fn drop_image_replicas(state: &mut State, node: NodeId) {
    let with_replica = state.compute.images.values().filter(|image| image.replicas.contains_key(&node));
    let with_replica: Vec<_> = with_replica.map(|image| image.id).collect();
    for id in with_replica {
        let image = state.compute.images.get_mut(&id).expect("the image was listed above");
        image.replicas.remove(&node);
        derived::settle_copy(state, id, node);
    }
}
