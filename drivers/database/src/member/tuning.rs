//! Applies the owner's settings to a member's engine, and finds out whether it has to restart for them or for new resources.
//! The state decides whose turn it is to restart.

use std::time::Duration;

use rustix::process::Pid;
use scp_host::process;
use scp_model::{
    database::settings::Settings,
    op::{EnsureMember, Role},
};
use tokio::{sync::watch, time::Instant};

use super::RunningMember;
use crate::engine::Engine;

/// Interval between checks for whether the engine needs a restart. They are periodic, because the settings
/// that a PostgreSQL replica needs also depend on its primary.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const STEADY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Tuning {
    pub(super) settings: watch::Sender<Settings>,
    /// The generation of the database's spec whose settings were applied last.
    pub(super) configured: u64,
    pub(super) needs_restart: bool,
    /// Why the settings cannot be applied.
    pub(super) error: Option<String>,
    /// The last attempt to apply the settings.
    checked: Option<Check>,
    has_other_limits: bool,
    /// Whether the engine answered the last check for a needed restart. An engine that has just restarted may not answer.
    is_certain: bool,
}

/// An attempt to apply one generation of the settings to one process of the engine.
#[derive(Clone, Copy)]
struct Check {
    pid: Pid,
    generation: u64,
    at: Instant,
}

impl RunningMember {
    /// Applies the settings to a running engine. A setting that it refuses is no reason to stop serving.
    pub(super) async fn tune(&mut self, engine: &dyn Engine, order: &EnsureMember) {
        if self.pace.is_steady()
            && self.tuning.checked.is_some_and(|check| check.at.elapsed() < STEADY_INTERVAL)
        {
            return;
        }
        let Some(pid) = self.site.as_ref().and_then(|site| process::find(&site.pid)) else { return };

        let checked =
            self.tuning.checked.filter(|check| check.pid == pid && check.generation == order.generation);
        if checked.is_some_and(|check| check.at.elapsed() < CHECK_INTERVAL) {
            return;
        }

        if checked.is_none() || self.tuning.error.is_some() {
            let sandbox = self.sandbox(order, self.current_site().programs.root);
            self.tuning.has_other_limits = self.place.sandboxes.has_other_limits(&sandbox);
            self.tuning.error = engine.apply_settings().await.err().map(|error| {
                format!("a setting is not applied: {error}. See them: scpctl db settings {}", order.name())
            });
        }

        let needs_restart = engine.needs_restart().await;
        // A primary with replicas does not restart for a new root file system; it uses a switchover instead.
        let has_new_root =
            self.has_new_root && (order.peers.is_empty() || !matches!(order.role, Role::Primary { .. }));

        let tuning = &mut self.tuning;
        let needed_restart = tuning.needs_restart;
        tuning.needs_restart = tuning.has_other_limits
            || has_new_root
            || self.disk.needs_restart()
            || *needs_restart.as_ref().unwrap_or(&needed_restart);

        if needed_restart && !tuning.needs_restart {
            tracing::info!(database = %order.database, "a member has restarted with its new settings");
        }
        tuning.is_certain = needs_restart.is_ok();

        if tuning.error.is_none() && tuning.is_certain {
            tuning.configured = order.generation;
        }
        tuning.checked = Some(Check { pid, generation: order.generation, at: Instant::now() });
    }

    pub(super) fn is_restart_due(&self, order: &EnsureMember) -> bool {
        order.may_restart && self.tuning.needs_restart && self.tuning.is_certain
    }
}
