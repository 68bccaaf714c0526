//! API views of backup targets, the warnings about them, and their entries in the audit log.

use std::collections::BTreeSet;

use scp_api_core::view::{Names, node_reference, project_reference};
use scp_model::{
    Name, Subject, Text, Timestamp,
    backup::{
        target::{
            BackupTarget, ChangeTarget, DAY_MS, MINUTE_MS, RepositoryKey, RepositoryReport, RepositoryTask,
            TargetChange, TargetFaultKind, TargetLocation, TargetProtection, TargetReport,
        },
        vault::FAILURES_MAX,
    },
    message::{self, Message},
    texts as terms,
};
use scp_operations::texts as operation_texts;
use scp_state::{
    State,
    backup_targets::{ItemStanding, Repository},
    titled,
};

use super::{
    backup_catalog::has_ephemeral_disk,
    namesakes::Naming,
    status::Seen,
    warnings::{WARNINGS_EACH, Warnings, named},
};
use crate::{health::duration_ms, texts, v1};

/// How long the servers get to reach a newly added target, as in a rebuilt city, before a warning is raised.
const FIRST_REACH_MS: u64 = 10 * MINUTE_MS;
/// How long to warn that backups have vanished from a target. It is long enough for the warning to be seen after a weekend.
const VANISHED_SHOWN_MS: u64 = 4 * DAY_MS;
pub(super) const TAKE_OVER: &str = "scpctl backup target take-over";

pub(crate) fn title(state: &State, subject: Subject, names: Names) -> String {
    match (subject, state.saved_object(subject)) {
        (Subject::City, _) => texts::city_state().into(),
        (_, Some(object)) => titled(object.kind.word(), &names.of(&object.name, subject.id())).into(),
        (_, None) => subject.to_string(),
    }
}

/// One target, as one caller sees it.
pub(super) struct TargetView<'a> {
    state: &'a State,
    name: &'a Name,
    target: &'a BackupTarget,
    pub(super) items: Vec<ItemStanding>,
    names: Naming<'a>,
    now: Timestamp,
}

pub(crate) fn target(
    state: &State,
    name: &Name,
    target: &BackupTarget,
    names: Names,
    now: Timestamp,
) -> v1::BackupTarget {
    let view = TargetView::new(state, name, target, Naming::plain(names), now);
    let settings = &target.settings;
    let mut warnings = Warnings::default();
    view.warn(&mut warnings);

    let (protection, caveat) = protection(&target.access.protection);
    let servers = state.nodes_up().filter_map(|node| {
        let error = target.reach.get(&node.id)?.fault.as_ref().map(|fault| fault.why.clone());
        Some(v1::BackupTargetServer { node: node_reference(state, node.id), error })
    });

    let left_out = state.left_out_of_target(name, now).into_iter();
    let city = state.backup_history(&view.city()).and_then(|history| history.point(Subject::City, None));
    let (deleting, removal_losses) = view.removal();
    v1::BackupTarget {
        name: name.to_string(),
        url: target.access.location.url(),
        directory: state.sending_directory(name).map(|directory| directory.to_string()),
        host_keys: match &target.access.location {
            TargetLocation::Sftp { host_keys, .. } => host_keys.clone(),
            TargetLocation::Folder { .. } | TargetLocation::S3 { .. } | TargetLocation::Partner { .. } => {
                Vec::new()
            }
        },
        protection,
        caveat,
        country: settings.country.map(|country| country.to_string()),
        classes: settings.classes.iter().map(ToString::to_string).collect(),
        every_s: settings.every_s,
        next_run_at: target.timetable().scheduled_turn(now).plus_ms(settings.every_ms()).into(),
        keep: settings.retention.to_string(),
        read_percent: settings.read_percent,
        paused: settings.is_paused,
        hold: view.hold().map(|hold| hold.english()),
        awaits_takeover: state.awaits_takeover(name) && !state.backups.lineage.is_rehearsal,
        other_lines: super::backup_catalog::other_lines(state, name),
        servers: servers.collect(),
        left_out: left_out
            .map(|(id, why)| v1::LeftOutProject { project: project_reference(state, id), why: why.english() })
            .collect(),
        saves_audit_log: state.audit_withheld_through(name, now) == 0,
        run: view.run(),
        city_saved_at: city.map(|city| city.at.into()),
        warnings: warnings.list.into_iter().map(|warning| warning.message.into()).collect(),
        deleting,
        removal_losses,
    }
}

fn protection(protection: &TargetProtection) -> (v1::BackupProtection, String) {
    match protection {
        TargetProtection::OwnDisk { device } => {
            (v1::BackupProtection::OwnDisk, texts::no_protection_folder_on_server(&device).into())
        }
        TargetProtection::Deletable => {
            (v1::BackupProtection::Deletable, texts::intruder_who_controls_server_can().period().into())
        }
        TargetProtection::Locked { lock_s } => (
            v1::BackupProtection::Locked,
            texts::backups_intruder_deletes_stay_recoverable(&duration_ms(lock_s.saturating_mul(1000)))
                .period()
                .into(),
        ),
    }
}

impl<'a> TargetView<'a> {
    pub(super) fn new(
        state: &'a State,
        name: &'a Name,
        target: &'a BackupTarget,
        names: Naming<'a>,
        now: Timestamp,
    ) -> Self {
        Self { state, name, target, items: state.backup_standings(name, now), names, now }
    }

    /// Returns the number of repositories with deletions in progress, and what else would be lost by removing
    /// the target.
    fn removal(&self) -> (u64, Vec<String>) {
        let state = self.state;
        let deleted = self.state.deleted_projects_with_backups();

        let mut deleting = 0;
        let mut is_stuck = false;
        let mut losses = Vec::new();
        for (key, repository) in state.backups.repositories.iter().filter(|(key, _)| key.target == *self.name)
        {
            if !repository.catalog.is_empty()
                && let Some(project) = key.project.and_then(|id| deleted.get(&id))
            {
                losses.push(texts::deleted_project_can_no_longer(&project).into());
            }

            if state.has_pending_deletions(key, self.now) {
                let advances = state.deletion_hold(self.name).is_none()
                    && state.backup_writer(key, self.now).is_some()
                    && repository.status.locked_until.is_none()
                    && repository.status.failures.is_empty();
                deleting += u64::from(advances);
                is_stuck |= !advances;
            }
        }

        if is_stuck {
            losses.push(texts::forgotten_erased_or_expired_backups().into());
        }
        (deleting, losses)
    }

    fn city(&self) -> RepositoryKey {
        RepositoryKey { target: self.name.clone(), project: None }
    }

    fn hold(&self) -> Option<Message> {
        self.state.run_hold(self.name, self.now)
    }

    fn title(&self, subject: Subject) -> String {
        self.names.with_project(title(self.state, subject, self.names.shown), subject.id())
    }

    /// Whether the repository's damage affects only older backups: a repair has identified the broken
    /// snapshots, and none of them is the newest backup of an existing item.
    fn is_damage_superseded(&self, key: &RepositoryKey) -> bool {
        let Some(history) = self.state.backup_history(key) else { return false };
        let repository = history.repository;
        let status = &history.repository.status;
        let mut newest = self.items.iter().filter_map(|standing| history.entries(standing.item).last());
        !status.broken.is_empty()
            && !self.state.has_new_damage(key)
            && !status.failures.contains_key(&RepositoryTask::Check)
            && newest.all(|entry| !repository.is_broken(&entry.snapshot))
    }

    /// Describes a repository's damage or failed indexing, either of which makes a backup run incomplete even
    /// if all items were saved.
    fn fault_of(&self, key: &RepositoryKey) -> Option<String> {
        let repository = self.state.backups.repositories.get(key)?;
        let owner = self.title(key.owner());
        let task = RepositoryTask::Index;
        let damage = match &repository.status.damage {
            Some(damage) if !self.is_damage_superseded(key) => Some(damage),
            Some(_) | None => None,
        };
        let message = match damage {
            Some(_) if !repository.status.broken.is_empty() => {
                let (message, _) = self.describe_broken(&owner, repository);
                message
            }
            Some((_, why)) => message::backups_damaged(&owner, self.name, self.names.words(why)),
            None => {
                let why = self.names.words(&repository.status.failures.get(&task)?.why);
                message::backup_task_failed(task.word(), &owner, self.name, why)
            }
        };
        Some(message.english())
    }

    pub(super) fn run(&self) -> v1::BackupTargetRun {
        let count = |counts: fn(&ItemStanding) -> bool| {
            self.items.iter().filter(|standing| counts(standing)).count() as u64
        };

        let failures = self.items.iter().filter_map(|standing| {
            let why = self.names.words(&standing.status.failure.as_ref()?.why);
            Some(String::from(terms::explanation(&self.title(standing.item), &why)))
        });

        let skipped = self.state.skipped_by_backups(self.name, self.now);
        let mut keys = self.state.repositories_of(self.name);
        let faults: Vec<String> = keys.iter().filter_map(|key| self.fault_of(key)).collect();

        // Once all requested backups are done, count each repository that still has to be indexed or repaired
        // as one pending item.
        let requested = count(|standing| standing.is_requested);
        keys.retain(|key| requested == 0 && self.state.awaits_maintenance(key, self.now));
        let unreached = keys.iter().filter(|key| self.state.backup_writer(key, self.now).is_none()).count();
        v1::BackupTargetRun {
            items: self.items.len() as u64,
            pending: count(|standing| standing.is_pending).max(keys.len() as u64),
            requested: requested + keys.len() as u64,
            blocked: count(|standing| standing.is_requested && !standing.has_worker) + unreached as u64,
            failed: count(|standing| standing.status.failure.is_some()) + faults.len() as u64,
            failures: failures.chain(faults).take(FAILURES_MAX).collect(),
            skipped: skipped.into_iter().map(|subject| self.title(subject)).collect(),
            progress: Vec::new(),
        }
    }

    fn warn(&self, out: &mut Warnings) {
        let name = self.name;
        let show = operation_texts::see_state().colon(&format!("scpctl backup target show {name}"));
        let again = texts::fix_then().colon(&format!("scpctl backup target run {name} --wait"));

        let lineage = &self.state.backups.lineage;
        let is_borrowed = self.state.awaits_takeover(name) && !lineage.is_rehearsal;
        if lineage.recovery.is_none()
            && !is_borrowed
            && let Some(hold) = self.hold()
        {
            out.add_coded("backup_target_stopped", &hold, &show).about(name);
        }

        self.warn_of_other_lines(out);
        self.warn_of_reach(&again, out);
        if let TargetProtection::OwnDisk { device } = &self.target.access.protection {
            let remedy = texts::use_nas_usb_disk_or().colon(&"scpctl backup target add --help");
            out.add_coded("backup_target_own_disk", &message::target_on_own_disk(name, device), remedy)
                .about(name);
        }

        // Each item has its own warning, because an alert is sent once per warning.
        let about = |standing: &ItemStanding| format!("{name}:{}", standing.item.id());
        let failed =
            self.items.iter().filter_map(|standing| Some((standing, standing.status.failure.as_ref()?)));
        for (standing, failure) in failed.take(WARNINGS_EACH) {
            let message =
                message::backup_failed(self.title(standing.item), name, self.names.words(&failure.why));
            out.add_coded("backup_failed", &message, &again).about(about(standing));
        }

        let overdue =
            self.items.iter().filter(|standing| standing.is_overdue && standing.status.failure.is_none());
        for standing in overdue.take(WARNINGS_EACH) {
            let message = message::backup_overdue(self.title(standing.item), name);
            out.add_coded("backup_overdue", &message, &show).about(about(standing));
        }

        let mut own = Warnings::default();
        for (key, repository) in self.state.backups.repositories.iter().filter(|(key, _)| key.target == *name)
        {
            self.warn_of_repository(key, repository, &mut own);
        }
        own.list.sort_by_key(|warning| warning.severity != v1::Severity::Critical);
        out.list.extend(own.list.into_iter().take(WARNINGS_EACH));
    }

    fn warn_of_other_lines(&self, out: &mut Warnings) {
        if !self.state.notes_other_lines() {
            return;
        }

        let name = self.name;
        for (city, _) in self.state.other_lines(name).filter(|(_, line)| !line.is_dead) {
            let remedy = texts::switch_off_one_city_then().colon(&TAKE_OVER);
            out.add_coded("backup_target_shared", &message::target_shared(city, name), remedy)
                .about(format!("{name}:{city}"))
                .critical();
        }
    }

    /// Warns if no server can reach the backup target. A single server with access is enough, because a
    /// folder target may exist on only one server.
    fn warn_of_reach(&self, remedy: &Text, out: &mut Warnings) {
        let Self { state, name, target, now, .. } = *self;
        let is_reached = state.nodes_up().any(|node| target.is_reached_by(node.id));
        let is_written =
            state.nodes_up().any(|node| target.is_reached_by(node.id) && !target.is_read_only_for(node.id));
        let reports = state.nodes_up().filter_map(|node| target.reach.get(&node.id));
        let worst = reports
            .filter_map(|report| Some((report.fault.as_ref()?, report.since)))
            .filter(|(fault, _)| !is_written || fault.kind != TargetFaultKind::ReadOnly)
            .max_by_key(|(fault, _)| fault.kind);
        let (code, message) = match worst.map(|(fault, _)| (fault.kind, &fault.why)) {
            Some((TargetFaultKind::Full, why)) => ("backup_target_full", message::target_full(name, why)),
            Some((TargetFaultKind::ReadOnly, why)) => {
                ("backup_target_read_only", message::target_read_only(name, why))
            }
            Some((TargetFaultKind::Hung, why)) => ("backup_target_hung", message::target_hung(name, why)),
            _ if is_reached => return,
            Some((_, why)) => ("backup_target_unreachable", message::target_unreachable(name, why)),
            None if now.since_ms(target.added_at) < FIRST_REACH_MS => return,
            None => ("backup_target_unreachable", message::target_without_server(name)),
        };
        out.add_coded(code, &message, remedy).about(name).since(worst.map(|(_, since)| since));
    }

    /// Returns the warning message and remedy for backup snapshots whose data is incomplete.
    fn describe_broken(&self, owner: &str, repository: &Repository) -> (Message, Text) {
        let name = self.name;
        let broken = &repository.status.broken;
        let mut titles: BTreeSet<String> = BTreeSet::new();
        for id in broken.keys() {
            titles.insert(match repository.catalog.get(id).map(|entry| &entry.backup.item) {
                Some(object) => {
                    titled(object.kind.word(), &self.names.of(&object.name, object.subject.id())).into()
                }
                None => "unlisted snapshots".to_owned(),
            });
        }
        let items = Vec::from_iter(titles);

        let repair =
            texts::if_target_files_can_be().colon(&format!("scpctl backup target run {name} --wait"));
        let remedy = repair
            .then(&texts::otherwise_these_backups_deleted_after().colon(&"scpctl backup forget --help"));
        (message::backups_broken(broken.len(), owner, name, named(&items)), remedy)
    }

    fn warn_of_repository(&self, key: &RepositoryKey, repository: &Repository, out: &mut Warnings) {
        let Self { name, names, now, .. } = *self;
        let owner = self.title(key.owner());
        let status = &repository.status;
        let about = |subject: Subject| format!("{name}:{}", subject.id());

        let remedy =
            texts::check_target_storage_then().colon(&format!("scpctl backup target run {name} --wait"));
        if let Some((at, why)) = &status.damage {
            let (message, remedy) = match status.broken.is_empty() {
                true => (message::backups_damaged(&owner, name, names.words(why)), remedy.clone()),
                false => self.describe_broken(&owner, repository),
            };
            out.add_coded("backups_damaged", &message, &remedy)
                .about(about(key.owner()))
                .since(Some(*at))
                .critical();
        }

        if let Some((at, count)) = status.vanished.filter(|(at, _)| now.since_ms(*at) < VANISHED_SHOWN_MS) {
            let remedy = match self.target.access.protection {
                TargetProtection::Locked { .. } => texts::find_out_who_deleted_them()
                    .colon(&format!("scpctl backup target run {name} --undelete")),
                TargetProtection::OwnDisk { .. } | TargetProtection::Deletable => {
                    texts::find_out_who_deleted_them_see().colon(&"scpctl backup list --all-projects")
                }
            };

            let message = message::backups_vanished(count, &owner, name);
            out.add_coded("backups_vanished", &message, remedy)
                .about(about(key.owner()))
                .since(Some(at))
                .critical();
        }

        if let Some((task, failure)) = status.failures.iter().find(|(_, failure)| failure.count > 1) {
            let message = message::backup_task_failed(task.word(), &owner, name, names.words(&failure.why));
            out.add_coded("backup_maintenance_failed", &message, &remedy).about(about(key.owner()));
        }

        for (subject, status) in &repository.objects {
            if let Some(failure) = status.proof_failure.as_ref()
                && self.state.saved_object(*subject).is_some()
            {
                let message = message::proof_failed(self.title(*subject), name, names.words(&failure.why));
                let remedy = texts::test_repeated_daily_see_backups()
                    .colon(&format!("scpctl backup list {}", subject.id()));
                out.add_coded("backup_proof_failed", &message, &remedy).about(about(*subject));
            }
        }
    }
}

pub(super) fn warn(state: &State, now: Timestamp, names: Naming<'_>, out: &mut Warnings) {
    let targets = &state.backups.targets;
    if let Some(target) = &state.backups.lineage.recovery {
        let give_up =
            texts::to_go_on_without().colon(&format!("scpctl backup target set {target} --end-recovery"));
        let remedy = texts::restore_what_lost().colon(&"scpctl restore city").then(&give_up);
        out.add_coded("recovery_pending", &message::recovery_pending(target), &remedy);
    }

    if state.awaits_any_takeover() && !state.backups.lineage.is_rehearsal {
        let remedy = texts::if_original_is_lost().colon(&TAKE_OVER);
        out.add_coded("backup_takeover_pending", &message::original_may_live(), remedy).critical();
    }

    for (name, target) in targets {
        TargetView::new(state, name, target, names, now).warn(out);
    }

    let Some(first) = targets.keys().next() else { return };
    let left_out = state.tenancy.projects.keys().copied().filter(|id| {
        let key = |target: &Name| RepositoryKey { target: target.clone(), project: Some(*id) };
        !state.is_being_erased(*id)
            && targets.keys().all(|target| state.bars_from_target(&key(target), now).is_some())
    });

    let left_out: Vec<String> = left_out.map(|id| title(state, Subject::Project(id), names.shown)).collect();
    if !left_out.is_empty() {
        let remedy = terms::see_why().colon(&format!("scpctl backup target show {first}"));
        out.add_coded("backup_project_left_out", &message::projects_left_out(named(&left_out)), &remedy);
    }
}

/// Names the VMs whose boot disk no target saves. This is not a warning, because their owners have chosen such a disk.
pub(super) fn ephemeral_disks_note(state: &State, seen: &Seen) -> Option<Text> {
    if state.backups.targets.is_empty() {
        return None;
    }

    let projects = state.tenancy.projects.keys().copied();
    let visible = projects.filter(|project| seen.projects.as_ref().is_none_or(|own| own.contains(project)));
    let vms = visible.flat_map(|project| state.vms_of(project)).map(|vm| Subject::Vm(vm.id));
    let ephemeral = vms.filter(|vm| has_ephemeral_disk(state, *vm));

    let names = Naming::new(seen.service_names(), &seen.namesakes);
    let titles: Vec<String> =
        ephemeral.map(|vm| names.with_project(title(state, vm, names.shown), vm.id())).collect();
    if titles.is_empty() {
        return None;
    }

    let advice = texts::keep_lasting_data_on_volume().colon(&"scpctl volume create --help");
    Some(message::ephemeral_disks_unsaved(named(&titles)).text().then(&advice))
}

/// Returns the remedy for lost volumes and databases, if the city has a backup target.
pub(super) fn remedy_for_loss(state: &State) -> Option<Text> {
    if state.backups.targets.is_empty() {
        None
    } else {
        Some(texts::restore_all_lost_with_settings().colon(&"scpctl restore city"))
    }
}

pub(super) fn change_verb(change: &TargetChange) -> &'static str {
    match change {
        TargetChange::Add(_) => "add a backup target to",
        TargetChange::Change(_) => "change a backup target of",
        TargetChange::Run => "request a backup of",
        TargetChange::Undelete => "undelete backups of",
        TargetChange::Remove => "remove a backup target of",
        TargetChange::Forget { .. } => "delete backups in",
        TargetChange::RevealPassword => "read the backup password of",
        TargetChange::ServerReady(_) => "report a server ready for the recovery of",
        TargetChange::EndRecovery => "end the recovery of",
        TargetChange::TakeOver => "take over the backup targets of",
    }
}

pub(super) fn report_verb(report: &TargetReport) -> &'static str {
    const ROUTINE: &str = "report on backups of";

    let report = match report {
        TargetReport::Reach(_) | TargetReport::Protection(_) | TargetReport::Locks(_) => return ROUTINE,
        TargetReport::OtherLines(_) => return "report backups of another city in a target of",
        TargetReport::Repository(_, report) => report,
    };
    match report {
        RepositoryReport::Claim => "start sending backups from",
        RepositoryReport::Removed { .. } => "confirm removal of backups in",
        RepositoryReport::Proved { .. } => "report a test restore in",
        RepositoryReport::Saved { .. }
        | RepositoryReport::Failed { .. }
        | RepositoryReport::Adopted(_)
        | RepositoryReport::Expired(_)
        | RepositoryReport::Gone(_)
        | RepositoryReport::Maintained { .. }
        | RepositoryReport::Damage(_)
        | RepositoryReport::Skipped { .. }
        | RepositoryReport::Discovered { .. }
        | RepositoryReport::Wanted(_)
        | RepositoryReport::Broken(_)
        | RepositoryReport::Revived => ROUTINE,
    }
}

pub(super) fn changes(command: &ChangeTarget) -> Vec<String> {
    if command.change == TargetChange::TakeOver {
        return Vec::new();
    }

    let mut all = vec![format!("target = {}", command.target)];
    if let TargetChange::Add(setup) | TargetChange::Change(setup) = &command.change {
        let settings = &setup.settings;
        let classes: Vec<&str> = settings.classes.iter().map(|class| class.word()).collect();
        all.extend([
            format!("url = {}", setup.access.location.url()),
            format!("keep = {}", settings.retention),
            format!("every_s = {}", settings.every_s),
            format!("classes = {}", classes.join(",")),
            format!("paused = {}", settings.is_paused),
        ]);
        all.extend(settings.read_percent.map(|percent| format!("read_percent = {percent}")));
        all.extend(settings.country.map(|country| format!("country = {country}")));
    }

    if let TargetChange::Forget { objects, .. } = &command.change {
        all.extend(objects.iter().map(|object| format!("forget {object}")));
    }
    all
}
