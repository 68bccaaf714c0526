//! Moves VMs live off nodes that they must leave, and cancels migrations that are overdue -> `MigrateVm`.
//!
//! A node sends one guest at a time: two would share its link, and each would be paused for longer. After
//! [`LIVE_TRIES`] failures, and whenever no node can continue the guest, the VM is shut down and started elsewhere.

use scp_model::{
    Command, NodeId, texts,
    vm::{
        Vm,
        migration::{MigrateVm, MigrationStep},
    },
};

use crate::{Round, board::Board};

/// Number of live migration attempts. The second goes to another node, if there is one.
const LIVE_TRIES: u32 = 2;

/// How a VM leaves a node that is up.
pub(crate) enum Way {
    Live(NodeId),
    /// A migration is in progress, of this VM or of another one of its node.
    Wait,
    Restart,
}

/// Decides how a VM leaves its node. `is_sending` means that the node already has a migration in progress.
pub(crate) fn way<'a>(round: &Round<'a>, board: &mut Board<'a>, vm: &'a Vm, is_sending: bool) -> Way {
    let state = round.state;
    let last = vm.control.migration.as_deref();
    if last.is_some_and(|migration| migration.is_before_handover()) {
        return Way::Wait;
    }

    let failures = state.failed_migrations(vm, round.view.now);
    let has_tries = failures < LIVE_TRIES || scp_mutant::on("migration-retried-forever");
    if !has_tries || state.why_not_live(vm).is_some() {
        return Way::Restart;
    }

    let is_unfit = |id: NodeId| {
        let node = state.nodes.get(&id);
        round.is_suspected(id) || node.is_none_or(|node| state.why_not_live_on(vm, node).is_some())
    };

    let failed = if failures > 0 { last.map(|migration| migration.to) } else { None };
    let untried = board.best(vm, |node| is_unfit(node) || Some(node) == failed);
    match untried.or_else(|| board.best(vm, is_unfit)) {
        None => Way::Restart,
        Some(_) if is_sending || last.is_some_and(|migration| migration.is_in_progress()) => Way::Wait,
        Some(node) => Way::Live(node),
    }
}

pub(crate) fn begin(vm: &Vm, to: NodeId) -> Command {
    Command::MigrateVm(MigrateVm::new(vm.id, MigrationStep::Begin { to }))
}

/// Cancels overdue migrations, because a node can hang without being down.
pub(crate) fn cancel_overdue(round: &Round<'_>) -> Vec<Command> {
    let is_due = |deadline| deadline <= round.view.now && !scp_mutant::on("migration-never-overdue");
    let overdue = round.state.migrations().filter(|(_, migration)| migration.deadline().is_some_and(is_due));
    overdue
        .map(|(vm, migration)| {
            let why = texts::took_too_long();
            let codes = round.state.storable_codes(Some(why.as_str()), &why.codes());
            let step = MigrationStep::Cancel { epoch: migration.epoch, why: why.into() };
            Command::MigrateVm(MigrateVm { vm: vm.id, step, codes })
        })
        .collect()
}
