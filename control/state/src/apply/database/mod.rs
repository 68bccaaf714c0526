//! Database failover: which member is the primary, and which members have every acknowledged write.
//!
//! ```text
//!                    ReplacePrimary             every confirmed member, or the former primary,
//!                                               follows nobody and has reported its position
//!  primary on A ──────────────────────▶ no primary ─────────────────────────▶ primary on B, a new term
//!
//!  member:  unconfirmed ──(the primary reports it in sync)──▶ confirmed ──(the primary no longer needs it)──▶ unconfirmed
//! ```
//!
//! # Guarantees
//! - **Every acknowledged write is on the primary and on at least one confirmed member.** A member is confirmed here before the
//!   primary counts its acknowledgements. It is unconfirmed only after another member has all data and the primary has
//!   stopped counting them.
//! - **Only one of two primaries can acknowledge writes.** The members that confirmed the former primary's writes stop following
//!   it before a new one is chosen. The former primary then waits for their acknowledgements indefinitely.
//! - The new primary has every acknowledged write: it is the most advanced of all members that could have them.
//! - An unverified member may have been restored, so its position counts only beside those of all reachable members. An
//!   unverified primary starts that comparison by halting.
//! - A member's report about others is valid only for the revision that it acts on. A superseded report is sent again.
//!
//! While the members that could have all data are unavailable, no primary is chosen: the database waits, and resumes
//! automatically when they return. With [`Durability::Local`] it does not wait, as that name indicates.

mod news;
mod restore;
mod settings;
mod upgrade;

use std::collections::BTreeSet;

use scp_model::{
    Epoch, EventKind, Kind, Level, NodeId, ResourceId, ResourceKey, Subject, Unit,
    command::{AssignMember, ReplacePrimary},
    compliance::holding::Holding,
    database::{
        Database, DatabaseStatus, Durability, MEMBERS_MAX, Member, MemberPhase, Position,
        upgrade::UpgradePhase,
    },
    fact::{MemberFact, MemberRun},
    message,
    node::Node,
    resource::Resource,
};

use self::news::{health_of, is_backup_reported, phase_of};
use super::{
    Change, Effect, Verdict,
    check::{clipped, stale, unfit},
};
use crate::{
    State, derived,
    feasibility::{self, Room},
    limits::MESSAGE_BYTES_MAX,
};

pub(super) fn known(
    state: &State,
    id: ResourceId,
) -> Result<(&Database, &DatabaseStatus), scp_model::Rejection> {
    state.database_with_status(id).ok_or_else(|| stale(format!("{} is gone", Unit::Member(id).subject())))
}

pub(super) fn is_current(status: &DatabaseStatus, basis: u64) -> Verdict {
    if status.revision == basis {
        Ok(())
    } else {
        Err(stale(format!("it was made for revision {basis}, this is {}", status.revision)))
    }
}

impl Effect for AssignMember {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &*change.state;
        let (database, status) = known(state, self.database)?;
        let Some(node) = state.nodes.get(&self.node) else {
            return Err(stale(format!("{} is gone", Subject::Node(self.node))));
        };

        let there = status.members.get(&self.node);
        if there.is_some_and(|member| !member.is_leaving) == self.wanted {
            return Ok(());
        }

        is_current(status, self.basis)?;
        if status.is_lost() {
            return Err(stale("it is lost: a new member would be empty"));
        }

        let name = &node.profile.name;
        if !self.wanted {
            if status.primary.or(status.former) == Some(self.node) {
                return Err(stale(format!(
                    "node {name} has the primary: another one has to take over first"
                )));
            }
            change.dismiss(self.database, self.node);
            return Ok(());
        }

        if there.is_some() {
            change.database(self.database, |status| {
                status.members.entry(self.node).and_modify(|member| member.is_leaving = false);
            });
            return Ok(());
        }

        // One member above the limit is allowed while a member is being replaced.
        if status.members.len() > usize::from(MEMBERS_MAX) {
            return Err(stale("it has enough members"));
        }
        if state.evictions.contains_key(&(self.node, Unit::Member(self.database))) {
            return Err(stale(format!("node {name} has not yet removed its old member")));
        }

        let room = Room { offered: state.offered(node), free: state.free(node) };
        if let Some(obstacle) =
            feasibility::obstacle_of_member(state, self.database, database, status, node, room)
        {
            return Err(unfit(state.title(Unit::Member(self.database).subject()), node, obstacle));
        }

        change.add_member(self.database, self.node);
        Ok(())
    }
}

impl Effect for ReplacePrimary {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let (database, status) = known(change.state, self.database)?;
        is_current(status, self.basis)?;

        let Some(primary) = status.primary else {
            // A primary is already being chosen. The only change allowed is from switchover to failover, when
            // the former primary does not stop.
            if !status.is_planned || self.is_planned {
                return Err(stale("a primary is being chosen"));
            }
            change.halt(self.database, false);
            return Ok(());
        };

        let is_up = |node: &NodeId| change.state.nodes.get(node).is_some_and(|node| node.is_up());
        let waits = database.durability != Durability::Local;
        if let Some(away) = status.confirmed().find(|node| waits && !is_up(node)) {
            return Err(stale(format!(
                "node {away} is down, and may be the only one that has the last transactions"
            )));
        }

        if !status.confirmed().any(|node| is_up(&node)) {
            return Err(stale("no other member has everything"));
        }
        if self.is_planned && status.is_converting() {
            return Err(message::primary_is_upgrading().stale());
        }

        if self.is_planned && status.has_unlogged_tables() {
            return Err(message::primary_has_unlogged_tables().stale());
        }
        if self.is_planned && !is_up(&primary) {
            return Err(stale("the primary's node is down"));
        }

        change.halt(self.database, self.is_planned);
        Ok(())
    }
}

impl Change<'_> {
    pub(super) fn database_event(&mut self, id: ResourceId, kind: EventKind) {
        let key = ResourceKey { kind: Kind::Database, id };
        let project = self.state.resources.get(&key).and_then(|database| database.project);
        self.event(Subject::Resource(key), project, kind);
    }

    /// Changes the database's membership, which starts a new revision.
    pub(super) fn database<T>(&mut self, id: ResourceId, change: impl FnOnce(&mut DatabaseStatus) -> T) -> T {
        let status = self.state.storage.databases.get_mut(&id).expect("a database that changes is known");
        status.revision = self.index;
        change(status)
    }

    /// Registers a new database, which has no members yet.
    pub(super) fn begin_database(&mut self, id: ResourceId) {
        let source = self.state.spec_of::<Database>(id).and_then(|database| database.from.as_ref());
        let is_restoring = source.is_some_and(|source| self.state.is_fetching(source.of))
            || self.state.operations.database_restore(id).is_some()
            || source.is_some()
                && self.state.level >= Level::FIFTH
                && self.state.operations.download_of(id).is_some();
        self.state.storage.databases.insert(id, DatabaseStatus { is_restoring, ..DatabaseStatus::default() });
    }

    /// Called just before the database's record, and all its data, is removed.
    pub(super) fn end_database(&mut self, id: ResourceId) {
        let members =
            self.state.storage.databases.get(&id).map(|status| status.members.clone()).unwrap_or_default();
        members.into_keys().for_each(|node| self.take_member_off(id, node));
        // End the holdings of the database's backups: they become unreadable, because their key is deleted with the database.
        let kept = self.state.storage.databases.get(&id).map(|status| status.backup.holders.clone());
        self.backups_held(id, &kept.unwrap_or_default(), &BTreeSet::new());
        self.state.storage.databases.remove(&id);
    }

    /// Handles a change of the database's spec; `before` is the previous spec.
    pub(super) fn change_database(&mut self, id: ResourceId, before: &Database) {
        let now = self.state.spec_of::<Database>(id).expect("a database that changes is known").resources;
        if now != before.resources {
            for (node, disk) in self.state.disks_of(Unit::Member(id)) {
                derived::promise_on(self.state, (node, disk), before.resources.disk_mib, now.disk_mib);
                let allocated = self.state.derived.allocated.get_mut(&node).expect("a node has its sum");
                *allocated = allocated.plus(now).minus(before.resources);
            }
        }

        self.let_go(id);
    }

    fn add_member(&mut self, id: ResourceId, node: NodeId) {
        let epoch = Epoch(self.index);
        let since = self.now();
        let takes = self.state.takes_of_member(id);
        let disk = self.state.disk_for(Unit::Member(id), node, takes.disk_mib);
        let disk = if self.state.level >= Level::THIRD { disk } else { None };

        let member = Member {
            disk,
            is_encrypted: self
                .state
                .spec_of::<Database>(id)
                .is_some_and(|database| database.encryption.is_on()),
            ..Member::new(epoch, since)
        };

        let is_first = self.database(id, |status| {
            let is_first = status.members.is_empty();
            status.members.insert(node, member);
            if is_first {
                status.primary = Some(node);
                status.term = epoch;
                status.since = since;
            }
            is_first
        });

        self.settle_on(Unit::Member(id), node, takes);
        derived::promise_on(self.state, (node, disk), 0, takes.disk_mib);
        self.database_event(id, EventKind::MemberAssigned { node });

        if is_first {
            self.database_event(id, EventKind::PrimaryChosen { node });
        }
    }

    /// Marks a member as leaving. It is removed as soon as the other members have all of the data.
    fn dismiss(&mut self, id: ResourceId, node: NodeId) {
        self.database(id, |status| {
            status.members.entry(node).and_modify(|member| member.is_leaving = true);
        });
        self.let_go(id);
    }

    /// Removes the leaving members that are no longer needed. This is safe because the primary has every
    /// acknowledged transaction.
    fn let_go(&mut self, id: ResourceId) {
        let may_be_alone = self.state.spec_of::<Database>(id).is_some_and(Database::may_be_alone);
        let Some(status) = self.state.storage.databases.get(&id).filter(|status| status.primary.is_some())
        else {
            return;
        };

        // A member on a failed disk acknowledges nothing, and would block its own replacement.
        let has_failed = |node: NodeId, member: &Member| {
            let disk = member.disk.and_then(|disk| self.state.storage.disks.get(&(node, disk)));
            self.state.level >= Level::FOURTH && disk.is_some_and(|disk| disk.faulty_since.is_some())
        };
        let is_needed =
            |node, member: &Member| member.is_confirmed && !may_be_alone && !has_failed(node, member);
        let has_others = status.members.values().any(|member| member.is_confirmed && !member.is_leaving);

        // An asynchronous primary counts no acknowledgements, so it never reports that it has stopped counting a member's.
        let is_async = |database: &Database| database.durability == Durability::Local;
        let is_counted =
            self.state.level < Level::FIFTH || !self.state.spec_of::<Database>(id).is_some_and(is_async);
        let left = status.members.iter().filter(|(node, member)| {
            member.is_leaving
                && !(is_needed(**node, member) || member.is_confirmed && has_others && is_counted)
        });

        let left: Vec<NodeId> = left.map(|(node, _)| *node).collect();
        left.into_iter().for_each(|node| self.take_member_off(id, node));
    }

    pub(super) fn take_member_off(&mut self, id: ResourceId, node: NodeId) {
        let takes = self.state.takes_of_member(id);
        let Some(member) = self.database(id, |status| status.members.remove(&node)) else { return };
        self.evict(Unit::Member(id), node, member.epoch, takes);
        if let Some(eviction) = self.state.evictions.get_mut(&(node, Unit::Member(id))) {
            eviction.disk = member.disk;
        }
        self.database_event(id, EventKind::MemberUnassigned { node });
    }

    /// Handles the permanent loss of a node, and of the member's data on it.
    pub(super) fn lose_member(&mut self, id: ResourceId, node: NodeId) {
        let is_primary =
            self.state.storage.databases.get(&id).is_some_and(|status| status.primary == Some(node));
        if is_primary {
            self.halt(id, false);
        }

        self.take_member_off(id, node);
        self.database(id, |status| status.former = status.former.filter(|former| *former != node));
        self.choose(id);
    }

    /// Stops all writes until a new primary is chosen.
    pub(super) fn halt(&mut self, id: ResourceId, is_planned: bool) {
        if self.state.storage.databases.get(&id).is_some_and(DatabaseStatus::is_converting) {
            self.set_upgrade_phase(id, UpgradePhase::Failed(message::upgrade_primary_lost()));
        }

        let term = Epoch(self.index);
        let since = self.now();
        let halted = self.database(id, |status| {
            let halted = status.primary.take();
            status.former = halted.or(status.former);
            status.is_planned = is_planned;
            status.term = term;
            status.since = since;
            status.members.values_mut().for_each(|member| member.position = None);
            halted
        });

        if let Some(node) = halted {
            self.database_event(id, EventKind::PrimaryHalted { node, is_planned });
        }
    }

    /// Records a member's report about itself and its followers.
    pub(super) fn member_seen(&mut self, node: NodeId, fact: &MemberFact) {
        let id = fact.database;
        let now = self.now();
        let city_level = self.state.level;

        let Some(status) = self.state.storage.databases.get_mut(&id).filter(|status| !status.is_dormant)
        else {
            return;
        };

        let is_current = status.revision == fact.revision || scp_mutant::on("member-of-old-revision");
        let is_former = status.former == Some(node);
        let is_primary = status.primary == Some(node);
        let Some(member) = status.members.get_mut(&node).filter(|member| member.epoch == fact.epoch) else {
            return;
        };

        let (phase, message) = phase_of(&fact.run);
        let message = message.map(|message| clipped(message, MESSAGE_BYTES_MAX));

        if member.phase != phase {
            member.phase = phase;
            member.since = now;
        }
        member.message = message;
        member.is_encrypted |= fact.health.is_encrypted;

        if fact.health.oom_kills > member.health.oom_kills {
            member.oom_killed_at = Some(now);
        }
        member.sequence = member.sequence.max(fact.sequence);
        member.health = health_of(fact);

        if status.is_restoring && phase == MemberPhase::Serving {
            // The new revision tells the primary to admit clients.
            status.is_restoring = false;
            status.revision = self.index;
            self.state.operations.publish_database_restore(id);
        }

        if !is_current {
            return self.pass_restart_on(id);
        }

        match &fact.run {
            MemberRun::Serving { settled, level, lost, backup, .. } if is_primary => {
                status.generation = *settled;
                if is_backup_reported(backup, city_level) {
                    let before = std::mem::replace(&mut status.backup, backup.clone());
                    self.backups_held(id, &before.holders, &backup.holders);
                }
                self.members_synced(id, level, lost);
            }
            MemberRun::Halted(_) if is_primary && fact.health.is_unverified => self.halt(id, false),
            MemberRun::Halted(position) if status.primary.is_none() => {
                member.position = Some(*position);
                // In a switchover, the former primary has stopped gracefully and the replicas have all of its
                // log, so the replicas halt next.
                if status.is_planned && is_former {
                    status.revision = self.index;
                }
                self.choose(id);
            }
            MemberRun::Serving { .. }
            | MemberRun::Halted(_)
            | MemberRun::Following(_)
            | MemberRun::Starting
            | MemberRun::Failing(_) => {}
        }

        self.pass_restart_on(id);
    }

    /// Records that exactly the nodes in `now` hold backups of the database.
    fn backups_held(&mut self, id: ResourceId, before: &BTreeSet<NodeId>, now: &BTreeSet<NodeId>) {
        let is_known = |node: &&NodeId| self.state.nodes.contains_key(*node);
        let new: Vec<NodeId> = now.difference(before).filter(is_known).copied().collect();
        new.into_iter().for_each(|node| self.state.begin_holding(Holding::Backup(id), node));
        for node in before.difference(now) {
            self.state.leave_database_backups(*node, id);
            self.state.end_holding(Holding::Backup(id), *node);
        }
    }

    fn members_synced(&mut self, id: ResourceId, level: &BTreeSet<NodeId>, lost: &BTreeSet<NodeId>) {
        let may_be_alone = self.state.spec_of::<Database>(id).is_some_and(Database::may_be_alone);
        let Some(status) = self.state.storage.databases.get(&id) else { return };
        let new = status.members.iter().filter(|(node, member)| !member.is_confirmed && level.contains(node));
        let new = new.filter(|(node, member)| !member.is_leaving && Some(**node) != status.primary);
        let new: Vec<NodeId> = new.map(|(node, _)| *node).collect();
        let away: Vec<NodeId> = status.confirmed().filter(|node| lost.contains(node)).collect();

        // Unconfirm the lost replicas only if a confirmed replica remains, or if the database may run on its primary alone.
        let is_enough = status.confirmed().count() > away.len() || may_be_alone;
        for node in new {
            self.confirm(id, node, true);
        }

        if is_enough {
            for node in away {
                self.confirm(id, node, false);
            }
        }
        self.let_go(id);
    }

    fn confirm(&mut self, id: ResourceId, node: NodeId, is_confirmed: bool) {
        self.database(id, |status| {
            status.members.entry(node).and_modify(|member| member.is_confirmed = is_confirmed);
        });
        self.database_event(
            id,
            if is_confirmed {
                EventKind::MemberConfirmed { node }
            } else {
                EventKind::MemberUnconfirmed { node }
            },
        );
    }

    /// Chooses a new primary, but only after every member that might hold the only copy of a transaction has
    /// reported its log position.
    fn choose(&mut self, id: ResourceId) {
        let Some(node) = successor(self.state, id) else { return };
        let term = Epoch(self.index);
        let since = self.now();

        let may_be_alone = self.state.spec_of::<Database>(id).is_some_and(Database::may_be_alone);
        let needs_replica = self.state.level >= Level::FOURTH && !may_be_alone;
        self.database(id, |status| {
            let reached = status.members.get(&node).and_then(|member| member.position);
            // If the former primary continues, its confirmed replicas together still have every acknowledged write. They stay
            // confirmed unless one has all of its log, because otherwise none could take over.
            let has_equal =
                status.members.iter().any(|(other, member)| *other != node && member.position == reached);
            let keeps_confirmed = needs_replica && status.former == Some(node) && !has_equal;
            for (other, member) in &mut status.members {
                // A member at the same log position has all the data too, so it is confirmed immediately.
                let is_as_far = member.position == reached || scp_mutant::on("laggard-confirmed");
                member.is_confirmed = *other != node && (is_as_far || keeps_confirmed && member.is_confirmed);
                member.position = None;
                // Cancel a pending removal of the new primary, because it is needed more than any member that
                // was to stay.
                member.is_leaving &= *other != node;
            }

            status.primary = Some(node);
            status.former = None;
            status.is_planned = false;
            status.term = term;
            status.since = since;
        });
        self.database_event(id, EventKind::PrimaryChosen { node });
        self.let_go(id);
    }
}

/// Whether the choice of a primary must wait for a reachable member to report its log position. It must while
/// some member is *unverified*: that member's disk may have been restored from a snapshot, so it may lack
/// commits. The unverified member limits the wait by clearing its flag.
fn awaits_comparison(state: &State, status: &DatabaseStatus) -> bool {
    let holders = || {
        let nodes = status.confirmed().chain(status.former);
        let up = nodes.filter(|node| state.nodes.get(node).is_some_and(Node::is_up));
        up.filter_map(|node| status.members.get(&node))
    };
    let works = |member: &Member| member.phase != MemberPhase::Failing;

    // Do not wait for a failing member, unless it is unverified: it has then just started, and its failure is often brief.
    holders().any(|holder| holder.health.is_unverified && works(holder))
        && holders().any(|holder| holder.position.is_none() && (holder.health.is_unverified || works(holder)))
}

pub(super) fn successor(state: &State, id: ResourceId) -> Option<NodeId> {
    let (database, status) = known(state, id).ok()?;
    if status.primary.is_some() || awaits_comparison(state, status) {
        return None;
    }

    let node = |node: &NodeId| state.nodes.get(node);
    let is_up = |id: &NodeId| node(id).is_some_and(|node| node.is_up());
    let position = |node: NodeId| status.members.get(&node).and_then(|member| member.position);
    let said = status.members.iter().filter_map(|(node, member)| Some((*node, member.position?)));
    let said: Vec<(NodeId, Position)> = said.collect();
    let stopped = status.former.and_then(position);

    let unverified_former = status
        .former
        .filter(|former| status.members.get(former).is_some_and(|member| member.health.is_unverified));
    if status.is_planned && unverified_former.is_none() {
        let stopped = stopped?;
        let ready = said.into_iter().filter(|(node, at)| Some(*node) != status.former && *at >= stopped);
        let leaves = |node: &Node| {
            node.draining || state.forbids(Holding::Unit(Unit::Member(id)), node, state.time).is_some()
        };
        return ready.min_by_key(|(id, _)| (node(id).is_some_and(leaves), *id)).map(|(id, _)| id);
    }

    let asked: Vec<NodeId> =
        status.confirmed().filter(|node| database.durability != Durability::Local || is_up(node)).collect();
    let all_said = !asked.is_empty() && asked.iter().all(|node| position(*node).is_some());
    if !all_said && stopped.is_none() && !scp_mutant::on("first-standby-wins") {
        return None;
    }

    // Choose the member with the most advanced log. The former primary loses a tie, unless it halted only to
    // have its data verified after a restart.
    let furthest = said.into_iter().max_by_key(|(node, at)| {
        (*at, Some(*node) == unverified_former, Some(*node) != status.former, *node)
    });
    furthest.map(|(node, _)| node)
}

/// A database that would lose acknowledged transactions if `node` were lost.
pub(super) fn only_member_on(state: &State, node: NodeId) -> Option<&Resource> {
    let mut databases = state.units_on(node).filter_map(|unit| match unit {
        Unit::Member(database) => Some(database),
        Unit::Vm(_) | Unit::Replica(_) | Unit::Head(_) | Unit::Instance(_) => None,
    });
    let is_in_use = |database: ResourceId| !state.is_trashed(Unit::Member(database).subject());
    let lost = databases.find(|database| state.is_only_member(*database, node) && is_in_use(*database))?;
    state.resources.get(&ResourceKey { kind: Kind::Database, id: lost }).map(|database| &**database)
}
