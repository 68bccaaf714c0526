//! The impact of a departure on what runs on the node: VMs, applications, and the servers of shares.

use std::collections::BTreeSet;

use scp_model::{
    ImageId, NodeId, ResourceId, Subject, Unit,
    app::{InstanceKey, status::Job},
    health::impact::{Cause, Departure, Effect, Pause, Remedy},
    node::Node,
    unit::{explain::Obstacle, sandbox::Power},
    vm::Vm,
};
use scp_state::{apps::AppRecord, evacuation::HoldReason, feasibility};

use super::{Rehearsal, live_release, stop};
use crate::{
    COMMANDS_MAX,
    apps::NewInstance,
    board::{Slot, group_of},
    evacuate,
    migrate::{self, Way},
    place,
    placeable::Placeable,
    texts,
};

impl<'a> Rehearsal<'a> {
    pub(super) fn move_vms(&mut self) {
        // VMs that wait already come first.
        place::place(&self.round, &mut self.board, COMMANDS_MAX);

        let state = self.round.state;
        let mut vms: Vec<&Vm> = state.vms_on(self.node).filter(|vm| !vm.is_deleting()).collect();
        evacuate::large_first(&mut vms);

        let mut stranded = Vec::new();
        for vm in vms {
            let has_moved = self.is_drained && self.drain_vm(vm);
            if !has_moved && vm.spec.power == Power::Running {
                stranded.push(vm);
            }
        }

        for vm in stranded {
            if let Some(effect) = self.fail_vm_over(vm) {
                self.record(Subject::Vm(vm.id), effect);
            }
        }
    }

    /// Moves a VM as a drain does, and returns whether it could.
    fn drain_vm(&mut self, vm: &'a Vm) -> bool {
        let state = self.round.state;
        let unit = Unit::Vm(vm.id);
        if let Some(volume) = state.lost_volume(vm.id) {
            self.stay(unit, texts::all_in_sync_replicas_volume(&volume.name).into());
            return false;
        }
        let is_mate = |other: &&Vm| group_of(vm).is_some() && group_of(other) == group_of(vm);
        if let Some(mate) = evacuate::silent_mate(state, vm).or_else(|| state.pending_vms().find(is_mate)) {
            self.stay(unit, texts::same_anti_affinity_group_does(&mate.spec.name).into());
            return false;
        }

        let restarts = matches!(migrate::way(&self.round, &mut self.board, vm, false), Way::Restart);
        if !self.bind(vm) {
            let obstacles = self.obstacles(|slot| self.board.obstacle(vm, slot));
            self.stay(unit, obstacles.to_string());
            return false;
        }
        if restarts && vm.spec.power == Power::Running {
            self.record(Subject::Vm(vm.id), Effect::Pauses(Pause::Restart));
        }
        true
    }

    fn fail_vm_over(&mut self, vm: &'a Vm) -> Option<Effect> {
        // The VM stops with its volume, whose effect has the remedy.
        if !self.is_drained && self.off.lost_volume(vm.id).is_some() {
            return None;
        }
        if !self.bind(vm) {
            let obstacles = self.obstacles(|slot| self.board.obstacle(vm, slot));
            return Some(stop(Cause::NoPlace(obstacles), self.room_for(vm, 1)));
        }
        if self.off.root_of(vm.id).is_none() && self.is_lost_with_node(vm.spec.image) {
            return Some(stop(Cause::OnlyCopy, Vec::new()));
        }

        let hold = self.off.evacuation_hold(self.off.nodes.get(&self.node)?, self.round.view.now);
        if self.departure != Departure::Removal
            && hold.is_some_and(|hold| hold.reason == HoldReason::Maintenance)
        {
            return Some(stop(Cause::Maintenance, vec![Remedy::EndMaintenance]));
        }

        Some(self.after_failover(Pause::Restart))
    }

    /// Reserves a place for the VM on another node, and returns whether there is one.
    fn bind(&mut self, vm: &'a Vm) -> bool {
        let Some(to) = self.board.best(vm, |_| false) else { return false };
        self.board.bind(vm, to);
        true
    }

    /// Whether no other node could fetch an image or archive.
    fn is_lost_with_node(&self, image: ImageId) -> bool {
        let Some(image) = self.off.compute.images.get(&image) else { return false };
        let is_here = image.holders().any(|node| node == self.node);
        !self.is_drained && is_here && !image.holders().any(|node| self.is_left(node))
    }

    pub(super) fn move_applications(&mut self) {
        let state = self.round.state;
        let ids = self.units().filter_map(|unit| match unit {
            Unit::Instance(key) => Some(key.app),
            Unit::Vm(_) | Unit::Replica(_) | Unit::Head(_) | Unit::Member(_) => None,
        });

        for app in ids.collect::<BTreeSet<_>>().into_iter().filter_map(|id| state.app(id)) {
            if let Some(effect) = self.move_application(app) {
                self.record(Subject::Resource(app.resource.key()), effect);
            }
        }
    }

    fn move_application(&mut self, app: AppRecord<'a>) -> Option<Effect> {
        let state = self.round.state;
        let live = live_release(app)?;
        let new = NewInstance::of(app, live, Job::Web(0))?;
        let (here, elsewhere): (Vec<_>, Vec<_>) =
            app.status.web_of(live).partition(|(_, instance)| instance.node == self.node);
        let (_, first) = here.first()?;

        // A persistent application moves together with the server of its share.
        let share = app.local_share_of(first);
        let cannot_serve = |slot: &Slot<'_>| feasibility::obstacle_of_share_server(state, share?, slot.node);
        let mut is_replaced = false;
        for _ in &here {
            let Some(to) = new.best_node(&self.board, |slot| cannot_serve(slot).is_none()) else { break };
            self.board.take(to, new.needs(&self.board));
            is_replaced = true;
        }

        let serving =
            elsewhere.iter().filter(|(_, instance)| instance.is_healthy() && self.is_left(instance.node));
        let serving: Vec<NodeId> = serving.map(|(_, instance)| instance.node).collect();
        if !is_replaced {
            let obstacles =
                self.obstacles(|slot| new.obstacle(&self.board, slot).or_else(|| cannot_serve(slot)));
            let is_leaving = |node: &NodeId| state.nodes.get(node).is_some_and(|node| node.draining);
            if self.is_drained && serving.iter().all(is_leaving) {
                for (epoch, _) in &here {
                    let key = InstanceKey { app: app.resource.id, epoch: *epoch };
                    self.stay(Unit::Instance(key), obstacles.to_string());
                }
            }

            if let Some(share) = share
                && self.can_follow_share(new, share)
            {
                return Some(self.after_failover(Pause::Restart));
            }

            return serving.is_empty().then(|| stop(Cause::NoPlace(obstacles), self.room_for(new, 1)));
        }

        if !serving.is_empty() {
            return None;
        }
        if self.is_drained {
            // Any other instance keeps serving until its replacement is healthy.
            return share.map(|_| Effect::Pauses(Pause::Restart));
        }
        if first.archives.iter().any(|archive| self.is_lost_with_node(*archive)) {
            return Some(stop(Cause::OnlyCopy, Vec::new()));
        }
        Some(self.after_failover(Pause::Restart))
    }

    /// Whether a remaining node could run the instance and serve its share. After a loss the share moves even to a cordoned
    /// node, and a share's server takes its application anyway.
    fn can_follow_share(&self, new: NewInstance<'a>, share: ResourceId) -> bool {
        let state = self.round.state;
        let takes_both = |slot: &Slot<'_>| {
            let open = Node { schedulable: true, ..slot.node.clone() };
            let is_feasible = new.obstacle(&self.board, &Slot { node: &open, ..*slot }).is_none();
            is_feasible && feasibility::obstacle_of_share_server(state, share, slot.node).is_none()
        };
        self.board.slots.iter().filter(|slot| self.is_left(slot.node.id)).any(takes_both)
    }

    pub(super) fn move_share_servers(&mut self) {
        for unit in self.units() {
            if let Unit::Head(volume) = unit
                && self.off.server_of(volume) == Some(self.node)
                && self.off.needs_server(volume)
            {
                let effect = self.move_share_server(volume);
                self.record(unit.subject(), effect);
            }
        }
    }

    fn move_share_server(&mut self, volume: ResourceId) -> Effect {
        let state = self.round.state;
        let others = state.nodes.len() - 1;
        let cannot_serve = |slot: &Slot<'_>| feasibility::obstacle_of_share_server(state, volume, slot.node);
        if self.is_drained {
            let obstacles = self
                .obstacles(|slot| cannot_serve(slot).or(slot.node.draining.then_some(Obstacle::Draining)));
            let lacks_node = (obstacles.0.len() == others).then(|| obstacles.to_string());
            match self.why_resident_stays(volume).or(lacks_node) {
                Some(why) => self.stay(Unit::Head(volume), why),
                None => return Effect::Pauses(Pause::Restart),
            }
        }

        let obstacles = self.obstacles(cannot_serve);
        if obstacles.0.len() == others {
            return stop(Cause::NoPlace(obstacles), vec![Remedy::AddServer]);
        }
        self.after_failover(Pause::Restart)
    }

    /// Why the persistent application that runs on a share's server cannot move, if it cannot.
    fn why_resident_stays(&self, volume: ResourceId) -> Option<String> {
        let state = self.off;
        let share_of = |key: InstanceKey| state.app(key.app)?.local_share_of(state.instance(key)?);
        let mut staying = self.impact.staying.iter();
        let resident = staying
            .find(|staying| matches!(staying.unit, Unit::Instance(key) if share_of(key) == Some(volume)));
        resident.map(|resident| resident.why.clone())
    }
}
