//! Places pending VMs -> `BindVm`.
//!
//! Placement filters the nodes ([`Board::obstacle`]), then picks the smallest [`Rank`](crate::rank::Rank). The longest-waiting
//! VMs come first. A VM that fits nowhere is skipped and blocks no other, so a large VM may wait
//! while small ones fill the gaps; `explain` suggests a remedy. There is no preemption and no
//! rebalancing of running VMs: moving a VM costs its owner a restart.
//!
//! A VM evacuated from a node that is up waits until that node confirms the removal
//! (`Round::may_bind`), so a drain never makes it run twice. An unresponsive node gets no VMs
//! while it is unclear whether the node is down.

use std::collections::BTreeSet;

use scp_model::{Command, Name, Resources, command::BindVm};

use crate::{Round, board::Board};

/// Binds at most `room` VMs to nodes, and records each binding on the board.
pub(crate) fn place<'a>(round: &Round<'a>, board: &mut Board<'a>, room: usize) -> Vec<Command> {
    let state = round.state;

    // Sizes that fit nowhere. Free capacity only shrinks during the round, so they need not be tried again.
    let mut unfit: BTreeSet<(Option<&Name>, Resources)> = BTreeSet::new();
    let mut commands = Vec::new();
    for vm in state.pending_vms() {
        if commands.len() == room {
            break;
        }

        let needs = (vm.spec.zone.as_ref(), state.needs(vm));
        if unfit.contains(&needs) || !round.may_bind(vm) {
            continue;
        }

        let is_in_no_group = vm.spec.anti_affinity.is_none() && vm.spec.affinity.is_none();
        match board.best(vm, |node| round.is_suspected(node)) {
            Some(node) => {
                board.bind(vm, node);
                commands.push(Command::BindVm(BindVm { vm: vm.id, node, basis: vm.generation }));
            }
            // Remember that this size fits nowhere, but only if no affinity or anti-affinity group and no
            // residency policy applies. Otherwise another VM of the same size might still fit.
            None if is_in_no_group && state.residency.projects.is_empty() => {
                unfit.insert(needs);
            }
            None => {}
        }
    }

    commands
}
