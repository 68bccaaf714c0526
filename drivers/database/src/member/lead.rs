//! The loop of a writable primary: chooses the replicas that must acknowledge commits, runs backups, and monitors the disk.

use std::{io, sync::atomic::Ordering};

use scp_model::{
    database::{
        BACKUP_FAULT, Backup, LOG_NOT_ARCHIVED,
        followers::{Asked, Followers, News, ReplicationSpec, ReplicationStatus},
        upgrade::UpgradePhase,
    },
    fact::MemberRun,
    op::{Acks, EnsureMember},
};
use tokio::time::{Duration, Instant};

use super::RunningMember;
use crate::{
    backup::{self, Keeper},
    clients,
    engine::{Engine, Seen, lacks_replica},
    usage::DiskUsage,
};

/// After this time clients are admitted even if no replica has connected; they can read.
const CLIENTS_HELD_FOR: Duration = Duration::from_secs(8);
const REPLICAS_RESTART_WITHIN: Duration = Duration::from_secs(4);
const RESTARTS_WITHIN: Duration = Duration::from_secs(30);
/// How long the backups of a restored database wait for its first replica.
const BACKUPS_DEFERRED_FOR: Duration = Duration::from_secs(60);

/// Whether a restored database's first full backup yields to the copy that it needs before it can commit. Until then, its
/// source's backups have all its data. MariaDB could not even begin the copy during the backup.
fn defers_backups(since_restore: Duration, wanted: &ReplicationSpec<'_>) -> bool {
    let commits_wait = matches!(wanted.acks, Acks::AnyOf(nodes) if nodes.is_empty());
    commits_wait && !wanted.others.is_empty() && since_restore < BACKUPS_DEFERRED_FOR
}

/// An urgent warning displaces that of the backups, unless the log is not archived: updates of applications depend on that.
fn with_backup_warning(urgent: Option<String>, of_backups: Option<String>) -> Option<String> {
    match (urgent, of_backups) {
        (Some(urgent), Some(fault)) if fault.contains(LOG_NOT_ARCHIVED) => Some(format!("{fault}; {urgent}")),
        (urgent, of_backups) => urgent.or(of_backups),
    }
}

impl RunningMember {
    /// Runs one iteration as primary: configures which replicas must acknowledge commits, then admits clients, and then replicas.
    pub(super) async fn lead(
        &mut self,
        engine: &dyn Engine,
        order: &EnsureMember,
        wanted: &ReplicationSpec<'_>,
        seen: Seen,
    ) -> io::Result<MemberRun> {
        let Seen { position, followers, has_waiting_commits, .. } = seen;
        self.pace.observe(position);
        self.sequence.advance(position, self.witnesses(order));

        let polled = ReplicationStatus { now: self.now(), position: position.offset, followers };
        let has_followers = !polled.followers.is_empty() || wanted.others.is_empty();
        let all_follow = wanted.others.iter().all(|node| polled.followers.contains_key(node));

        if has_waiting_commits || !polled.followers.keys().eq(wanted.confirmed) {
            self.pace.disturb();
        }

        let has_new_program = self.has_new_program();
        let is_update_due = has_new_program && wanted.others.is_empty() && self.place.is_turn_to_restart();

        let can_update_by_switchover = (has_new_program || self.has_new_root) && all_follow;
        if !wanted.others.is_empty() && (can_update_by_switchover || engine.needs_renewal()) {
            self.request_switchover(engine);
        } else {
            self.is_outdated = false;
            self.flushing = None;
        }

        let is_restart_requested = self.should_restart(order, has_followers);
        if is_restart_requested {
            self.lift_refusal(engine).await;
        }
        if is_restart_requested || is_update_due || self.is_restart_due(order) {
            tracing::info!(database = %self.place.database, is_update_due, "its primary is restarted");
            // A failure is harmless: this step only shortens the shutdown.
            let _ = engine.prepare_stop().await;
            self.close_to_clients().await?;
            engine.stop().await?;
            return Ok(MemberRun::Starting);
        }

        let followers = self.followers(engine);
        if let Some(asked) = followers.ask(wanted, &polled) {
            engine.ask(if scp_mutant::on("replicas-not-awaited") { &Asked::Nobody } else { &asked }).await?;
            followers.record_applied(asked, polled.now);
        }

        let News { level, lost } = followers.news(wanted, &polled);
        let said_at = followers.said_at();
        self.keep(|note| note.said_at = said_at.unwrap_or(note.said_at))?;

        if !order.is_restoring && !self.place.running().join("write").exists() {
            self.open_to_clients(engine).await?;
        }
        if !self.place.running().join("follow").exists() {
            engine.checkpoint().await?;
            self.place.admit("follow", true)?;
        }

        self.keep(|note| note.timeline = note.timeline.max(position.timeline))?;
        self.probe(engine, &polled);

        self.restored_at = self.restored_at.filter(|at| defers_backups(at.elapsed(), wanted));
        let (backup, backup_fault) =
            if self.restored_at.is_some() { (Backup::default(), None) } else { self.back_up(order).await };
        let backup_warning = backup_fault.map(|why| format!("{BACKUP_FAULT}: {why}"));
        let update_warning = (has_new_program && !all_follow).then(|| {
            "it runs the version from before the last update, until all replicas follow it".to_owned()
        });
        let unsettled =
            self.warning.clone().or_else(|| self.tuning.error.clone().or(self.disk.error.clone()));

        let unlogged = engine.unlogged_table(order);
        self.has_unlogged_tables = unlogged.is_some();
        let disk_warning = self.watch_disk(engine, order).await?;
        let warning =
            with_backup_warning(disk_warning.or(unsettled).or(unlogged), backup_warning).or(update_warning);
        let warning = warning.or_else(|| self.created.warning.clone()).or_else(|| engine.advice());
        Ok(MemberRun::Serving { settled: self.settled, warning, level, lost, backup })
    }

    /// Undoes the setting for which the database was reported as down, so that its remedy needs no user's password.
    /// Sessions keep the defaults with which they began, so this belongs to a restart.
    async fn lift_refusal(&self, engine: &dyn Engine) {
        let Some(refusal) = scp_host::lock(&self.place.probe.refusal).take() else { return };
        if let Err(error) = engine.lift(&refusal).await {
            tracing::warn!(database = %self.place.database, %error, "a setting that refuses clients stays");
        }
    }

    /// Requests a switchover, which the scheduler starts when the replicas are up to date.
    fn request_switchover(&mut self, engine: &dyn Engine) {
        if self.is_outdated {
            return;
        }
        let is_due = engine.needs_renewal()
            || self.has_new_root
            || self.place.is_turn_to_restart()
            || self.flushing.is_some();
        if !is_due {
            return;
        }

        let engine = self.shared_engine();
        self.flushing.get_or_insert_with(|| tokio::spawn(async move { drop(engine.prepare_stop().await) }));

        if self.flushing.take_if(|task| task.is_finished()).is_some() {
            tracing::info!(database = %self.place.database, "its primary is restarted by a switchover");
            self.is_outdated = true;
        }
    }

    fn probe(&mut self, engine: &dyn Engine, polled: &ReplicationStatus) {
        let lacks_replica = lacks_replica(engine.asked(), &polled.followers);
        self.place.probe.lacks_replica.store(lacks_replica, Ordering::Relaxed);

        if lacks_replica || !self.pace.is_steady() {
            self.monitor.hurry();
        }
        self.monitor.poll_primary(self.shared_engine(), self.place.probe.clone());
    }

    async fn open_to_clients(&mut self, engine: &dyn Engine) -> io::Result<()> {
        let since = *self.held_since.get_or_insert_with(Instant::now);
        if since.elapsed() < CLIENTS_HELD_FOR && !engine.is_ready_for_commits().await? {
            return Ok(());
        }
        self.held_since = None;
        self.is_engine_settled = false;
        self.place.admit("write", true)
    }

    /// Stops accepting clients and lets the existing ones finish. Their commits need replicas, so replicas
    /// are disconnected last.
    pub(super) async fn close_to_clients(&self) -> io::Result<()> {
        if self.place.running().join("write").exists() {
            self.place.admit("write", false)?;
            clients::let_finish(&self.place.running()).await;
        }
        self.place.admit("follow", false)
    }

    /// Returns the tracker of the replicas that follow this primary, and creates it on first use.
    pub(super) fn followers(&mut self, engine: &dyn Engine) -> &mut Followers {
        let now = self.now();
        let said_at = self.note().said_at;
        self.followers.get_or_insert_with(|| match engine.asked() {
            Some(asked) => Followers::adopt(asked, said_at, now),
            None => Followers::default(),
        })
    }

    /// Whether the primary should perform a requested restart now. It waits until the replicas, which restart
    /// immediately, are back, so that the first commits after its restart do not wait for them.
    fn should_restart(&mut self, order: &EnsureMember, has_followers: bool) -> bool {
        if self.note().restarts >= order.restarts {
            self.restart_since = None;
            return false;
        }
        let since = *self.restart_since.get_or_insert_with(Instant::now);
        let is_late = since.elapsed() > RESTARTS_WITHIN;
        is_late || since.elapsed() > REPLICAS_RESTART_WITHIN && has_followers
    }

    /// Returns the state of the backups, which run in the background.
    async fn back_up(&mut self, order: &EnsureMember) -> (Backup, Option<String>) {
        let wanted = backup::BackupSpec { rehearsal: self.rehearsal(order).await, ..self.backup_spec(order) };
        let engine = self.shared_engine();
        let site = self.current_site();
        let keeper = self.keeper.get_or_insert_with(|| {
            Keeper::begin(engine, order.engine, site, self.place.backup_stores.clone(), wanted.clone())
        });
        keeper.want(wanted);

        let is_rehearsing = |id| {
            order
                .upgrade
                .as_ref()
                .is_some_and(|upgrade| upgrade.id == id && upgrade.phase == UpgradePhase::Rehearsing)
        };
        self.upgrade_report =
            keeper.rehearsal().filter(|rehearsal| is_rehearsing(rehearsal.id)).or(self.upgrade_report.take());
        keeper.done()
    }

    pub(super) fn backup_spec(&self, order: &EnsureMember) -> backup::BackupSpec {
        let others = order.peers.iter().map(|peer| (peer.node, false));
        let members = others.chain([(self.place.me, true)]).collect();
        backup::BackupSpec {
            members,
            full_after: order.full_after,
            kept_moments: order.kept_moments.clone(),
            rehearsal: None,
        }
    }

    /// Warns early of a filling disk, and stops writes before they cause damage.
    async fn watch_disk(&self, engine: &dyn Engine, order: &EnsureMember) -> io::Result<Option<String>> {
        let usage = DiskUsage::of(&self.place.paths.mounted(self.place.database))?;
        self.place.probe.last_full.observe(&usage);
        engine.guard(usage.is_full()).await?;
        Ok(usage.warning(order))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use scp_model::NodeId;

    use super::*;

    #[test]
    fn no_warning_hides_that_the_log_is_not_archived() {
        let beside_disk = |fault: &str| with_backup_warning(Some("full".into()), Some(fault.into())).unwrap();
        assert_eq!(beside_disk(LOG_NOT_ARCHIVED), "its log is not archived; full");
        assert_eq!(beside_disk("a test restore failed"), "full");
    }

    #[test]
    fn backups_wait_only_briefly_and_only_while_nothing_can_be_committed() {
        let none = BTreeSet::new();
        let one = BTreeSet::from([NodeId(2)]);
        let defers = |since_restore, acks: Acks, others: &BTreeSet<NodeId>| {
            let wanted =
                ReplicationSpec { revision: 1, acks: &acks, confirmed: &none, others, may_be_alone: false };
            defers_backups(since_restore, &wanted)
        };

        assert!(defers(Duration::ZERO, Acks::AnyOf(none.clone()), &one));
        assert!(!defers(BACKUPS_DEFERRED_FOR, Acks::AnyOf(none.clone()), &one));
        assert!(!defers(Duration::ZERO, Acks::AnyOf(none.clone()), &none), "no copy is to come");
        for acks in [Acks::AnyOf(one.clone()), Acks::Joining(one.clone()), Acks::Primary] {
            assert!(!defers(Duration::ZERO, acks, &one));
        }
    }
}
