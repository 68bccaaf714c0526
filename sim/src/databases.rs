//! Simulated databases: which member accepts writes, and which rows each member has. Lists of numbers stand in for the engines;
//! the production code decides which member may write, which follows which, and which is promoted.
//!
//! A client writes one row whenever a primary is polled. The row is acknowledged when the primary has the confirmations that
//! its role requires. A new primary must have every acknowledged row.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use scp_model::{
    Epoch, Fact, NodeId, Op, ResourceId, Timestamp, Unit,
    database::{Backup, DatabaseStatus, Engine, Position},
    fact::{MemberFact, MemberRun},
    followers::{Asked, Followers, Look, News, ReplicationSpec},
    op::{EnsureMember, Role},
};

/// All hosts see the same: a member is reached whenever its server is on.
#[derive(Clone, Default)]
pub struct Databases(Arc<Mutex<Things>>);

#[derive(Default)]
struct Things {
    members: BTreeMap<(NodeId, ResourceId), Member>,
    acknowledged: BTreeMap<ResourceId, BTreeSet<u64>>,
    rows: u64,
    /// The first promise that was broken.
    broken: Option<String>,
}

struct Member {
    order: EnsureMember,
    /// Its engine runs, as it was ordered last.
    is_running: bool,
    /// It takes writes.
    is_primary: bool,
    /// It was the primary when its database went to the trash, and has had no other role since.
    is_dormant_primary: bool,
    is_made: bool,
    timeline: u64,
    rows: Vec<u64>,
    /// Each takes half a second.
    looks: u64,
    followers: Followers,
    asked: Option<Asked>,
}

impl Databases {
    fn things(&self) -> std::sync::MutexGuard<'_, Things> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A promise that was broken, if one was.
    pub fn broken(&self) -> Option<String> {
        self.things().broken.clone()
    }

    /// The next primary is one of the confirmed members, so one of them has every acknowledged row. Those that are confirmed
    /// together with the choice of a primary all have.
    pub fn misjudged(&self, database: ResourceId, status: &DatabaseStatus) -> Option<String> {
        let things = self.things();
        // Who has it has those before it.
        let last = things.acknowledged.get(&database)?.last()?;
        let member = |node: NodeId| things.members.get(&(node, database));
        let lacks = |node: &NodeId| member(*node).is_none_or(|it| it.rows.binary_search(last).is_err());
        let laggard = status.confirmed().find(lacks)?;
        let is_newly_chosen = |chosen: &Member| !chosen.is_primary && !chosen.is_dormant_primary;
        if status.primary.and_then(member).is_some_and(is_newly_chosen) {
            return Some(format!(
                "a member is confirmed without row {last}: database {database} on {laggard}"
            ));
        }
        let all_lack = status.confirmed().all(|node| lacks(&node));
        all_lack.then(|| format!("no confirmed member has acknowledged row {last} of database {database}"))
    }

    pub fn epoch_of_member(&self, me: NodeId, database: ResourceId) -> Option<Epoch> {
        self.things().members.get(&(me, database)).map(|member| member.order.epoch)
    }

    /// Engines end; what is on disks stays.
    pub fn power_off(&self, me: NodeId) {
        let mut things = self.things();
        let members = things.members.iter_mut().filter(|((node, _), _)| *node == me);
        members.for_each(|(_, member)| member.is_running = false);
    }

    pub fn carry_out(&self, me: NodeId, op: &Op) -> Vec<Fact> {
        let mut things = self.things();
        match op {
            Op::EnsureMember(order) => {
                let key = (me, order.database);
                let fresh = || Member {
                    order: (**order).clone(),
                    is_running: true,
                    is_primary: false,
                    is_dormant_primary: false,
                    is_made: false,
                    timeline: 0,
                    rows: Vec::new(),
                    looks: 0,
                    followers: Followers::default(),
                    asked: None,
                };
                let member = things.members.entry(key).or_insert_with(fresh);
                if member.order.epoch != order.epoch {
                    *member = fresh();
                }
                (member.order, member.is_running) = ((**order).clone(), true);
                things.look(key).into_iter().collect()
            }
            Op::RemoveUnit { unit: Unit::Member(database), .. } => {
                things.members.remove(&(me, *database));
                vec![Fact::UnitGone { unit: Unit::Member(*database) }]
            }
            _ => unreachable!("an op on a database was expected, and not {op:?}"),
        }
    }

    /// Everything of a host; clients go on writing.
    pub fn observe(&self, me: NodeId) -> Vec<Fact> {
        let mut things = self.things();
        let members: Vec<(NodeId, ResourceId)> =
            things.members.keys().filter(|(node, _)| *node == me).copied().collect();
        let facts = members.into_iter().filter_map(|key| things.look(key));
        let engine = Fact::Engine { engine: Engine::Postgres, version: "15".into() };
        facts.collect::<Vec<_>>().into_iter().chain([engine]).collect()
    }
}

impl Things {
    fn look(&mut self, key: (NodeId, ResourceId)) -> Option<Fact> {
        let (me, database) = key;
        let member = self.members.get_mut(&key)?;
        let order = member.order.clone();
        member.is_dormant_primary &= matches!(order.role, Role::Dormant | Role::Primary { .. });
        let run = match (&order.role, member.is_running) {
            (Role::Dormant, true) => {
                member.is_dormant_primary |= std::mem::take(&mut member.is_primary);
                MemberRun::Starting
            }
            (_, false) => MemberRun::Starting,
            (Role::Primary { is_new, acks, confirmed, others, may_be_alone }, true) => {
                if !member.is_made && !is_new {
                    MemberRun::Failing("its data is gone".into())
                } else {
                    self.begin(key);
                    let (revision, may_be_alone) = (order.revision, *may_be_alone);
                    self.write(key, &ReplicationSpec { revision, acks, confirmed, others, may_be_alone })
                }
            }
            (Role::Replica { of, .. }, true) => {
                let followed = self.follow((*of, database), key);
                let position = self.position(key);
                if followed { MemberRun::Following(position) } else { MemberRun::Starting }
            }
            (Role::Halted, true) => {
                let member = self.members.get_mut(&key).expect("it was found above");
                member.is_primary = false;
                if member.is_made { MemberRun::Halted(self.position(key)) } else { MemberRun::Starting }
            }
        };
        let (epoch, generation) = (order.epoch, order.generation);
        // Of an engine that ended with its server nothing is known but that it was here.
        let revision = if self.members[&(me, database)].is_running { order.revision } else { 0 };
        let (sequence, health) = Default::default();
        Some(Fact::Member(MemberFact { database, epoch, generation, revision, run, sequence, health }))
    }

    fn position(&self, key: (NodeId, ResourceId)) -> Position {
        let member = &self.members[&key];
        Position { timeline: member.timeline, offset: member.rows.len() as u64 }
    }

    /// It takes writes from now on, if it did not.
    fn begin(&mut self, key: (NodeId, ResourceId)) {
        let newest = self.members.iter().filter(|((_, of), _)| *of == key.1).map(|(_, it)| it.timeline).max();
        let member = self.members.get_mut(&key).expect("whoever begins was found");
        if member.is_primary {
            return;
        }
        (member.is_primary, member.is_made) = (true, true);
        member.followers.begin_anew();
        member.asked = None;
        member.timeline = newest.unwrap_or(0) + 1;
        let known: BTreeSet<u64> = member.rows.iter().copied().collect();
        let acknowledged = self.acknowledged.entry(key.1).or_default();
        let lost = acknowledged.difference(&known).count();
        if lost > 0 && self.broken.is_none() {
            let revision = member.order.revision;
            self.broken = Some(format!(
                "{lost} acknowledged rows of database {} are lost at revision {revision}",
                key.1
            ));
        }
    }

    /// One row, to all who follow. What the primary says of them.
    fn write(&mut self, key: (NodeId, ResourceId), wanted: &ReplicationSpec<'_>) -> MemberRun {
        self.rows += 1;
        let row = self.rows;
        let connected = |node: &&NodeId| self.is_following(key, (**node, key.1));
        let here: BTreeSet<NodeId> = wanted.others.iter().filter(connected).copied().collect();
        for node in &here {
            self.follow(key, (*node, key.1));
        }
        self.members.get_mut(&key).expect("whoever writes was found").rows.push(row);
        // Now and then one of them is behind by this row.
        let is_quick = |node: &&NodeId| !(row + node.0).is_multiple_of(3);
        let quick: BTreeSet<NodeId> = here.iter().filter(is_quick).copied().collect();
        quick.iter().for_each(|node| {
            self.follow(key, (*node, key.1));
        });
        let member = self.members.get_mut(&key).expect("whoever writes was found");
        let (position, now) = (member.rows.len() as u64, Timestamp(member.looks * 500));
        member.looks += 1;
        let at = |node: &NodeId| (*node, if quick.contains(node) { position } else { position - 1 });
        let look = Look { now, position, followers: here.iter().map(at).collect() };
        if let Some(asked) = member.followers.ask(wanted, &look) {
            member.asked = Some(asked.clone());
            member.followers.record_applied(asked, now);
        }
        let News { level, lost } = member.followers.news(wanted, &look);
        let is_safe = match &member.asked {
            None => false,
            Some(Asked::Nobody) => true,
            Some(Asked::AnyOf(asked)) => !asked.is_disjoint(&quick),
        };
        if is_safe {
            self.acknowledged.entry(key.1).or_default().insert(row);
        }
        let settled = self.members[&key].order.generation;
        MemberRun::Serving { settled, warning: None, level, lost, backup: Backup::default() }
    }

    fn is_following(&self, from: (NodeId, ResourceId), to: (NodeId, ResourceId)) -> bool {
        let leads = self.members.get(&from).is_some_and(|it| it.is_running && it.is_primary);
        let follows = |role: &Role| matches!(role, Role::Replica { of, .. } if *of == from.0);
        leads && self.members.get(&to).is_some_and(|it| it.is_running && follows(&it.order.role))
    }

    /// Whether the second has everything of the first now.
    fn follow(&mut self, from: (NodeId, ResourceId), to: (NodeId, ResourceId)) -> bool {
        if !self.is_following(from, to) {
            return false;
        }
        let (rows, timeline) = (self.members[&from].rows.clone(), self.members[&from].timeline);
        let replica = self.members.get_mut(&to).expect("whoever follows is there");
        (replica.rows, replica.timeline) = (rows, timeline);
        (replica.is_made, replica.is_primary) = (true, false);
        true
    }
}
