//! The impact of a departure on databases and volumes.

use scp_model::{
    Kind, NodeId, Subject, Unit,
    database::{Database, DatabaseStatus, Durability, MEMBERS_MAX, MemberPhase},
    health::impact::{Cause, Departure, Effect, Pause, Remedy, StayingCopy},
    volume::{Contents, VolumeStatus},
};

use super::{Rehearsal, running_vm_of, stop};
use crate::{
    databases,
    placeable::Placeable,
    replicated::{Data, Replica, Replicated},
    volumes,
};

/// The copies of one volume or database after the scheduler has replaced what it can.
struct Copies<'a> {
    of: Replicated<'a>,
    present: Vec<Replica>,
    /// The other nodes that are up and have a copy, complete or not.
    others: Vec<NodeId>,
    /// Number of copies that the scheduler adds.
    added: usize,
    /// The scheduler removes the departing node's copy before the node is off.
    is_replaced: bool,
}

impl<'a> Rehearsal<'a> {
    pub(super) fn move_databases(&mut self) {
        for of in self.replicated(Kind::Database) {
            let Data::Database(database, status) = of.data else { continue };
            let copies = self.replace(of, databases::members(&self.round, status));
            if !of.resource.is_trashed()
                && let Some(effect) = self.effect_on_database(&copies, database, status)
            {
                self.record(of.unit().subject(), effect);
            }
            self.leave_behind(&copies);
        }
    }

    pub(super) fn move_volumes(&mut self) {
        let disks = volumes::leaving_disks(&self.round);
        for of in self.replicated(Kind::Volume) {
            let Data::Volume(_, status) = of.data else { continue };
            let copies = self.replace(of, volumes::replicas(&self.round, status, &disks));
            let volume = of.unit().subject();
            match self.effect_on_volume(&copies, status) {
                None => {}
                // Only the volume's user notices a pause.
                Some(pause @ Effect::Pauses(_)) if !self.off.needs_server(of.resource.id) => {
                    if let Some(vm) = running_vm_of(self.off, of.resource.key()) {
                        self.record(vm, pause);
                    }
                }
                Some(effect) => self.record(volume, effect),
            }
            self.leave_behind(&copies);
        }
    }

    /// The volumes or databases that have a copy on the node.
    fn replicated(&self, kind: Kind) -> Vec<Replicated<'a>> {
        let found = self.units().filter_map(|unit| match (unit, unit.subject()) {
            (Unit::Replica(_) | Unit::Member(_), Subject::Resource(key)) if key.kind == kind => {
                Replicated::find(self.round.state, key)
            }
            _ => None,
        });
        found.collect()
    }

    /// Places the copies that the scheduler would add.
    fn replace(&mut self, of: Replicated<'a>, present: Vec<Replica>) -> Copies<'a> {
        let is_removed_by_force = self.departure == Departure::Removal && !self.is_drained;
        let staying = present.iter().filter(|replica| of.stays(replica, &self.round));
        let staying: Vec<NodeId> = staying
            .map(|replica| replica.node)
            .filter(|node| !is_removed_by_force || *node != self.node)
            .collect();

        let mut added = Vec::new();
        while staying.len() + added.len() < of.wanted()
            && let Some(node) = of.place(&mut self.board, |node| added.contains(&node))
        {
            added.push(node);
        }

        let elsewhere = staying.iter().filter(|node| self.is_left(**node)).count() + added.len();
        Copies {
            of,
            others: of.nodes().filter(|node| self.is_left(*node)).collect(),
            added: added.len(),
            is_replaced: self.is_drained && elsewhere >= of.wanted(),
            present,
        }
    }

    fn effect_on_database(
        &mut self,
        copies: &Copies<'a>,
        database: &Database,
        status: &DatabaseStatus,
    ) -> Option<Effect> {
        let primary = status.primary.or(status.former)?;
        if primary != self.node && !self.is_left(primary) {
            return None;
        }
        let works = |node: &&NodeId| {
            let member = &status.members[*node];
            member.phase != MemberPhase::Failing && !member.is_leaving
        };
        let working: Vec<NodeId> = copies.others.iter().filter(works).copied().collect();
        let is_heir = |node: &NodeId| self.off.nodes.get(node).is_some_and(|node| !node.draining);
        let has_heir = copies.added > 0 || working.iter().any(is_heir);

        // First the database needs a primary.
        let mut effect = None;
        if primary == self.node && self.is_drained && has_heir {
            effect = Some(Effect::Pauses(Pause::NewPrimary));
        } else if primary == self.node {
            if self.is_drained {
                let obstacles = self.obstacles(|slot| copies.of.obstacle(&self.board, slot));
                self.stay(copies.of.unit(), obstacles.to_string());
            }
            if !status.can_fail_over(database, |node| self.is_left(node)) {
                return Some(stop(Cause::OnlyCopy, self.another_copy(copies)));
            }
            effect = Some(self.after_failover(Pause::NewPrimary));
        }
        if effect.as_ref().and_then(Effect::stop).is_some() {
            return effect;
        }

        // Then its commits need the acknowledgements that its durability demands.
        let has_replica = working.len() + copies.added > 1;
        if !has_replica && !database.may_be_alone() {
            return Some(stop(Cause::NoReplica, self.another_member(copies, primary)));
        }
        let is_awaited = status.members[&self.node].is_confirmed || primary == self.node;
        let has_stand_in =
            status.confirmed().filter(|node| self.is_left(*node)).count() > usize::from(primary == self.node);
        let has_left_gracefully =
            copies.is_replaced || self.is_drained && self.departure == Departure::Removal;
        let is_covered = has_stand_in || self.is_drained && has_replica || has_left_gracefully;
        if database.durability == Durability::Local || !is_awaited || is_covered {
            return effect;
        }
        match self.after_failover(if database.may_be_alone() { Pause::ReplicaLost } else { Pause::Resync }) {
            Effect::Pauses(Pause::ReplicaLost) if effect.is_some() => effect,
            waiting => Some(waiting),
        }
    }

    fn effect_on_volume(&self, copies: &Copies<'a>, status: &VolumeStatus) -> Option<Effect> {
        let is_in_use = !copies.of.resource.is_trashed() && status.fill.is_none();
        if !is_in_use || status.contents == Contents::Untouched || !status.replicas[&self.node].is_in_sync {
            return None;
        }
        let is_intact =
            |node: NodeId| status.is_current(node) && status.replicas[&node].storage.damaged_blocks == 0;
        let is_copied = self.is_drained && copies.others.len() + copies.added > 0;
        if !is_copied && !self.off.openable(status).any(is_intact) {
            return Some(stop(Cause::OnlyCopy, self.another_copy(copies)));
        }

        // A head continues without an in-sync replica only after the city has marked that replica stale.
        let has_left_gracefully =
            copies.is_replaced || self.is_drained && self.departure == Departure::Removal;
        (status.head.is_some() && !has_left_gracefully).then(|| self.after_failover(Pause::ReplicaLost))
    }

    /// The steps that put all of the data on a second server.
    fn another_copy(&self, copies: &Copies<'a>) -> Vec<Remedy> {
        let of = copies.of;
        if let Some(down) = of.nodes().find(|node| *node != self.node && !self.is_left(*node)) {
            return vec![Remedy::BringBack(down)];
        }
        if self.departure != Departure::Loss && !self.is_drained {
            return vec![Remedy::BringBack(self.node)];
        }
        if of.wanted() > 1 && copies.others.len() + copies.added > 0 {
            return Vec::new();
        }

        // A drain moves a single copy. Otherwise a synchronous database needs two more: a new primary, and its replica.
        let is_synchronous =
            matches!(of.data, Data::Database(database, _) if database.durability == Durability::Replicated);
        let is_moved_alone = self.is_drained && of.wanted() == 1;
        let needed: usize = if is_synchronous && !is_moved_alone { 2 } else { 1 };
        let mut remedies = self.room_for(of, needed.saturating_sub(self.places(of)));
        if of.wanted() <= needed && !is_moved_alone {
            remedies.push(match of.data {
                Data::Volume(..) => Remedy::SetReplicas(of.resource.id, 2),
                Data::Database(..) => Remedy::SetMembers(of.resource.id, MEMBERS_MAX),
            });
        }
        remedies
    }

    /// The steps that let a database commit without the node: a further member, or else no need for one.
    fn another_member(&self, copies: &Copies<'a>, primary: NodeId) -> Vec<Remedy> {
        let of = copies.of;
        if let Some(down) = of.nodes().find(|node| *node != self.node && !self.is_left(*node)) {
            return vec![Remedy::BringBack(down)];
        }
        // A failing member may recover.
        if copies.others.len() > 1 {
            return Vec::new();
        }
        let is_for_good = matches!(self.departure, Departure::Drain | Departure::Removal);
        let more = (of.wanted() < usize::from(MEMBERS_MAX) && !is_for_good)
            .then_some(Remedy::SetMembers(of.resource.id, MEMBERS_MAX));
        if self.places(of) > 0 {
            return more.into_iter().collect();
        }
        if let Some(opening) = self.opening_for(of, &[]) {
            return [opening].into_iter().chain(more).collect();
        }
        if self.departure == Departure::Loss {
            return [Remedy::AddServer].into_iter().chain(more).collect();
        }

        // One member is enough for commits. The primary keeps it, so a primary on this node must be able to move.
        let is_closed = |node: &&NodeId| self.off.nodes.get(*node).is_some_and(|node| !node.schedulable);
        let closed = copies.others.iter().filter(is_closed).take(usize::from(primary == self.node));
        closed.map(|node| Remedy::Uncordon(*node)).chain([Remedy::SetMembers(of.resource.id, 1)]).collect()
    }

    /// Number of nodes that would take another copy.
    fn places(&self, of: Replicated<'a>) -> usize {
        of.candidates(&self.board).filter(|slot| of.obstacle(&self.board, slot).is_none()).count()
    }

    /// Records a copy that a drain does not replace.
    fn leave_behind(&mut self, copies: &Copies<'a>) {
        if !self.is_drained || copies.is_replaced {
            return;
        }

        let unit = copies.of.unit();
        let is_final = |replica: &Replica| {
            if replica.node == self.node {
                replica.is_removable || replica.is_unwanted || copies.of.resource.is_trashed()
            } else {
                replica.has_everything || !self.is_left(replica.node)
            }
        };

        if copies.added == 0 && copies.present.iter().all(is_final) {
            self.remaining.insert(unit);
        }

        let remedies = self.steps_to_remove(copies);
        self.impact.copies.push(StayingCopy { unit, remedies });
    }

    /// The steps that take a copy off the node; none if it is surplus.
    fn steps_to_remove(&self, copies: &Copies<'a>) -> Vec<Remedy> {
        let of = copies.of;
        let id = of.resource.id;
        let stop = self.impact.effects.get(&of.unit().subject()).and_then(Effect::stop);
        if let Some(stop) = stop.filter(|stop| !stop.remedies.is_empty()) {
            return stop.remedies.clone();
        }

        // The engines of a database in the trash are stopped, so its members cannot agree to go on without one.
        if of.resource.is_trashed() && matches!(of.data, Data::Database(..)) {
            return vec![Remedy::Purge(id)];
        }

        let elsewhere = copies.others.len() + copies.added;
        if stop.is_none() && elsewhere > 0 && elsewhere + 1 == self.off.nodes.len() {
            return Vec::new();
        }
        if self.off.settings.is_in_maintenance(self.round.view.now) {
            return vec![Remedy::EndMaintenance];
        }

        let fewer = match (of.data, u8::try_from(elsewhere).unwrap_or(u8::MAX)) {
            (_, 0) => Remedy::AddServer,
            (Data::Volume(..), count) => Remedy::SetReplicas(id, count),
            (Data::Database(..), count) => Remedy::SetMembers(id, count),
        };
        vec![self.opening_for(of, &[]).unwrap_or(fewer)]
    }
}
