//! The steps of a shutdown on one node. Each can be repeated, and none removes data. The caller enforces the deadlines.

use std::time::Duration;

use futures::future::join_all;
use scp_model::{
    Fact, Op, Unit,
    app::{InstanceKey, order::InstanceRun, status::Job},
    fact::RunState,
};
use scp_vm::Driver;
use tokio::time::{Instant, sleep, timeout};

use super::POLL_INTERVAL;
use crate::{
    consensus::proposer::Proposer,
    workloads::{apps::InstanceDriver, chunks::Engines},
};

/// Maximum number of passes over the guests. If libvirtd fails this often, the shutdown continues without it.
const GUEST_PASSES_MAX: u32 = 20;
/// Time that tasks get to finish, which is enough for most cron jobs and release commands.
const TASKS_WITHIN: Duration = Duration::from_secs(60);

pub(super) struct Node {
    pub(super) proposer: Proposer,
    pub(super) engines: Engines,
}

pub(super) fn ms_until(deadline: Instant) -> u64 {
    u64::try_from((deadline - Instant::now()).as_millis()).unwrap_or(u64::MAX)
}

impl Node {
    async fn execute(&self, ops: Vec<Op>) {
        let running: Vec<_> = ops.iter().map(|op| self.engines.driver.carry_out(op)).collect();
        for error in join_all(running).await.into_iter().filter_map(Result::err) {
            tracing::warn!(%error, "a step of the shutdown failed");
        }
    }

    /// Stops all guests. The driver records these stops as requested, so the guests start again later
    /// regardless of their restart policy. Repeated passes catch guests that were just starting.
    pub(super) async fn stop_guests(&self, deadline: Instant) {
        for pass in 0..GUEST_PASSES_MAX {
            let state = self.proposer.published.state();
            let stop = |fact: Fact| {
                let Fact::Vm(guest) = fact else { return None };
                if !matches!(guest.run, RunState::Running | RunState::Paused) {
                    return None;
                }

                let timeout_ms = 1000 * u64::from(state.shutdown_timeout_s(guest.vm));
                Some(Op::StopVm {
                    vm: guest.vm,
                    epoch: guest.epoch,
                    generation: guest.generation,
                    grace_ms: ms_until(deadline).min(timeout_ms),
                    reaction_ms: None,
                })
            };

            if let Ok(facts) = self.engines.hypervisor.observe().await {
                let stops: Vec<Op> = facts.into_iter().filter_map(stop).collect();
                if stops.is_empty() && pass > 0 {
                    return;
                }
                self.execute(stops).await;
            }

            sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops web instances and builds, and waits for tasks to finish. Tasks are not removed, because that
    /// would delete the local records that keep them from running twice.
    pub(super) async fn stop_instances(&self) {
        let state = self.proposer.published.state();
        let can_repeat = |key: &InstanceKey| {
            state.instance(*key).is_some_and(|instance| matches!(instance.job, Job::Web(_) | Job::Build))
        };
        let remove = |key: InstanceKey| Op::RemoveUnit { unit: Unit::Instance(key), epoch: key.epoch };
        let all_ended = async {
            loop {
                let running = self.running_instances().await;
                if running.is_empty() {
                    return;
                }
                let removals = running.into_iter().filter(can_repeat).map(remove).collect();
                self.execute(removals).await;
                sleep(POLL_INTERVAL).await;
            }
        };

        if timeout(TASKS_WITHIN, all_ended).await.is_err() {
            tracing::warn!("the shutdown interrupts tasks of applications");
        }
    }

    async fn running_instances(&self) -> Vec<InstanceKey> {
        let Some(apps) = self.engines.apps.clone() else { return Vec::new() };
        let facts = InstanceDriver(apps).observe().await.unwrap_or_default();

        let mut running = Vec::new();
        for fact in facts {
            if let Fact::Instance(instance) = fact
                && !matches!(instance.run, InstanceRun::Succeeded | InstanceRun::Failed { .. })
            {
                running.push(instance.key);
            }
        }
        running
    }

    /// Stops storage. Closing a head first stops its share or iSCSI target, and leaves its replicas
    /// identical, so they need no resync.
    pub(super) async fn stop_storage(&self) {
        let state = self.proposer.published.state();
        let me = self.proposer.me();
        let close = |unit| match unit {
            Unit::Head(_) => Some(Op::RemoveUnit { unit, epoch: state.grant(unit, me)? }),
            Unit::Vm(_) | Unit::Replica(_) | Unit::Member(_) | Unit::Instance(_) => None,
        };
        let heads = state.units_on(me).filter_map(close).collect();

        let databases = async {
            if let Some(databases) = &self.engines.databases
                && let Err(error) = databases.stop_all().await
            {
                tracing::warn!(%error, "a step of the shutdown failed");
            }
        };

        let mounts = async {
            if let Some(apps) = &self.engines.apps {
                apps.unmount_shares().await;
            }
        };
        tokio::join!(databases, mounts, self.execute(heads));
    }
}
