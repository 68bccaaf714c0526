//! What is on the servers: guests, heads, replicas, and the steps of libvirt's migration. A guest's memory and its disk each hold
//! the number of its last write.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    Epoch, Fact, NodeId, Op, ResourceId, Unit,
    fact::{HeadFact, HeadRun, HeadSync, ReplicaFact, RunState, VmFact},
    node::processor::{GuestCpu, Processor},
    op::{EnsureHead, EnsureVm},
    vm::migration::{MigrationFact, MigrationOp, MigrationRun, SendVm},
    volume::Contents,
};

use super::{IMAGE, VM};

#[derive(Debug, Clone)]
struct Guest {
    fact: VmFact,
    /// The guest's boot number, which a migration preserves.
    boot: u64,
    /// The last write in the guest's memory; `None` until it has read its disk.
    memory: Option<u64>,
    is_whole: bool,
}

#[derive(Debug)]
struct Head {
    order: EnsureHead,
    ended: Option<HeadRun>,
    has_opened: bool,
    /// Only a record of the head's epoch is left, so that the head never runs again.
    is_removed: bool,
    /// Replicas that the head's current configuration lists as stale, but that the head has resynced and writes to.
    level: BTreeSet<NodeId>,
}

#[derive(Debug)]
struct Replica {
    fact: ReplicaFact,
    newest_head: Epoch,
    writes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Begun,
    Copying,
    /// The source is paused, and the destination has its last state.
    Copied,
    /// The transfer is complete: the destination keeps the guest even if the migration stream breaks.
    Finished,
}

#[derive(Debug, Default)]
pub(super) struct Machine {
    pub(super) is_off: bool,
    /// Ops on VMs do not return.
    pub(super) is_hypervisor_hung: bool,
    pub(super) events: Vec<Fact>,
    guest: Option<Guest>,
    head: Option<Head>,
    replica: Option<Replica>,
    offer: Option<Epoch>,
    sending: Option<(SendVm, Stage)>,
    /// The last migration's outcome, which exists only in `scpd`'s memory.
    outcome: Option<MigrationFact>,
    /// The epoch of the last attempt to send the guest, which is stored on disk.
    sent_in: Option<Epoch>,
}

#[derive(Debug, Default)]
pub(super) struct Machines {
    pub(super) all: BTreeMap<NodeId, Machine>,
    pub(super) acknowledged: u64,
    pub(super) boots: u64,
    /// Whether the last head that opened the volume ended without closing it.
    is_unclosed: bool,
    pub(super) broken: Option<String>,
}

fn migration(epoch: Epoch, run: MigrationRun) -> MigrationFact {
    MigrationFact { vm: VM, epoch, run }
}

impl Machine {
    fn set_run(&mut self, run: RunState) {
        if let Some(guest) = &mut self.guest {
            (guest.fact.run, guest.fact.is_held) = (run, run == RunState::Paused);
            self.events.push(Fact::Vm(guest.fact.clone()));
        }
    }

    fn run(&self) -> Option<RunState> {
        self.guest.as_ref().map(|guest| guest.fact.run)
    }

    pub(super) fn is_running(&self) -> bool {
        self.run() == Some(RunState::Running)
    }

    pub(super) fn crash_guest(&mut self) {
        if matches!(self.run(), Some(RunState::Running | RunState::Paused)) {
            self.set_run(RunState::Crashed);
        }
    }

    pub(super) fn kill_head(&mut self) {
        self.head.take_if(|head| head.order.is_waiting());
        if let Some(head) = self.head.as_mut().filter(|head| head.ended.is_none()) {
            head.ended = Some(HeadRun::Lost);
            self.events.push(Fact::Head(HeadFact {
                volume: head.order.volume,
                epoch: head.order.epoch,
                run: HeadRun::Lost,
            }));
        }
    }

    /// Kills `scpd`. A source guest that was paused for the migration's final memory copy stays paused.
    pub(super) fn end_scpd(&mut self) {
        (self.sending, self.outcome) = (None, None);
        self.events.clear();
    }

    pub(super) fn cut_power(&mut self) {
        self.crash_guest();
        self.kill_head();
        self.end_scpd();
        self.replica.iter_mut().for_each(|it| (it.fact.serves, it.fact.is_running) = (None, false));
        (self.is_off, self.offer) = (true, None);
    }

    fn end_sending(&mut self, run: MigrationRun) {
        if let Some((send, _)) = self.sending.take() {
            self.outcome = Some(migration(send.epoch, run));
            self.events.extend(self.outcome.clone().map(Fact::Migration));
        }
    }

    fn define(&mut self, order: &EnsureVm) {
        let fact = VmFact {
            reboots: order.reboots,
            cpu: order.devices.cpu.as_ref().map(GuestCpu::fingerprint),
            ..VmFact::new(VM, order.epoch, order.generation, RunState::Stopped)
        };
        self.guest = Some(Guest { fact, boot: 0, memory: None, is_whole: false });
    }

    fn guest_fact(&self) -> Fact {
        self.guest.as_ref().map_or(Fact::VmGone { vm: VM }, |guest| Fact::Vm(guest.fact.clone()))
    }
}

impl Machines {
    pub(super) fn on(&mut self, node: NodeId) -> &mut Machine {
        self.all.entry(node).or_default()
    }

    fn ensure(&mut self, holds: bool, otherwise: &str) {
        if !holds {
            self.broken.get_or_insert_with(|| otherwise.into());
        }
    }

    pub(super) fn observe(&mut self, me: NodeId) -> Vec<Fact> {
        let head = self.shown_head(me);
        let machine = self.on(me);
        let replica = machine.replica.as_ref().map(|replica| Fact::Replica(replica.fact));
        let always =
            [machine.guest_fact(), Fact::ImageHeld { image: IMAGE }, Fact::Processor(Processor::default())];
        always
            .into_iter()
            .chain(head)
            .chain(replica)
            .chain(machine.outcome.clone().map(Fact::Migration))
            .collect()
    }

    /// Executes an op. Returns `None` if it is fenced.
    pub(super) fn carry_out(&mut self, me: NodeId, op: &Op) -> Option<Vec<Fact>> {
        match op {
            Op::EnsureImage(_) | Op::RemoveImage { .. } => Some(vec![Fact::ImageHeld { image: IMAGE }]),
            Op::EnsureReplica(order) => {
                let fact = ReplicaFact {
                    volume: order.volume,
                    epoch: order.epoch,
                    serves: order.serves.map(|head| head.epoch),
                    size_mib: order.size_mib,
                    is_running: true,
                    defect: None,
                    accepted: None,
                    file: Default::default(),
                };

                let before = self.on(me).replica.as_ref().filter(|replica| replica.fact.epoch == order.epoch);
                let (newest, writes) = before.map_or((Epoch(0), 0), |it| (it.newest_head, it.writes));
                let newest_head = Some(fact.serves.unwrap_or(newest)).filter(|head| *head >= newest)?;
                self.on(me).replica = Some(Replica { fact, newest_head, writes });
                Some(vec![Fact::Replica(fact)])
            }
            Op::RemoveUnit { unit: unit @ Unit::Replica(_), epoch } => {
                self.on(me).replica.take_if(|replica| replica.fact.epoch <= *epoch);
                Some(vec![Fact::UnitGone { unit: *unit }])
            }
            Op::EnsureHead(order) => self.ensure_head(me, order),
            Op::RemoveUnit { unit: Unit::Head(volume), epoch } => self.remove_head(me, *volume, *epoch),
            Op::Migrate(op) => Some(self.migrate(me, op)),
            op => self.on_guest(me, op),
        }
    }

    fn on_guest(&mut self, me: NodeId, op: &Op) -> Option<Vec<Fact>> {
        self.cut_stream(me);
        let boot = self.boots + 1;

        let machine = self.on(me);
        let here = machine.guest.as_ref().map(|guest| guest.fact.epoch);
        match op {
            Op::EnsureVm(order) if here <= Some(order.epoch) => {
                let is_active = matches!(machine.run(), Some(RunState::Running | RunState::Paused));
                if !is_active || here != Some(order.epoch) {
                    machine.define(order);
                    machine.guest.iter_mut().for_each(|guest| (guest.boot, guest.is_whole) = (boot, true));
                    self.boots = boot;
                }

                let machine = self.on(me);
                machine.guest.iter_mut().for_each(|guest| guest.fact.generation = order.generation);
                machine.offer = None;
                machine.set_run(if order.is_paused { RunState::Paused } else { RunState::Running });
            }
            Op::StopVm { epoch, .. } if here <= Some(*epoch) => machine.set_run(RunState::Stopped),
            Op::RemoveVm { epoch, .. } if here <= Some(*epoch) => {
                (machine.guest, machine.offer) = (None, None)
            }
            _ => return None,
        }

        Some(vec![self.on(me).guest_fact()])
    }

    fn migrate(&mut self, me: NodeId, op: &MigrationOp) -> Vec<Fact> {
        let epoch = op.key().1;
        let run = match op {
            MigrationOp::Receive { order, .. } => {
                if self.on(me).offer.replace(epoch) != Some(epoch) {
                    self.on(me).define(order);
                }
                MigrationRun::Receiving
            }
            MigrationOp::Abort { .. } => {
                self.cut_stream(me);
                MigrationRun::Aborted
            }
            MigrationOp::Send(send) => {
                if self.on(me).outcome.as_ref().is_none_or(|known| known.epoch != epoch) {
                    self.cut_stream(me);
                    let machine = self.on(me);
                    let is_first = machine.sent_in.replace(epoch) != Some(epoch);
                    machine.sending = is_first.then_some((*send, Stage::Begun));

                    let run = if is_first {
                        MigrationRun::Sending
                    } else {
                        MigrationRun::Failed("restarted".into())
                    };
                    machine.outcome = Some(migration(epoch, run));
                }
                return self.on(me).outcome.iter().cloned().map(Fact::Migration).collect();
            }
        };

        vec![Fact::Migration(migration(epoch, run)), self.on(me).guest_fact()]
    }

    /// Breaks the migration stream, after which libvirt resumes the source guest. A destination that has
    /// received everything keeps its copy of the guest, which is outdated from then on.
    pub(super) fn cut_stream(&mut self, me: NodeId) {
        let Some((send, stage)) = self.on(me).sending else { return };
        if stage >= Stage::Copied && self.on(me).run() == Some(RunState::Paused) {
            self.on(me).set_run(RunState::Running);
        }
        if stage < Stage::Finished && self.on(send.to).offer == Some(send.epoch) {
            self.on(send.to).set_run(RunState::Stopped);
        }
        self.on(me).end_sending(MigrationRun::Failed("the stream was cut".into()));
    }

    /// Advances this node's outgoing migration by one step.
    pub(super) fn transfer(&mut self, me: NodeId) {
        let Some((send, stage)) = self.on(me).sending else { return };

        let is_active = |guest: &Guest| matches!(guest.fact.run, RunState::Running | RunState::Paused);
        let source = self.on(me).guest.clone().filter(is_active);
        let to = self.on(send.to);
        let is_there = to.offer == Some(send.epoch) && !to.is_hypervisor_hung;
        let arrival =
            to.guest.as_mut().filter(|guest| is_there && is_active(guest) == (stage > Stage::Begun));
        let Some((source, arrival)) = source.zip(arrival) else { return self.cut_stream(me) };

        let next = match stage {
            Stage::Begun => {
                (arrival.boot, arrival.fact.is_migrated) = (source.boot, true);
                to.set_run(RunState::Paused);
                Stage::Copying
            }
            Stage::Copying => {
                (arrival.memory, arrival.is_whole) = (source.memory, true);
                self.on(me).set_run(RunState::Paused);
                Stage::Copied
            }
            Stage::Copied => Stage::Finished,
            Stage::Finished => {
                self.on(me).set_run(RunState::Stopped);
                return self.on(me).end_sending(MigrationRun::Sent);
            }
        };
        self.on(me).sending = Some((send, next));
    }

    fn ensure_head(&mut self, me: NodeId, order: &EnsureHead) -> Option<Vec<Fact>> {
        match &mut self.on(me).head {
            Some(head) if head.order.epoch > order.epoch => return None,
            Some(head) if head.order.epoch == order.epoch => {
                if order.revision > head.order.revision {
                    head.order = order.clone();
                    head.level.clear();
                }
            }
            head => {
                *head = Some(Head {
                    order: order.clone(),
                    ended: None,
                    has_opened: false,
                    is_removed: false,
                    level: BTreeSet::new(),
                })
            }
        }
        Some(self.head_fact(me).map(Fact::Head).into_iter().collect())
    }

    fn remove_head(&mut self, me: NodeId, volume: ResourceId, epoch: Epoch) -> Option<Vec<Fact>> {
        let gone = vec![Fact::UnitGone { unit: Unit::Head(volume) }];
        let Some(fact) = self.head_fact(me) else { return Some(gone) };
        if fact.epoch > epoch {
            return None;
        }

        self.on(me).head.iter_mut().for_each(|head| head.is_removed = true);
        let can_close = matches!(&fact.run, HeadRun::Running(sync) if sync.is_ready && sync.lost.is_empty());
        if !can_close && fact.run != HeadRun::Closed {
            self.on(me).kill_head();
            return Some(gone);
        }

        self.is_unclosed &= !can_close;
        self.on(me).head.iter_mut().for_each(|head| head.ended = Some(HeadRun::Closed));
        Some(vec![Fact::Head(HeadFact { run: HeadRun::Closed, ..fact })])
    }

    /// Returns the number of writes on the node's replica, or `None` if that replica does not serve this head.
    fn served(&self, order: &EnsureHead, node: NodeId) -> Option<u64> {
        let replica = self.all.get(&node)?.replica.as_ref()?;
        let is_meant = replica.fact.epoch == order.replicas.get(&node)?.epoch;
        (is_meant && replica.fact.serves == Some(order.epoch)).then_some(replica.writes)
    }

    /// The replicas that must have a write before it is acknowledged.
    fn required(head: &Head) -> BTreeSet<NodeId> {
        let in_sync =
            head.order.replicas.iter().filter(|(_, replica)| replica.is_in_sync).map(|(node, _)| *node);
        in_sync.chain(head.level.iter().copied()).collect()
    }

    fn shown_head(&self, me: NodeId) -> Option<Fact> {
        self.all.get(&me)?.head.as_ref().filter(|head| !head.is_removed)?;
        self.head_fact(me).map(Fact::Head)
    }

    fn head_fact(&self, me: NodeId) -> Option<HeadFact> {
        let head = self.all.get(&me)?.head.as_ref()?;
        let (order, required) = (&head.order, Self::required(head));
        let is_away = |node: &NodeId| self.all[node].is_off || order.replicas[node].is_away;
        let is_lost = |node: &&NodeId| is_away(node) && self.served(order, **node).is_none();

        let sync = HeadSync {
            revision: order.revision,
            is_ready: head.has_opened && required.iter().all(|node| self.served(order, *node).is_some()),
            size_mib: order.size_mib,
            lost: required.iter().filter(is_lost).copied().collect(),
            level: head.level.clone(),
            ..HeadSync::default()
        };

        let run = if order.is_waiting() { HeadRun::Waiting } else { HeadRun::Running(sync) };
        Some(HeadFact { volume: order.volume, epoch: order.epoch, run: head.ended.clone().unwrap_or(run) })
    }

    /// Runs one step of this node's head: it opens the volume and resyncs replicas, and its guest writes once.
    pub(super) fn work(&mut self, me: NodeId) {
        self.write(me);
        let news = self.shown_head(me);
        self.on(me).events.extend(news);

        let running: Vec<&Guest> =
            self.all.values().filter(|it| it.is_running()).flat_map(|it| &it.guest).collect();
        let boots: BTreeSet<u64> = running.iter().map(|guest| guest.boot).collect();
        let (is_single, is_whole) =
            (boots.len() == running.len(), running.iter().all(|guest| guest.is_whole));
        self.ensure(is_whole, "a guest runs with a part of its memory");
        self.ensure(is_single, "one guest runs on two servers");
    }

    fn write(&mut self, me: NodeId) -> Option<()> {
        let head =
            self.all[&me].head.as_ref().filter(|head| head.ended.is_none() && !head.order.is_waiting())?;
        let (order, has_opened, mut required) = (head.order.clone(), head.has_opened, Self::required(head));
        let found: BTreeSet<u64> =
            required.iter().map(|node| self.served(&order, *node)).collect::<Option<_>>()?;
        self.ensure(found == [self.acknowledged].into(), "a replica in sync lacks an acknowledged write");

        if !has_opened {
            let is_true = order.opened_as != Some(Contents::Equal) || !self.is_unclosed;
            self.ensure(is_true, "replicas count as equal, and their last head was not closed");
            self.is_unclosed = true;
        }

        let stale = order
            .replicas
            .keys()
            .filter(|node| !required.contains(node) && self.served(&order, **node).is_some());
        let stale: Vec<NodeId> = stale.copied().collect();
        required.extend(&stale);

        let (acknowledged, machine) = (self.acknowledged, self.on(me));
        machine.head.iter_mut().for_each(|head| head.has_opened = true);
        machine.head.iter_mut().for_each(|head| head.level.extend(&stale));
        if let Some(guest) = machine.guest.as_mut().filter(|guest| guest.fact.run == RunState::Running) {
            let believes = guest.memory.replace(acknowledged + 1).unwrap_or(acknowledged);
            self.ensure(
                believes == acknowledged,
                "a guest continues with memory that is older than its disk",
            );
            self.acknowledged += 1;
        }

        let writes = self.acknowledged;
        for node in required {
            self.on(node).replica.iter_mut().for_each(|replica| replica.writes = writes);
        }

        Some(())
    }
}
