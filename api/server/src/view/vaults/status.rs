//! The status of a vault's backups, which is that of its target.

use scp_api_core::view::Names;
use scp_model::{
    Name, Subject, Timestamp,
    backup::{
        target::{BackupTarget, MINUTE_MS, RepositoryKey},
        vault::{FAILURES_MAX, Vault, VaultFailure},
    },
    message,
};
use scp_state::{State, backup_targets::ItemStanding};

use crate::{
    v1,
    view::{backup_targets::TargetView, namesakes::Naming},
};

/// Time within which the servers probe a target after a run has started.
const REACHED_WITHIN_MS: u64 = MINUTE_MS;

pub(super) struct Status {
    pub(super) is_running: bool,
    /// The last requested run has not ended.
    pub(super) is_requested: bool,
    pub(super) is_overdue: bool,
    /// Everything has a backup from this time or later.
    pub(super) complete_at: Option<Timestamp>,
    pub(super) last_run: Option<v1::VaultRun>,
}

impl Status {
    pub(super) fn of(state: &State, partner: &Name, vault: &Vault, now: Timestamp) -> Self {
        let Some((name, target)) = state.target_in(partner) else {
            return Self {
                is_running: vault.may_add_target(now),
                is_requested: vault.backup_request.is_some(),
                // The failure to add the target is the warning.
                is_overdue: false,
                complete_at: vault.complete_at,
                last_run: vault.last_backup.as_ref().map(|run| super::run(state, run)),
            };
        };

        let turn = target.timetable().turn(now);
        let view = TargetView::new(state, name, target, Naming::plain(Names::Told), now);
        let items = &view.items;
        let open: Vec<&ItemStanding> =
            items.iter().filter(|item| item.is_pending && item.status.turn < turn).collect();
        let is_unreached = !open.is_empty()
            && open.iter().all(|item| !item.has_worker)
            && now.since_ms(turn) > REACHED_WITHIN_MS;

        let obstacle = match state.run_hold(name, now) {
            Some(hold) => Some(hold.english()),
            None if is_unreached => Some(why_unreached(name, target)),
            None => None,
        };
        let advances = obstacle.is_none();

        // A run includes the listing of the repositories. Until that has ended, its earlier failure still shows.
        let mut run = view.run();
        let is_requested = items.iter().any(|item| item.is_requested) || run.requested > run.blocked;

        let missing: Vec<String> = obstacle.into_iter().chain(lost(state, partner, name, now)).collect();
        run.failed += missing.len() as u64;
        run.failures = missing.into_iter().chain(run.failures).take(FAILURES_MAX).collect();
        Self {
            is_running: advances && !open.is_empty(),
            is_requested: advances && is_requested,
            is_overdue: items.iter().any(|item| item.is_overdue),
            complete_at: complete_at(state, name, items).max(vault.complete_at),
            last_run: last_run(state, name, turn, items, run),
        }
    }
}

fn why_unreached(name: &Name, target: &BackupTarget) -> String {
    match target.reach.values().find_map(|reach| reach.fault.as_ref()) {
        Some(fault) => fault.why.clone(),
        None => message::target_without_server(name).english(),
    }
}

/// Describes the lost objects. Images do not count: the backups of release 0.3 have none, so a city that was restored from them
/// never gets them back.
fn lost(state: &State, partner: &Name, target: &Name, now: Timestamp) -> Vec<String> {
    let why = format!("it is lost. Delete it, or restore it: scpctl backup vault restore {partner} --wait");
    let skipped = state.skipped_by_backups(target, now).into_iter();
    let lost = skipped.filter(|subject| !matches!(subject, Subject::Image(_)));
    lost.map(|subject| super::failure(state, &VaultFailure { subject: Some(subject), why: why.clone() }))
        .collect()
}

fn complete_at(state: &State, target: &Name, items: &[ItemStanding]) -> Option<Timestamp> {
    let city = RepositoryKey { target: target.clone(), project: None };
    let city_at = state.backup_history(&city)?.point(Subject::City, None)?.at;
    let oldest = items.iter().filter_map(|item| item.status.saved_at).fold(city_at, Timestamp::min);

    // An item that never had a backup counts only if it existed at that time.
    let mut unsaved =
        items.iter().filter(|item| item.status.failure.is_some() && item.status.saved_at.is_none());
    unsaved.all(|item| state.creation_time(item.item) > oldest).then_some(oldest)
}

/// Sums up the run that started at `turn`. Returns `None` if nothing was attempted yet.
fn last_run(
    state: &State,
    target: &Name,
    turn: Timestamp,
    items: &[ItemStanding],
    run: v1::BackupTargetRun,
) -> Option<v1::VaultRun> {
    let attempts = items
        .iter()
        .filter_map(|item| item.status.saved_at.max(item.status.failure.as_ref().map(|failure| failure.at)));
    let ended_at = match attempts.max() {
        Some(at) => at,
        None if run.failed == 0 => return None,
        None => turn,
    };

    let saved = items.iter().filter(|item| {
        !matches!(item.item, Subject::Project(_))
            && item.status.saved_at.is_some()
            && item.status.failure.is_none()
    });
    let repositories = state.backups.repositories.iter().filter(|(key, _)| key.target == *target);
    let entries = repositories.flat_map(|(_, repository)| repository.catalog.values());
    let bytes: u64 = entries.filter(|entry| entry.backup.at >= turn).map(|entry| entry.added_bytes).sum();

    Some(v1::VaultRun {
        started_at: turn.min(ended_at).into(),
        ended_at: ended_at.into(),
        objects: saved.count() as u64,
        bytes,
        failed: run.failed,
        failures: run.failures,
    })
}
