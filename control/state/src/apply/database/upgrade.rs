//! Security updates and [major upgrades](scp_model::database::upgrade) of databases.
//!
//! # Guarantees
//! - A database's version changes in one command, and only when its primary has reported converted data.
//! - That command leaves no replica confirmed, because each has data of the former version.
//! - A primary that is replaced before that command takes the upgrade with it: the replicas have every acknowledged write.

use scp_model::{
    Epoch, EventKind, Kind, ResourceId, ResourceKey, Timestamp,
    command::{DatabaseStep, StepDatabase},
    database::{
        BACKUP_RETENTION_MS, Database, DatabaseStatus, Durability, Member, MemberPhase,
        upgrade::{FormerVersion, Period, Upgrade, UpgradeOutcome, UpgradePhase},
    },
    message::{self, Message},
    resource::Spec,
};

use super::known;
use crate::{
    State,
    apply::{Change, Effect, Verdict},
};

/// How long a major upgrade waits for all members to be running, after its rehearsal has succeeded.
const READY_MS_MAX: u64 = 10 * 60_000;
const FORMER_VERSIONS_MAX: usize = 100;

/// The next step of an upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpgradeStep {
    Enter(UpgradePhase),
    /// Switches the database to the new version. Holds the time at which the former version's backups end.
    Commit(Timestamp),
}

impl Effect for StepDatabase {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let id = self.database;
        let state = &*change.state;
        let (database, status) = known(state, id)?;
        match &self.step {
            DatabaseStep::Update => {
                let newest = state.root_digest(&database.recipe().into());
                change.database(id, |status| status.update_to = newest);
                Ok(())
            }
            DatabaseStep::Upgrade { to } => {
                check_target(state, database, to)?;
                change.begin_upgrade(id, to.clone(), None)
            }
            DatabaseStep::Revert => {
                let (to, period) = way_back(database, change.now())?;
                change.begin_upgrade(id, to, Some(period))
            }
            DatabaseStep::Cancel => {
                if !status.upgrade.as_ref().is_some_and(|upgrade| upgrade.phase.can_fail()) {
                    return Err(message::no_upgrade_to_cancel().invalid("cancel"));
                }
                if status.is_converting() && !has_complete_replica(database, status) {
                    return Err(message::cancel_needs_replica().invalid("cancel"));
                }
                change.enter_phase(id, UpgradePhase::Failed(message::upgrade_cancelled()));
                Ok(())
            }
            DatabaseStep::Restore { files, version } => change.restore_from_fetched(id, *files, version),
            DatabaseStep::AbandonRestore => change.abandon_restore(id),
            DatabaseStep::Advance => {
                match state
                    .upgrade_step(id, change.now())
                    .ok_or_else(|| message::no_upgrade_step_due().stale())?
                {
                    UpgradeStep::Enter(phase) => change.enter_phase(id, phase),
                    UpgradeStep::Commit(until) => change.commit_conversion(id, until),
                }
                Ok(())
            }
        }
    }
}

/// Whether a replica has every acknowledged write. Otherwise only the primary's backups do.
fn has_complete_replica(database: &Database, status: &DatabaseStatus) -> bool {
    database.durability != Durability::Local && status.confirmed().next().is_some()
}

fn check_target(state: &State, database: &Database, to: &str) -> Verdict {
    let current = database.recipe();
    let product = database.engine.product();
    let later = database.engine.recipes_after(current.version).filter(|recipe| state.offers_engine(recipe));
    let later: Vec<&str> = later.map(|recipe| recipe.version).collect();
    if later.contains(&to) {
        return Ok(());
    }

    let why = if later.is_empty() {
        message::already_newest_version(product, current.version)
    } else {
        message::upgrade_target_invalid(product, current.version, later.join(", "))
    };
    Err(why.invalid("to"))
}

/// Returns the version from before the last upgrade, and the backup period from which a revert restores it.
fn way_back(database: &Database, now: Timestamp) -> Result<(String, Period), scp_model::Rejection> {
    let is_earlier =
        |version: &str| database.engine.recipes_after(version).any(|later| later == database.recipe());
    let former = database.periods().into_iter().rev().nth(1).filter(|(version, _)| is_earlier(version));
    let (version, period) = former.ok_or_else(|| message::no_upgrade_to_revert().invalid("revert"))?;
    let has_backups = period
        .until
        .is_some_and(|until| until >= database.restored_at && now.since_ms(until) < BACKUP_RETENTION_MS);
    if has_backups {
        Ok((version.to_owned(), period))
    } else {
        Err(message::revert_backups_expired().invalid("revert"))
    }
}

impl State {
    /// The next step of a database's upgrade, if one is due.
    pub fn upgrade_step(&self, id: ResourceId, now: Timestamp) -> Option<UpgradeStep> {
        let status = self.storage.databases.get(&id)?;
        let upgrade = status.upgrade_in_progress()?;
        let database = self.spec_of::<Database>(id)?;

        let primary = status.primary.and_then(|node| status.members.get(&node));
        let report = primary
            .and_then(|member| member.health.upgrade.as_ref())
            .filter(|reported| reported.id == upgrade.id);
        let failed = |why: Message| Some(UpgradeStep::Enter(UpgradePhase::Failed(why)));
        let phase = match (&upgrade.phase, report.map(|report| &report.outcome)) {
            (UpgradePhase::Resyncing, _) => {
                let is_backed_up = database.period().contains(status.backup.full_at);
                if !is_backed_up || !self.takes_writes(id) {
                    return None;
                }
                UpgradePhase::Done
            }
            (UpgradePhase::Converting, Some(UpgradeOutcome::Converted(until))) => {
                return Some(UpgradeStep::Commit(*until));
            }
            (_, Some(UpgradeOutcome::Failed(why))) => return failed(message::upgrade_engine_failed(why)),
            _ if self.is_trashed(scp_model::Unit::Member(id).subject()) => {
                return failed(message::upgrade_database_deleted());
            }
            (UpgradePhase::Rehearsing, Some(UpgradeOutcome::Rehearsed)) => UpgradePhase::Ready,
            (UpgradePhase::Rehearsing | UpgradePhase::Ready, _)
                if !self.has_upgrade_target(status, database, upgrade) =>
            {
                let root = database.engine.recipe(&upgrade.to)?.into();
                return failed(self.root_obstacle(&root, upgrade.since)?);
            }
            (UpgradePhase::Ready, _) if self.all_members_run(status) => UpgradePhase::Converting,
            (UpgradePhase::Ready, _) if now.since_ms(upgrade.since) >= READY_MS_MAX => {
                return failed(message::upgrade_members_not_ready());
            }
            _ => return None,
        };

        Some(UpgradeStep::Enter(phase))
    }

    /// Whether the upgrade's target version is available: as a root file system that the city has built, or
    /// installed on the servers of all members.
    fn has_upgrade_target(&self, status: &DatabaseStatus, database: &Database, upgrade: &Upgrade) -> bool {
        database.engine.recipe(&upgrade.to).is_some_and(|recipe| {
            let has_it = |node| self.nodes.get(node).is_some_and(|node| self.node_has(node, recipe));
            self.root_archive(&recipe.into()).is_some() || status.members.keys().all(has_it)
        })
    }

    fn all_members_run(&self, status: &DatabaseStatus) -> bool {
        let runs = |member: &Member| match member.phase {
            MemberPhase::Serving => true,
            MemberPhase::Following => member.is_confirmed && !member.is_leaving,
            MemberPhase::Starting | MemberPhase::Failing => false,
        };

        status.primary.is_some()
            && status.restarting.is_none()
            && status
                .members
                .iter()
                .all(|(node, member)| runs(member) && self.nodes.get(node).is_some_and(|node| node.is_up()))
    }
}

impl Change<'_> {
    fn begin_upgrade(&mut self, id: ResourceId, to: String, reverts_to: Option<Period>) -> Verdict {
        let name = self.state.known_resource(ResourceKey { kind: Kind::Database, id })?.name.clone();
        let (database, status) = known(self.state, id)?;
        let field = if reverts_to.is_some() { "revert" } else { "to" };
        if let Some(running) = status.upgrade_in_progress() {
            let is_same = running.to == to && running.phase.can_fail();
            let busy = || message::upgrade_in_progress(&name).invalid(field);
            return if is_same { Ok(()) } else { Err(busy()) };
        }

        if status.backup.full_at == Timestamp(0) {
            return Err(message::upgrade_needs_backup(&name).invalid(field));
        }

        // Refuse to start unless the database accepts writes, because the upgrade could not finish otherwise.
        if !self.state.takes_writes(id) && reverts_to.is_none() {
            return Err(message::upgrade_needs_writes(&name).invalid(field));
        }
        if database.former_versions.len() >= FORMER_VERSIONS_MAX {
            return Err(message::too_many_upgrades(FORMER_VERSIONS_MAX).limit_reached());
        }

        let phase = if reverts_to.is_some() { UpgradePhase::Ready } else { UpgradePhase::Rehearsing };
        let from = database.recipe().version.to_owned();
        let since = self.now();
        let upgrade = Upgrade { id: Epoch(self.index), from, to, reverts_to, phase, since };
        self.database(id, |status| status.upgrade = Some(Box::new(upgrade)));
        self.database_event(id, EventKind::ResourceChanged);
        Ok(())
    }

    fn enter_phase(&mut self, id: ResourceId, phase: UpgradePhase) {
        let has_failed = matches!(phase, UpgradePhase::Failed(_));
        let status = &self.state.storage.databases[&id];
        let database = self.state.spec_of::<Database>(id).expect("the step was checked");
        let hands_over = has_failed && status.is_converting() && has_complete_replica(database, status);
        self.set_upgrade_phase(id, phase);

        if hands_over {
            self.halt(id, false);
        }
    }

    pub(super) fn set_upgrade_phase(&mut self, id: ResourceId, phase: UpgradePhase) {
        let now = self.now();
        self.database(id, |status| {
            let upgrade = status.upgrade.as_mut().expect("a phase changes only during an upgrade");
            upgrade.phase = phase;
            upgrade.since = now;
        });
    }

    fn commit_conversion(&mut self, id: ResourceId, until: Timestamp) {
        let mut database = self.state.spec_of::<Database>(id).expect("the step was checked").clone();
        database.former_versions.push(FormerVersion { version: database.recipe().version.into(), until });
        database.version = self.database(id, |status| {
            status.members.values_mut().for_each(|member| member.is_confirmed = false);
            status.update_to = None;
            status.upgrade.as_ref().map(|upgrade| upgrade.to.clone())
        });

        self.set_upgrade_phase(id, UpgradePhase::Resyncing);
        self.publish_upgrade(id);
        self.respec(ResourceKey { kind: Kind::Database, id }, Spec::Database(database));
    }
}
