//! The status of a vault's backups, which is that of its target.

use scp_model::{
    Name, Subject, Timestamp,
    backup::{
        target::{BackupTarget, MINUTE_MS, RepositoryKey},
        vault::{FAILURES_MAX, Vault, VaultFailure, VaultRun},
    },
    message,
};
use scp_state::{State, backup_targets::ItemStanding};

/// Time within which the servers probe a target after a run has started.
const REACHED_WITHIN_MS: u64 = MINUTE_MS;

pub(super) struct Status {
    pub(super) is_running: bool,
    /// The last requested run has not ended.
    pub(super) is_requested: bool,
    pub(super) is_overdue: bool,
    /// Everything has a backup from this time or later.
    pub(super) complete_at: Option<Timestamp>,
    pub(super) last_run: Option<VaultRun>,
}

impl Status {
    pub(super) fn of(state: &State, partner: &Name, vault: &Vault, now: Timestamp) -> Self {
        let Some((name, target)) = state.target_in(partner) else {
            return Self {
                is_running: vault.is_backup_due(now),
                is_requested: vault.backup_request.is_some(),
                is_overdue: vault.is_overdue(now),
                complete_at: vault.complete_at,
                last_run: vault.last_backup.clone(),
            };
        };

        let turn = target.turn(now);
        let items = state.backup_standings(name, now);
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

        let mut failures = Vec::from_iter(obstacle.map(|why| VaultFailure { subject: None, why }));
        failures.extend(failures_in(state, partner, name, &items, now));
        Self {
            is_running: advances && !open.is_empty(),
            is_requested: advances && items.iter().any(|item| item.is_requested),
            is_overdue: items.iter().any(|item| item.is_overdue),
            complete_at: complete_at(state, name, &items).max(vault.complete_at),
            last_run: last_run(state, name, turn, &items, failures),
        }
    }
}

fn why_unreached(name: &Name, target: &BackupTarget) -> String {
    match target.reach.values().find_map(|reach| reach.fault.as_ref()) {
        Some(fault) => fault.why.clone(),
        None => message::target_without_server(name).english(),
    }
}

/// What has no intact backup from the last run: the items that failed or are lost, and the repositories that are damaged.
fn failures_in(
    state: &State,
    partner: &Name,
    target: &Name,
    items: &[ItemStanding],
    now: Timestamp,
) -> Vec<VaultFailure> {
    let mut failures = Vec::new();
    let mut add = |subject: Subject, why: String| failures.push(VaultFailure { subject: Some(subject), why });
    for item in items {
        if let Some(failure) = &item.status.failure {
            add(item.item, failure.why.clone());
        }
    }

    // Lost images do not count. The backups of release 0.3 have none, so a city that was restored from them never gets them back.
    for lost in state.skipped_by_backups(target, now) {
        if !matches!(lost, Subject::Image(_)) {
            add(
                lost,
                format!("it is lost. Delete it, or restore it: scpctl backup vault restore {partner} --wait"),
            );
        }
    }

    for key in state.repositories_of(target) {
        if state.has_new_damage(&key) {
            add(key.owner(), format!("its backups are damaged: scpctl backup target show {target}"));
        }
    }
    failures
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
    mut failures: Vec<VaultFailure>,
) -> Option<VaultRun> {
    let attempts = items
        .iter()
        .filter_map(|item| item.status.saved_at.max(item.status.failure.as_ref().map(|failure| failure.at)));
    let ended_at = match attempts.max() {
        Some(at) => at,
        None if failures.is_empty() => return None,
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

    let failed = failures.len() as u64;
    failures.truncate(FAILURES_MAX);
    Some(VaultRun {
        started_at: turn.min(ended_at),
        ended_at,
        objects: saved.count() as u64,
        bytes,
        failed,
        failures,
    })
}
