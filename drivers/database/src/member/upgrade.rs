//! A member's part in a [major upgrade](scp_model::database::upgrade).
//!
//! ```text
//!   stop ─▶ archive the rest of the log ─▶ note the conversion ─▶ convert ─▶ note its end ─▶ report ─▶ the state commits it
//! ```
//! Data with a noted conversion is never served until the state has committed that conversion. If the state does not, the data
//! is replaced: by a copy of the new primary, or by the backups if there is no other member.

use std::io;

use scp_model::{
    Timestamp,
    database::{
        Encryption, Restore,
        upgrade::{Period, Upgrade, UpgradeOutcome, UpgradePhase, UpgradeReport},
    },
    op::{EnsureMember, Role},
};

use super::RunningMember;
use crate::{
    backup::{self, Keeper, Rehearsal, Unrestorable},
    conversion,
    engine::{Mode, Site, engine_of},
    place::Conversion,
    version::Programs,
};

fn upgrade_to_convert(order: &EnsureMember) -> Option<&Upgrade> {
    let is_primary = matches!(order.role, Role::Primary { .. });
    order.upgrade.as_ref().filter(|upgrade| upgrade.phase == UpgradePhase::Converting && is_primary)
}

impl RunningMember {
    /// Updates the member's persistent record to the requested version. It runs first in each iteration,
    /// because it decides which engine may start.
    pub(super) fn settle_version(&mut self, order: &EnsureMember) -> io::Result<()> {
        let is_primary = matches!(order.role, Role::Primary { .. });
        let is_committed = |conversion: &Conversion| {
            conversion.is_done && conversion.archived_until.plus_ms(1) == order.period_since
        };
        let conversion = self.note().conversion;
        if conversion.as_ref().is_some_and(is_committed) {
            self.followers = None;
            self.settled = 0;
            self.keep(|note| {
                note.conversion = None;
                note.timeline = 0;
                note.version = order.version.clone();
                note.period_since = order.period_since;
            })?;
        } else if conversion.is_some() && !is_primary {
            self.keep(|note| {
                note.conversion = None;
                note.is_made = false;
            })?;
        }

        if self.note().is_made && !self.note().version.is_empty() {
            return Ok(());
        }

        self.keep(|note| {
            note.version = order.version.clone();
            note.period_since = order.period_since;
        })
    }

    /// Whether this member's data predates a version conversion that another member made.
    pub(super) fn has_former_data(&mut self, order: &EnsureMember) -> bool {
        let note = self.note();
        note.is_made && (note.period_since != order.period_since || note.version != order.version)
    }

    /// Stops the engine of the former version, because it must not follow the converted primary, and the
    /// sandbox needs the new version's programs.
    pub(super) async fn stop_former_engine(&mut self, order: &EnsureMember) -> io::Result<()> {
        if scp_host::process::find(&self.place.running().join("engine.pid")).is_none() {
            return Ok(());
        }
        self.standby = None;
        self.watchdog = None;
        self.prepare(order).await?.stop().await
    }

    /// Converts a primary's data, or replaces it after a failed conversion. Returns whether the member must not serve.
    pub(super) async fn convert_if_due(&mut self, order: &EnsureMember) -> io::Result<bool> {
        let Some(upgrade) = upgrade_to_convert(order) else {
            if let Some(failed) = self.note().conversion {
                self.roll_back(order, failed.archived_until).await?;
            }
            return Ok(false);
        };

        let outcome = self.convert_once(order, upgrade).await;
        self.upgrade_report = Some(UpgradeReport { id: upgrade.id, outcome });
        Ok(true)
    }

    /// Converts the data, unless an earlier attempt has already decided the outcome.
    async fn convert_once(&mut self, order: &EnsureMember, upgrade: &Upgrade) -> UpgradeOutcome {
        if let Some(report) = &self.upgrade_report
            && report.id == upgrade.id
            && matches!(report.outcome, UpgradeOutcome::Failed(_))
        {
            return report.outcome.clone();
        }

        let conversion = self.note().conversion;
        match conversion {
            Some(noted) if noted.id == upgrade.id && noted.is_done => {
                UpgradeOutcome::Converted(noted.archived_until)
            }
            Some(_) => UpgradeOutcome::Failed("the conversion was interrupted".into()),
            None => match self.convert(order, upgrade).await {
                Ok(until) => UpgradeOutcome::Converted(until),
                Err(error) => UpgradeOutcome::Failed(format!("the conversion failed: {error}")),
            },
        }
    }

    /// Converts the data to the new version. Returns the time at which the former version's backups end.
    async fn convert(&mut self, order: &EnsureMember, upgrade: &Upgrade) -> io::Result<Timestamp> {
        self.require_data(order)?;
        conversion::check_space(&self.current_site())?;
        let target = self.await_programs(order, &upgrade.to).await?;

        let engine = self.shared_engine();
        tracing::info!(database = %order.database, to = upgrade.to, "its primary stops for a conversion");
        // A failure is harmless: this step only shortens the shutdown.
        let _ = engine.prepare_stop().await;
        self.close_to_clients().await?;
        self.keeper = None;
        self.watchdog = None;
        engine.stop().await?;

        // Restart the engine, so that no session is left that could write after the last log is archived.
        self.start(&*engine, order, Mode::Primary).await?;
        let site = self.current_site();
        let backup_stores = self.place.backup_stores.clone();
        let archived = Keeper::complete(
            engine.clone(),
            order.engine,
            site.clone(),
            backup_stores,
            self.backup_spec(order),
        )
        .await;
        engine.stop().await?;
        let archived_until =
            archived.map_err(|error| io::Error::other(format!("its log was not archived: {error}")))?;

        let conversion = Conversion { id: upgrade.id, archived_until, is_done: false };
        self.keep(|note| note.conversion = Some(conversion))?;
        self.is_making = true;
        match upgrade.reverts_to {
            Some(period) => self.restore_in_place(order, target, period).await?,
            None => {
                let sandbox = self.sandbox(order, site.programs.root.clone());
                conversion::convert(order.engine, &site, &sandbox, &target, order.locale.as_deref()).await?;
            }
        }
        self.sync_disk().await?;
        self.keep(|note| note.conversion = Some(Conversion { is_done: true, ..conversion }))?;
        tracing::info!(database = %order.database, to = upgrade.to, "its data is converted");
        Ok(archived_until)
    }

    async fn await_programs(&mut self, order: &EnsureMember, version: &str) -> io::Result<Programs> {
        loop {
            match self.find_programs(order, version).await {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    tokio::time::sleep(super::PAUSE).await
                }
                found => return found,
            }
        }
    }

    async fn roll_back(&mut self, order: &EnsureMember, archived_until: Timestamp) -> io::Result<()> {
        tracing::warn!(database = %order.database, "a conversion has failed, so its data is restored from its backups");
        let programs = self.find_programs(order, &order.version).await?;
        self.is_making = true;
        self.watchdog = None;

        let period = Period { since: order.period_since, until: Some(archived_until) };
        self.restore_in_place(order, programs, period).await?;
        self.sync_disk().await?;
        self.followers = None;
        self.settled = 0;
        self.keep(|note| note.conversion = None)?;
        self.inspect(order).await
    }

    /// Restores the member's data from the database's own backups, to the end of a backup period.
    async fn restore_in_place(
        &mut self,
        order: &EnsureMember,
        programs: Programs,
        period: Period,
    ) -> io::Result<()> {
        let sandbox = self.sandbox(order, programs.root.clone());
        self.place.sandboxes.remove(&sandbox.name).await?;
        self.place.sandboxes.ensure(&sandbox).await?;

        let site = Site { programs, ..self.current_site() }.with_default_settings();
        let of = order.database;
        let secret = site.secret;
        let encryption = Encryption::default();
        let from = Restore { of, secret, to: None, aside: None, encryption, period, at_least: Timestamp(0) };

        let logs = site.data.join("restore");
        let password = site.password();
        let keys = site.backup_keys();
        let backup_stores = backup::BackupStores { is_paced: false, ..self.place.backup_stores.clone() };
        let restored =
            backup::restore(&backup_stores, &from, keys, &*engine_of(order.engine, site), &password, &logs)
                .await;

        // Strip the usual advice, which is meant for a new database: deleting this database would delete its
        // backups.
        restored.map_err(|error| match Unrestorable::of(&error) {
            Some(Unrestorable { cause, .. }) => io::Error::other(format!(
                "{cause}. Keep this database, and restore its backups as another: scpctl db restore {of} --storage {}MiB",
                order.resources.disk_mib * 3
            )),
            None => error,
        })
    }

    /// Returns the upgrade rehearsal that is due, once the target version's programs are on this node.
    pub(super) async fn rehearsal(&mut self, order: &EnsureMember) -> Option<Rehearsal> {
        let upgrade = order.upgrade.as_ref().filter(|upgrade| upgrade.phase == UpgradePhase::Rehearsing)?;
        let programs = self.find_programs(order, &upgrade.to).await;
        match programs {
            Ok(target) => Some(Rehearsal { id: upgrade.id, target, locale: order.locale.clone() }),
            // Keep waiting while the city has not built the new version's root file system. If that build
            // fails, the replicated state fails the upgrade.
            Err(_) if !order.built_versions.contains(&upgrade.to) => {
                self.awaits_root_since = None;
                None
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            Err(error) => {
                let outcome = UpgradeOutcome::Failed(error.to_string());
                self.upgrade_report = Some(UpgradeReport { id: upgrade.id, outcome });
                None
            }
        }
    }
}
