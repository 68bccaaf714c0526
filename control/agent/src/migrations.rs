//! Both ends of a live migration.
//!
//! ```text
//!  destination   waiting heads, Receive ─▶ Ready                       resume ─▶ Arrived
//!  source                                    Send ─▶ sent ─▶ close the heads ─▶ HandOver
//! ```
//! While a VM is being migrated, its source neither starts nor resumes it: only this module acts on it. A failure is reported,
//! the state ends the migration, and the VM is then reconciled as any other.

use std::collections::BTreeSet;

use scp_model::{
    Epoch, Op, Report, ResourceId, Unit,
    fact::{HeadRun, RunState, VmFact},
    node::processor::{GuestCpu, Processor},
    op::{EnsureHead, OpSubject},
    vm::{
        Vm,
        migration::{Migration, MigrationOp, MigrationPhase, MigrationReport, MigrationRun, SendVm},
    },
};

use crate::{report, round::Round, vm};

/// Maximum number of attempts of a migration op.
const TRIES: u32 = 3;

impl<'a> Round<'a> {
    pub(crate) fn migrations(&mut self) {
        let state = self.state;
        let world = self.world;

        let known = state.nodes.get(&self.me).and_then(|node| node.processor.as_deref());
        if let Some(processor) = world.processor.as_ref().filter(|processor| Some(*processor) != known) {
            self.queue_report(Report::Processor(processor.clone()));
        }

        for (&(vm, epoch), run) in &world.migrations {
            let is_over = state.migration_of(vm).is_none_or(|migration| migration.epoch != epoch);
            if is_over && *run == MigrationRun::Sending {
                self.ask(Op::Migrate(Box::new(MigrationOp::Abort { vm, epoch })));
            }
        }

        for (vm, migration) in state.migrations() {
            if migration.from == self.me && migration.phase == MigrationPhase::Copying {
                self.send(vm, migration);
            } else if migration.to == self.me && self.may_serve {
                self.receive(vm, migration);
            }
        }
    }

    /// Whether a migration controls the VM, so that no other op may act on it.
    pub(crate) fn is_departing(&self, vm: &Vm) -> bool {
        let is_sending =
            |((id, _), run): (&(_, Epoch), &MigrationRun)| *id == vm.id && *run == MigrationRun::Sending;
        let is_copying = vm.migration().is_some_and(|migration| migration.phase == MigrationPhase::Copying);
        (is_copying || self.world.migrations.iter().any(is_sending))
            && !scp_mutant::on("departing-guest-restarted")
    }

    /// Whether the VM that uses this volume has been sent to its migration's destination. The volume's head
    /// is then closed for the hand-over, and must not be replaced.
    pub(crate) fn has_sent_guest_of(&self, volume: ResourceId) -> bool {
        let Some(vm) = self.guest_of(Unit::Head(volume)) else { return false };
        let run = self
            .state
            .migration_of(vm)
            .and_then(|migration| self.world.migrations.get(&(vm, migration.epoch)));
        run == Some(&MigrationRun::Sent)
    }

    fn report_migration(&mut self, vm: &Vm, migration: &Migration, report: MigrationReport) {
        self.queue_report(Report::Migration { vm: vm.id, epoch: migration.epoch, report });
    }

    /// Requests the op, or fails the migration if the op has failed too often.
    fn ask_or_fail(&mut self, vm: &Vm, migration: &Migration, op: Op) {
        let pace = self.memory.pace_of(&op).filter(|pace| pace.attempts >= TRIES);
        if let Some(why) = pace.and_then(|pace| Some(pace.failure.as_ref()?.message.clone())) {
            self.report_migration(vm, migration, MigrationReport::Failed(report::message(why)));
        }
        self.ask(op);
    }

    fn send(&mut self, vm: &Vm, migration: &Migration) {
        match self.world.migrations.get(&(vm.id, migration.epoch)) {
            Some(MigrationRun::Sending) if scp_mutant::on("handed-over-while-copying") => {
                self.report_migration(vm, migration, MigrationReport::HandOver { closed: BTreeSet::new() });
            }
            Some(MigrationRun::Sending) => {}
            Some(MigrationRun::Sent) => self.hand_over(vm, migration),
            Some(MigrationRun::Failed(why)) => {
                self.report_migration(vm, migration, MigrationReport::Failed(report::message(why.clone())));
            }
            None | Some(MigrationRun::Receiving | MigrationRun::Aborted) => {
                if !self.may_serve {
                    return;
                }
                let Some(placement) = vm.placement else { return };
                let Some(to) = self.state.nodes.get(&migration.to) else { return };

                let send = SendVm {
                    vm: vm.id,
                    instance: placement.epoch,
                    epoch: migration.epoch,
                    memory_mib: migration.takes.memory_mib,
                    to: to.id,
                    address: to.profile.mesh_address,
                };
                self.ask_or_fail(vm, migration, Op::Migrate(Box::new(MigrationOp::Send(send))));
            }
        }
    }

    fn hand_over(&mut self, vm: &Vm, migration: &Migration) {
        let mut closed = BTreeSet::new();
        let mut have_ended = true;
        for (volume, _) in self.state.volumes_of(vm.id) {
            let unit = Unit::Head(volume.id);
            let Some(epoch) = self.state.grant(unit, self.me) else { return };
            if !self.world.is_removed(unit, epoch) {
                have_ended = false;
                self.ask(Op::RemoveUnit { unit, epoch });
            } else if self.world.closed.get(&volume.id) == Some(&epoch) {
                closed.insert(volume.id);
            }
        }

        if have_ended {
            self.report_migration(vm, migration, MigrationReport::HandOver { closed });
        }
    }

    fn receive(&mut self, vm: &'a Vm, migration: &Migration) {
        if migration.phase != MigrationPhase::Preparing
            || self.hold.is_some()
            || self.is_removing(Unit::Vm(vm.id))
        {
            return;
        }
        let Ok(parts) = self.parts(vm, vm.control.cpu.as_deref().cloned()) else { return };

        let epoch = migration.epoch;
        let mut is_ready = true;
        for (volume, spec) in self.state.volumes_of(vm.id) {
            if self.world.heads.get(&(volume.id, epoch)).is_some_and(|head| head.run == HeadRun::Waiting) {
                continue;
            }
            is_ready = false;
            if !self.is_removing(Unit::Head(volume.id)) {
                let order = EnsureHead::waiting(volume.id, epoch, spec.size_mib);
                self.ask_or_fail(vm, migration, Op::EnsureHead(Box::new(order)));
            }
        }

        if !self.world.migrations.contains_key(&(vm.id, epoch)) {
            let receive = MigrationOp::Receive { order: vm::order(vm, epoch, parts), from: migration.from };
            self.ask_or_fail(vm, migration, Op::Migrate(Box::new(receive)));
        } else if is_ready {
            self.report_migration(vm, migration, MigrationReport::Ready);
        }
    }

    /// Reports that a VM has arrived on this node, which completes its live migration.
    pub(crate) fn report_arrival(&mut self, vm: &Vm, epoch: Epoch, fact: Option<&VmFact>) {
        let is_busy = self.memory.in_flight.contains_key(&OpSubject::Unit(Unit::Vm(vm.id)));
        if vm.is_resuming() && !is_busy {
            let is_same_guest = fact.is_some_and(|fact| fact.is_migrated);
            self.queue_report(Report::Arrived { vm: vm.id, epoch, is_same_guest });
        }
    }

    /// The CPU model of a guest that is running here, if it is known.
    pub(crate) fn cpu_of(&self, vm: &Vm, fact: &VmFact) -> Option<GuestCpu> {
        let fingerprint = fact.cpu?;
        let has_fingerprint = |cpu: &GuestCpu| cpu.fingerprint() == fingerprint;
        let known = vm.control.cpu.as_deref().filter(|cpu| has_fingerprint(cpu)).cloned();
        let host = || self.world.processor.as_ref().map(|processor| processor.host()).filter(has_fingerprint);
        known.or_else(host).or_else(|| self.state.cpu_on(self.me).filter(has_fingerprint))
    }

    /// The CPU model of a guest that starts now.
    pub(crate) fn cpu_to_start(&self) -> Option<GuestCpu> {
        let own = self.world.processor.as_ref()?;
        let is_reported = self.state.nodes.get(&self.me)?.processor.as_deref() == Some(own);
        if is_reported { self.state.cpu_on(self.me) } else { Some(self.unreported_cpu(own)) }
    }

    /// Computes a guest's CPU model from this node's observed processor. Used while the state does not have
    /// that information yet, for example after an update of QEMU.
    fn unreported_cpu(&self, own: &Processor) -> GuestCpu {
        let others =
            self.state.nodes.values().filter(|node| node.id != self.me && node.profile.compute.runs_vms());
        let others = others.filter_map(|node| node.processor.as_deref());
        if own.machine.is_some() { own.common(others) } else { own.host() }
    }

    pub(crate) fn report_cpu(&mut self, vm: &Vm, epoch: Epoch, fact: Option<&VmFact>) {
        let Some(fact) = fact.filter(|fact| fact.run == RunState::Running) else { return };
        let known = vm.control.cpu.as_deref();
        if fact.cpu == known.map(GuestCpu::fingerprint) {
            return;
        }

        let cpu = self.cpu_of(vm, fact);
        if cpu.as_ref() != known {
            self.queue_report(Report::GuestCpu { vm: vm.id, epoch, cpu });
        }
    }
}
