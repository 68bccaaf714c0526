//! The register of [outside copies](scp_model::compliance::outside): transfers, exports, and data that was left behind.
//!
//! # Guarantees
//! - From [`Level::THIRD`] on, a holding that ends without its node's confirmation becomes an outside copy.
//! - A copy is listed until its erasure is confirmed. Only when the register is full, the oldest exports are forgotten.
//! - A number is never used twice.

use std::collections::BTreeSet;

use scp_model::{
    Country, Kind, Level, Name, NodeId, ProjectId, ResourceId, Subject, Timestamp, Unit,
    backup::schedule::BackupSchedule,
    compliance::{
        holding::Holding,
        outside::{CopyContent, CopyEnd, CopyPlace, OutsideCopy},
        residency::{DataClass, DataRules, Forbidden},
    },
};

use crate::{State, limits::OUTSIDE_COPIES_MAX, residency::Part};

/// Queries of outside copies.
impl State {
    /// The copies whose erasure nobody has confirmed, with their numbers.
    pub fn outside_copies(&self) -> impl Iterator<Item = (u64, &OutsideCopy)> {
        self.residency
            .outside
            .iter()
            .filter(|(_, copy)| copy.end.is_none())
            .map(|(number, copy)| (*number, copy))
    }

    /// Whose data an outside copy of the subject contains. A project's settings count as its most sensitive
    /// data.
    pub(crate) fn parts_of_copy(&self, subject: Subject) -> Vec<Part> {
        match subject {
            Subject::Project(project) => vec![Part { project, class: None }],
            _ => self.parts_of_subject(subject),
        }
    }

    /// The data class of an outside copy under these rules. It rises if the original becomes more sensitive,
    /// and never falls.
    pub(crate) fn class_under(&self, copy: &OutsideCopy, rules: &DataRules) -> Option<DataClass> {
        let parts = match copy.content {
            CopyContent::Holding(holding) => self.parts_of(holding),
            CopyContent::Object(subject) => self.parts_of_copy(subject),
            CopyContent::AuditEntries { .. } => Vec::new(),
        };

        // Once the original is deleted, a copy in another project follows the class of the owner's project.
        let fallback = matches!(copy.place, CopyPlace::Project { .. }).then(|| rules.class());
        let of_original = parts.first().map(|own| own.class.unwrap_or(rules.class()));
        copy.class.max(of_original.or(fallback))
    }

    /// The current data class of an outside copy.
    pub fn class_of_outside(&self, copy: &OutsideCopy) -> Option<DataClass> {
        let residency = copy.project.as_ref().and_then(|(project, _)| self.residency.projects.get(project));
        residency.map_or(copy.class, |residency| self.class_under(copy, &residency.rules))
    }

    /// Why a copy may not be where it is, if `project` has these rules.
    fn copy_breaks(
        &self,
        copy: &OutsideCopy,
        project: ProjectId,
        rules: &DataRules,
        now: Timestamp,
    ) -> Option<Forbidden> {
        if matches!(copy.place, CopyPlace::Project { .. }) {
            return self.copy_escapes(copy, project, rules);
        }
        self.breaks(rules, self.class_under(copy, rules), self.law_in(copy.country?), now)
    }

    /// Why a copy may not be where it is; `None` if it may, or if its country is unknown.
    pub fn forbids_outside(&self, copy: &OutsideCopy, now: Timestamp) -> Option<Forbidden> {
        let owner = copy.project.as_ref()?.0;
        let residency = self.residency.projects.get(&owner)?;
        residency.all().find_map(|rules| self.copy_breaks(copy, owner, rules, now))
    }

    /// Describes the copies in other cities and projects that would violate the data rules if `project` had `rules`.
    pub fn transfers_broken_by(&self, project: ProjectId, rules: &DataRules) -> Vec<String> {
        let transfers = self.outside_copies().filter(|(_, copy)| {
            let is_in_other_city = matches!(copy.place, CopyPlace::City { .. } | CopyPlace::Vault { .. });
            let is_own = copy.project.as_ref().is_some_and(|(id, _)| *id == project);
            (is_in_other_city && is_own) || matches!(copy.place, CopyPlace::Project { .. })
        });

        let broken = transfers.filter_map(|(number, copy)| {
            let forbidden = self.copy_breaks(copy, project, rules, self.time)?;
            let kind = copy.content.word();
            Some(format!("copy {number} of {kind} {}, {} ({forbidden})", copy.name, copy.place))
        });
        broken.collect()
    }
}

/// Changes to the register of outside copies.
impl State {
    fn add_outside(&mut self, copy: OutsideCopy) {
        if self.level < Level::THIRD {
            return;
        }

        let register = &mut self.residency.outside;
        let number = register.get_max().map_or(1, |(last, _)| last + 1);

        // Prune before inserting, so that the new entry, which has the highest number, is never the one
        // removed.
        if register.len() >= OUTSIDE_COPIES_MAX {
            let ended = register.iter().find_map(|(number, copy)| Some((*number, copy.end.as_ref()?.at)));
            let export = || {
                let mut exports =
                    register.iter().filter(|(_, copy)| matches!(copy.place, CopyPlace::Export { .. }));
                exports.next().map(|(number, copy)| (*number, copy.since))
            };

            if let Some((oldest, at)) = ended.or_else(export) {
                register.remove(&oldest);
                self.residency.holdings_known_from = self.residency.holdings_known_from.max(at);
            }
        }
        self.residency.outside.insert(number, copy);
    }

    fn with_name(&self, project: Option<ProjectId>) -> Option<(ProjectId, Name)> {
        let project = project?;
        let known = self.tenancy.projects.get(&project).map(|project| project.name.clone());
        Some((project, known.or_else(|| Name::new(project.to_string()).ok())?))
    }

    /// Records an outside copy of an object whose data was exported or transferred to `place`. Repeating that
    /// adds no entry.
    pub(crate) fn record_departure(&mut self, subject: Subject, place: CopyPlace, country: Option<Country>) {
        let content = CopyContent::Object(subject);
        let parts = self.parts_of_copy(subject);
        let class = self.class_of_parts(&parts);
        let is_same = |copy: &OutsideCopy| {
            (copy.content, &copy.place, copy.country, copy.class) == (content, &place, country, class)
        };
        if self.outside_copies().any(|(_, copy)| is_same(copy)) {
            return;
        }
        let Some(name) = self.name_of(subject).cloned() else { return };

        let project = self.with_name(self.project_of(subject));
        let since = self.time;
        self.add_outside(OutsideCopy { content, name, project, class, place, country, since, end: None });
    }

    /// Lists an outside copy for files that a node stores temporarily. The node later confirms their removal.
    pub(crate) fn list_files(&mut self, subject: Subject, name: &Name, files: Holding, node: NodeId) {
        let Some(known) = self.nodes.get(&node) else { return };
        self.add_outside(OutsideCopy {
            content: CopyContent::Holding(files),
            name: name.clone(),
            project: self.with_name(self.project_of(subject)),
            class: self.class_of_parts(&self.parts_of_copy(subject)),
            place: CopyPlace::Server { node, name: known.profile.name.clone() },
            country: Some(known.profile.country),
            since: self.time,
            end: None,
        });
    }

    /// Records an outside copy for a holding that ends although its data remains at `place`. Called before the holding ends.
    fn leave_behind(&mut self, node: NodeId, holding: Holding, place: impl FnOnce(Name) -> CopyPlace) {
        let Some(known) = self.nodes.get(&node) else { return };
        let Some(held) = self.residency.holdings.get(&(node, holding)) else { return };

        let of_project = || held.project.map(|project| self.class_of_project(project));
        self.add_outside(OutsideCopy {
            content: CopyContent::Holding(holding),
            name: held.name.clone(),
            project: self.with_name(held.project),
            class: self.class_of_parts(&self.parts_of(holding)).or_else(of_project),
            place: place(known.profile.name.clone()),
            country: Some(known.profile.country),
            since: self.time,
            end: None,
        });
    }

    /// Records that a node no longer counts as a holder of a database's backups, but still has their files.
    pub(crate) fn leave_database_backups(&mut self, node: NodeId, database: ResourceId) {
        self.leave_behind(node, Holding::Backup(database), |name| CopyPlace::Server { node, name });
    }

    /// Records the backups that remain in a deleted schedule's folder as outside copies.
    pub(crate) fn leave_folder(&mut self, schedule: &BackupSchedule) {
        for (volume, known) in &schedule.volumes {
            let Some(node) = known.last.map(|last| last.node) else { continue };
            let place = |name| CopyPlace::Folder { node, name, path: schedule.folder.clone() };
            self.leave_behind(node, Holding::VolumeBackup(*volume), place);
        }
    }

    /// Records the data left on a removed node: everything that it has not confirmed as removed.
    pub(crate) fn leave_server(&mut self, node: NodeId) {
        let awaited = self.outside_copies().filter_map(|(number, copy)| match &copy.place {
            CopyPlace::Server { node: at, name } if *at == node => Some((number, name.clone())),
            _ => None,
        });

        for (number, name) in awaited.collect::<Vec<_>>() {
            let copy = self.residency.outside.get_mut(&number).expect("the copy was listed above");
            copy.place = CopyPlace::FormerServer { node, name };
        }

        for holding in self.holdings_on(node).map(|(holding, _)| holding).collect::<Vec<_>>() {
            match holding {
                // A head stores no data.
                Holding::Unit(Unit::Head(_)) => {}
                Holding::VolumeBackup(volume) => {
                    for path in self.backup_folders_of(volume) {
                        self.leave_behind(node, holding, |name| CopyPlace::Folder { node, name, path });
                    }
                }
                Holding::Unit(_) | Holding::Image(_) | Holding::Backup(_) | Holding::Log => {
                    self.leave_behind(node, holding, |name| CopyPlace::FormerServer { node, name });
                }
            }
        }
    }

    /// The folders of the schedules that have saved a volume.
    fn backup_folders_of(&self, volume: ResourceId) -> BTreeSet<String> {
        let resources = self.resources_of(Kind::BackupSchedule);
        let schedules = resources.filter_map(|resource| self.spec_of::<BackupSchedule>(resource.id));
        schedules
            .filter(|schedule| schedule.volumes.contains_key(&volume))
            .map(|schedule| schedule.folder.clone())
            .collect()
    }

    /// Ends the outside copies that a holding had left on a node, because the node has that holding again.
    pub(crate) fn resume_holding(&mut self, holding: Holding, node: NodeId) {
        let left = self.outside_copies().filter(|(_, copy)| {
            copy.content == CopyContent::Holding(holding)
                && copy.place.server().is_some_and(|(server, _)| server == node)
        });
        for number in left.map(|(number, _)| number).collect::<Vec<_>>() {
            self.end_outside(number, None);
        }
    }

    pub(crate) fn end_outside(&mut self, number: u64, confirmed_by: Option<String>) {
        if let Some(copy) = self.residency.outside.get_mut(&number) {
            copy.end.get_or_insert(CopyEnd { at: self.time, confirmed_by });
        }
    }

    /// Records a node's audit entries up to `last_index` as an outside copy, because they contain user data
    /// and secrets in full, and not as digests.
    pub(crate) fn list_old_audit_files(&mut self, node: NodeId, last_index: u64) {
        let Some(known) = self.nodes.get(&node) else { return };
        let Some(city) = &self.city else { return };

        self.add_outside(OutsideCopy {
            content: CopyContent::AuditEntries { last_index },
            name: city.name.clone(),
            project: None,
            class: None,
            place: CopyPlace::Server { node, name: known.profile.name.clone() },
            country: Some(known.profile.country),
            since: self.time,
            end: None,
        });
    }

    /// Records an outside copy on a new node for the old, unredacted audit entries that it fetches from the other nodes.
    pub(crate) fn share_old_audit_files(&mut self, node: NodeId) {
        let last_index = self.outside_copies().find_map(|(_, copy)| match (copy.content, &copy.place) {
            (CopyContent::AuditEntries { last_index }, CopyPlace::Server { .. }) => Some(last_index),
            _ => None,
        });
        if let Some(last_index) = last_index {
            self.list_old_audit_files(node, last_index);
        }
    }

    /// Records that a server was moved to another country, with its files.
    pub(crate) fn relocate_outside(&mut self, node: NodeId) {
        let country = self.nodes.get(&node).map(|known| known.profile.country);
        let on_node = self
            .outside_copies()
            .filter(|(_, copy)| matches!(copy.place, CopyPlace::Server { node: at, .. } if at == node));
        for (number, copy) in on_node.map(|(number, copy)| (number, copy.clone())).collect::<Vec<_>>() {
            self.end_outside(number, None);
            self.add_outside(OutsideCopy { country, since: self.time, ..copy });
        }
    }
}
