//! Commands for [vaults](scp_model::backup::vault), and the state that is sent to one.
//!
//! # Guarantees
//! - An object is listed as an outside copy before it is sent, and only if treaty and policy allow it at that place in the log.
//! - That entry ends only after its date.
//! - A restore changes only volumes and databases that are lost.

use std::sync::Arc;

use scp_model::{
    Actor, EventKind, ImageId, Kind, Name, NodeId, ProjectId, Rejection, ResourceId, ResourceKey, Subject,
    Timestamp,
    app::settings::AppSettings,
    backup::vault::{
        ChangeVault, EVERY_S_MIN, FAILURES_MAX, HostedVault, KEEP_S_MAX, ReportVault, RestoreRequest, Vault,
        VaultChange, VaultFailure, VaultReport, VaultRun, VaultSettings,
    },
    command::{CreateImage, RetireImage},
    compliance::{
        erasure::ProjectErasure,
        holding::Holding,
        outside::{CopyContent, CopyPlace},
    },
    database::{Database, DatabaseStatus, fetched::FetchedFiles},
    encryption::secret::CITY_KEY,
    image::{ImageContent, Visibility},
    resource::Spec,
    volume::{Flattening, Volume},
};

use super::begin_again::NewBeginning;
use crate::{
    State,
    apply::{
        Change, Effect, Verdict,
        check::{clipped, invalid, stale},
    },
    limits::MESSAGE_BYTES_MAX,
    resources::{self, Draft},
    vaults::fetched_id,
};

impl Effect for ChangeVault {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let city = &self.city;
        let index = change.index;
        let now = change.now();
        let treaty = change.state.vault_treaty(city, now).map(|(_, treaty)| treaty.city);
        let treaty = treaty.map_err(|why| invalid("city", why));
        let of_target = change.state.target_change_of(self);
        match &self.change {
            VaultChange::Set(settings) => {
                treaty.and_then(|_| settings_are_acceptable(settings))?;
                of_target.map_or(Ok(()), |command| command.apply(change))?;

                let new = || Vault {
                    settings: settings.clone(),
                    added_at: now,
                    backup_request: None,
                    restore_request: None,
                    last_backup: None,
                    last_restore: None,
                    complete_at: None,
                };

                let vault = change.state.residency.vaults.entry(city.clone()).or_insert_with(new);
                vault.settings = settings.clone();
                vault.backup_request = Some(index);
            }
            VaultChange::Remove => {
                change.vault(city)?;
                of_target.map_or(Ok(()), |command| command.apply(change))?;
                change.state.residency.vaults.remove(city);
            }
            VaultChange::BackUp => treaty.and_then(|_| change.vault(city))?.backup_request = Some(index),
            VaultChange::Restore { to } => {
                treaty.and_then(|_| change.vault(city))?.restore_request =
                    Some(RestoreRequest { index, to: *to });
            }
            &VaultChange::Host { node, quota_bytes, keep_s_max } => {
                let hosted = HostedVault { city: treaty?, node, quota_bytes, keep_s_max };
                change.state.may_host(city, &hosted)?;
                change.state.residency.hosted_vaults.insert(city.clone(), hosted);
            }
        }

        change.event(Subject::City, None, EventKind::SettingsChanged);
        Ok(())
    }
}

fn settings_are_acceptable(settings: &VaultSettings) -> Verdict {
    if settings.every_s < EVERY_S_MIN {
        return Err(invalid("every_s", format!("is at least {EVERY_S_MIN} seconds")));
    }
    if !(settings.every_s..=KEEP_S_MAX).contains(&settings.keep_s) {
        return Err(invalid("keep_s", "is at least the interval between backups, and at most ten years"));
    }
    if settings.classes.is_empty() { Err(invalid("classes", "names one class at least")) } else { Ok(()) }
}

impl Effect for ReportVault {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let partner = &self.partner;
        match &self.report {
            VaultReport::Sending { subjects, until } => change.list_sent(partner, subjects, *until)?,
            VaultReport::BackedUp { request, run } => {
                let vault = change.vault(partner)?;
                vault.backup_request.take_if(|open| Some(*open) == *request);
                if run.failed == 0 {
                    vault.complete_at = vault.complete_at.max(Some(run.started_at));
                }
                vault.last_backup = Some(bounded(run));
            }
            VaultReport::Removed { before } => {
                let now = change.now();
                let removed = change.state.outside_copies().filter(|(_, copy)| {
                    matches!(&copy.place, CopyPlace::Vault { name, until }
                        if name == partner && until < before && *until <= now)
                });
                for number in removed.map(|(number, _)| number).collect::<Vec<_>>() {
                    change.state.end_outside(number, Some(format!("the city {partner}")));
                }
            }
            VaultReport::VolumeRestored { volume, image } => {
                change.whole(|change| change.restore_lost_volume(*volume, image.as_ref(), self.node))?;
            }
            VaultReport::DatabaseRestored { database, secret } => {
                let files = FetchedFiles { id: fetched_id(*database), secret: *secret, to: None };
                let key = ResourceKey { kind: Kind::Database, id: *database };
                let name = change.state.known_resource(key)?.name.clone();
                change.restore_lost_database(*database, files, |_| {})?;
                change.state.list_files(Subject::Resource(key), &name, Holding::Backup(files.id), self.node);
            }
            VaultReport::Restored { request, run } => {
                let vault = change.vault(partner)?;
                vault.restore_request.take_if(|open| open.index == *request);
                vault.last_restore = Some(bounded(run));
            }
        }

        Ok(())
    }
}

fn bounded(run: &VaultRun) -> VaultRun {
    let failures = run.failures.iter().take(FAILURES_MAX);
    let clip = |failure: &VaultFailure| VaultFailure {
        subject: failure.subject,
        why: clipped(&failure.why, MESSAGE_BYTES_MAX),
    };
    VaultRun { failures: failures.map(clip).collect(), ..*run }
}

impl Change<'_> {
    fn vault(&mut self, partner: &Name) -> Result<&mut Vault, Rejection> {
        let missing = || invalid("city", format!("this city has no vault in {partner}"));
        self.state.residency.vaults.get_mut(partner).ok_or_else(missing)
    }

    /// Lists objects that were sent to a partner city as outside copies. An object has one entry for each
    /// partner, with the latest retention date.
    fn list_sent(&mut self, partner: &Name, subjects: &[Subject], until: Timestamp) -> Verdict {
        let state = &*self.state;
        let now = self.now();
        let (_, treaty) = state.vault_treaty(partner, now).map_err(stale)?;
        let country = treaty.country;
        if let Some(why) = subjects.iter().find_map(|subject| state.bars_from_vault(partner, *subject, now)) {
            return Err(Rejection::Forbidden { why });
        }

        let listed = state.outside_copies().filter_map(|(number, copy)| match (copy.content, &copy.place) {
            (CopyContent::Object(subject), CopyPlace::Vault { name, until })
                if name == partner && copy.country == Some(country) =>
            {
                Some((subject, (number, *until, state.class_of_outside(copy))))
            }
            _ => None,
        });

        let listed: std::collections::BTreeMap<_, _> = listed.collect();
        let place = |until| CopyPlace::Vault { name: partner.clone(), until };
        for subject in subjects {
            if let Some(&(number, listed_until, class)) = listed.get(subject)
                && let Some(copy) = self.state.residency.outside.get_mut(&number)
            {
                copy.place = place(listed_until.max(until));
                copy.class = class;
            } else {
                self.state.record_departure(*subject, place(until), Some(country));
            }
        }

        Ok(())
    }

    fn restore_lost_volume(
        &mut self,
        id: ResourceId,
        image: Option<&(ImageId, ImageContent)>,
        node: NodeId,
    ) -> Verdict {
        let key = ResourceKey { kind: Kind::Volume, id };
        let resource = self.state.known_resource(key)?;
        let is_lost = self.state.storage.volumes.get(&id).is_some_and(|status| status.is_lost());
        let (before, project) = match (self.state.spec_of::<Volume>(id), resource.project) {
            (Some(before), Some(project)) if is_lost => (*before, project),
            _ => return Err(stale("the volume is not lost")),
        };

        let mut volume = Volume { image: None, reverts: before.reverts + 1, ..before };
        if let Some((image, content)) = image {
            let name = Name::new(format!("restored-{image}")).expect("a word and an id are a name");
            let visibility = Visibility::Private;
            let content = content.clone();
            let firmware = Default::default();
            volume.size_mib = volume.size_mib.max(content.virtual_size_bytes.div_ceil(1 << 20));

            CreateImage {
                id: *image,
                project,
                name,
                visibility,
                content,
                held_by: node,
                firmware,
                origin: None,
            }
            .apply(self)?;
            self.state.inherit_class(*image, id);
            volume.image = Some(*image);
        }

        let draft =
            Draft { id, name: &resource.name, project: resource.project, before: Some(&resource.spec) };
        let spec = resources::complete(self.state, &draft, Spec::Volume(volume))?;
        self.respec(key, spec);

        let is_flattened =
            self.state.spec_of::<Volume>(id).is_some_and(|volume| volume.flattening != Flattening::Off);
        match volume.image {
            Some(id) if is_flattened => RetireImage { id }.apply(self),
            Some(_) | None => Ok(()),
        }
    }

    /// Restores a lost database in place, by the same mechanism that creates a database from another one's
    /// backups. It keeps its id, addresses, users and bindings.
    pub(in crate::apply) fn restore_lost_database(
        &mut self,
        id: ResourceId,
        files: FetchedFiles,
        adjust: impl FnOnce(&mut Database),
    ) -> Verdict {
        let (database, status) = crate::apply::database::known(self.state, id)?;
        if !status.is_lost() {
            return Err(stale("the database is not lost"));
        }

        let mut restored = Database { from: Some(files.source()), ..database.clone() };
        adjust(&mut restored);

        let term = status.term;
        let since = self.now();
        self.database(id, |status| {
            *status = DatabaseStatus { term, since, revision: status.revision, ..DatabaseStatus::default() };
        });
        self.respec(ResourceKey { kind: Kind::Database, id }, Spec::Database(restored));
        Ok(())
    }

    /// Removes a project, ignoring all protection, from a state in which nothing is placed.
    fn leave_out(&mut self, project: ProjectId) {
        let Some(name) = self.state.name_of(Subject::Project(project)).cloned() else { return };
        let own = self.state.compute.images.values().filter(|image| image.project == project);
        let images: Vec<ImageId> = own.map(|image| image.id).collect();
        for id in &images {
            self.state.compute.images.get_mut(id).expect("it was listed above").settings.is_protected = false;
        }

        let mut settings = self.state.app_settings().clone();
        settings.roots.retain(|_, root| !images.contains(&root.archive));

        if settings != *self.state.app_settings() {
            self.respec(
                ResourceKey { kind: Kind::AppSettings, id: AppSettings::ID },
                Spec::AppSettings(settings),
            );
        }

        let erasure = ProjectErasure {
            department: name.clone(),
            name,
            project_created_at: self.now(),
            started_at: self.now(),
            requested_by: String::new(),
            approved_by: Vec::new(),
            managers: Default::default(),
            databases: Default::default(),
            folders: Default::default(),
            removed_at: None,
            had_key: false,
        };

        self.state.residency.erasures.insert(project, erasure);
        self.drop_all(project, |kind| kind == Kind::BackupSchedule);
        self.advance_erasure(project);
    }
}

impl State {
    fn may_host(&self, city: &Name, hosted: &HostedVault) -> Verdict {
        let profile = &self.known_node(hosted.node)?.profile;
        if self.city.as_ref().is_some_and(|own| own.country != profile.country) {
            let why = format!(
                "{} is in {}, and the treaty names this city's own country",
                profile.name, profile.country
            );
            return Err(invalid("node", why));
        }

        let before = self.residency.hosted_vaults.get(city).and_then(|vault| self.nodes.get(&vault.node));
        if let Some(before) = before.filter(|node| node.id != hosted.node) {
            return Err(invalid("node", format!("the vault is on {}, and cannot move", before.profile.name)));
        }

        if (EVERY_S_MIN..=KEEP_S_MAX).contains(&hosted.keep_s_max) {
            Ok(())
        } else {
            Err(invalid("max_keep_s", format!("is between {EVERY_S_MIN} seconds and ten years")))
        }
    }

    /// Builds the copy of the state that is sent to a vault. It looks as if all servers except an empty
    /// `node` were lost, and omits the `left_out` projects. It also omits the history, which names projects
    /// whose policies are no longer known.
    pub fn without_projects(&self, left_out: &[ProjectId], node: NodeId) -> Result<Self, Rejection> {
        let city = self.city.clone().ok_or(Rejection::NotInitialised)?;
        let known = self.known_node(node)?;
        let public_key = known.public_key;
        let profile = known.profile.clone();
        let mut state =
            self.begin_again(&NewBeginning { city, node, public_key, profile, now: self.time })?;
        let index = state.index;
        let mut change = Change::new(&mut state, index, Actor::Local(node));
        left_out.iter().for_each(|project| change.leave_out(*project));

        let inconsistent = |why: String| invalid("backup", why);
        if let Some(project) = left_out.iter().find(|project| state.tenancy.projects.contains_key(*project)) {
            return Err(inconsistent(format!("project {project} cannot be left out")));
        }

        let described = state.tenancy.labels.keys().chain(state.tenancy.annotations.keys());
        let gone: Vec<Subject> =
            described.copied().filter(|subject| state.name_of(*subject).is_none()).collect();
        gone.into_iter().for_each(|subject| state.tenancy.forget(subject));

        let copies = state.residency.outside.iter().filter(|(_, copy)| {
            copy.project.as_ref().is_none_or(|(project, _)| state.tenancy.projects.contains_key(project))
        });
        state.residency.outside = copies.map(|(number, copy)| (*number, copy.clone())).collect();
        state.residency.holdings_known_from = self.time;
        state.residency.past_holdings.clear();
        state.residency.erasures.clear();
        state.residency.hosted_vaults.clear();

        let vaults = state.residency.vaults.iter().map(|(partner, vault)| {
            (
                partner.clone(),
                Vault { restore_request: None, last_backup: None, last_restore: None, ..vault.clone() },
            )
        });
        state.residency.vaults = vaults.collect();

        let repositories = state.backups.repositories.clone().into_iter();
        state.backups.repositories = repositories
            .filter(|(key, _)| {
                key.project.is_none_or(|project| state.tenancy.projects.contains_key(&project))
            })
            .collect();

        let rules = state.tenancy.approvers.clone().into_iter();
        state.tenancy.approvers = rules
            .filter(|(owner, _)| owner.is_none_or(|owner| state.tenancy.projects.contains_key(&owner)))
            .collect();
        state.tenancy.approvals.clear();
        state.events.clear();
        state.requests = Default::default();

        let keys = &mut Arc::make_mut(&mut state.keys).projects;
        keys.retain(|project, _| *project == CITY_KEY || state.tenancy.projects.contains_key(project));
        crate::invariants::check(&state).map_err(inconsistent)?;
        Ok(state)
    }
}
