//! One project's data in another project, which the owner's [outside copies](scp_model::compliance::outside) list.
//!
//! ```text
//!  a VM or volume uses another project's image ─▶ listed as used: the owner's policy follows the link to the image
//!  a snapshot, restore or flattening has no such link ─▶ listed as copied: the holder needs as strict a policy
//! ```
//! # Guarantees
//! - An entry outlasts the image and the volume, so a later restore of their backups is checked too.
//! - While a copy is listed, neither project's new policy takes effect if the holder's would be the looser one.
//! - Public data is exempt.

use std::collections::BTreeSet;

use scp_model::{
    Event, EventKind, Kind, Level, ProjectId, ResourceKey, Subject,
    compliance::{
        outside::{CopyContent, CopyPlace, OutsideCopy, ProjectUse},
        residency::{DataClass, DataRules, Forbidden},
    },
    resource::Spec,
    volume::Flattening,
};

use crate::{State, approvals::is_as_strict, residency::Part};

/// The first clause of the owning project's policy that applies to this data class, and that a copy in
/// another project would evade. `None` if the rules of that project (`holder`) are as strict.
fn escaped_clause(class: Option<DataClass>, owner: &DataRules, holder: &DataRules) -> Option<Forbidden> {
    let clauses = &owner.policy.clauses;
    let at = clauses.iter().position(|clause| clause.class <= class.unwrap_or(owner.class()))?;
    if is_as_strict(holder, owner) {
        return None;
    }
    Some(Forbidden { clause: at as u64 + 1, sentence: clauses[at].sentence() })
}

impl State {
    /// The non-public data of other projects that a copy of `source` brings into `project`. If `source` is an
    /// entire project or a deleted object, the owners are looked up in the register of outside copies.
    fn foreign_parts(&self, source: Subject, project: ProjectId) -> Vec<Part> {
        let mut parts = self.parts_of_copy(source);
        if matches!(source, Subject::Project(_)) || self.name_of(source).is_none() {
            let listed = self.outside_copies().filter(|(_, copy)| {
                matches!(copy.place, CopyPlace::Project { id, .. }
                    if source == Subject::Project(id) || copy.content == CopyContent::Object(source))
            });
            parts.extend(listed.filter_map(|(_, copy)| self.part_of_listed(copy)));
        }

        parts.retain(|part| {
            part.project != project
                && part.class != Some(DataClass::Public)
                && self.tenancy.projects.contains_key(&part.project)
        });
        parts
    }

    /// Whether a copy of `source` in `project` has data of another project.
    pub fn has_foreign_data(&self, source: Subject, project: ProjectId) -> bool {
        !self.foreign_parts(source, project).is_empty()
    }

    /// Finds another project whose policy restricts an object's data, and is stricter than that of `project`. A
    /// copy in `project` would escape that policy.
    pub fn stricter_owner(&self, source: Subject, project: ProjectId) -> Option<ProjectId> {
        let own = self.residency.projects.get(&project).cloned().unwrap_or_default();
        let own = own.next.as_ref().unwrap_or(&own.rules);
        let is_stricter = |part: &Part| {
            self.all_rules_of(part.project).any(|rules| escaped_clause(part.class, rules, own).is_some())
        };
        self.foreign_parts(source, project).into_iter().find(is_stricter).map(|part| part.project)
    }

    /// Tightens the data rules `own` of a project that a restore creates, until no data that it gets from another
    /// project evades that project's policy. This covers its registered outside copies, and copies of `sources`.
    pub fn inherited_rules(&self, project: ProjectId, mut own: DataRules, sources: &[Subject]) -> DataRules {
        let listed = self.outside_copies().filter(|(_, copy)| {
            matches!(copy.place, CopyPlace::Project { id, usage: ProjectUse::Copied, .. } if id == project)
        });
        let copied = sources.iter().flat_map(|source| self.foreign_parts(*source, project));
        for part in listed.filter_map(|(_, copy)| self.part_of_listed(copy)).chain(copied) {
            for rules in self.all_rules_of(part.project) {
                if escaped_clause(part.class, rules, &own).is_some() {
                    own.classes.insert(rules.class());
                    own.policy.clauses.retain(|clause| !rules.policy.clauses.contains(clause));
                    own.policy.clauses.extend_from_slice(&rules.policy.clauses);
                }
            }
        }

        own
    }

    /// A project's data rules: those in force, and those that are about to take effect.
    fn all_rules_of(&self, project: ProjectId) -> impl Iterator<Item = &DataRules> {
        self.residency.projects.get(&project).into_iter().flat_map(|residency| residency.all())
    }

    fn part_of_listed(&self, copy: &OutsideCopy) -> Option<Part> {
        Some(Part { project: copy.project.as_ref()?.0, class: self.class_of_outside(copy) })
    }

    /// For data that was copied from one project into another: the clause of the owner's policy that the copy
    /// would evade if `project` had `rules`. `project` may be either of the two projects.
    pub(crate) fn copy_escapes(
        &self,
        copy: &OutsideCopy,
        project: ProjectId,
        rules: &DataRules,
    ) -> Option<Forbidden> {
        let CopyPlace::Project { id: holder, usage: ProjectUse::Copied, .. } = copy.place else {
            return None;
        };

        let &(owner, _) = copy.project.as_ref()?;
        if !self.tenancy.projects.contains_key(&holder) {
            return None;
        }

        let in_force = |id: ProjectId| self.residency.projects.get(&id).cloned().unwrap_or_default().rules;
        let escaped = |of_owner: &DataRules, of_holder: &DataRules| {
            escaped_clause(self.class_under(copy, of_owner), of_owner, of_holder)
        };
        if project == owner {
            escaped(rules, &in_force(holder))
        } else if project == holder && !is_as_strict(rules, &in_force(holder)) {
            escaped(&in_force(owner), rules)
        } else {
            None
        }
    }

    /// Records an outside copy for each project, other than `project`, whose data `source` contains. Each
    /// entry names only that owner's object, so no project learns the names of another's objects.
    fn list_for_owners(&mut self, source: Subject, project: ProjectId, place: &CopyPlace) {
        for part in self.foreign_parts(source, project) {
            let mut objects =
                [source].into_iter().chain(self.sources_of(source).into_iter().map(|(subject, _)| subject));
            let own = objects.find(|subject| self.project_of(*subject) == Some(part.project));
            self.record_departure(own.unwrap_or(Subject::Project(part.project)), place.clone(), None);
        }
    }

    pub(crate) fn list_in_project(&mut self, source: Subject, id: ProjectId, usage: ProjectUse) {
        let Some(name) = self.name_of(Subject::Project(id)).cloned() else { return };
        self.list_for_owners(source, id, &CopyPlace::Project { id, name, usage });
    }

    /// Records a download as an outside copy for each other project whose data it contains. A snapshot counts
    /// as containing the data of its volume.
    pub(crate) fn list_foreign_export(&mut self, subject: Subject, place: &CopyPlace) {
        if self.level < Level::FOURTH {
            return;
        }
        let Some(project) = self.project_of(subject) else { return };

        let volume = match subject {
            Subject::Image(id) => self.compute.images.get(&id).and_then(|image| image.source),
            _ => None,
        };
        let volume =
            volume.map(|volume| Subject::Resource(ResourceKey { kind: Kind::Volume, id: volume.volume }));
        self.list_for_owners(volume.unwrap_or(subject), project, place);
    }

    /// The images or the database from which an object has data.
    fn sources_of(&self, subject: Subject) -> Vec<(Subject, ProjectUse)> {
        let spec = match subject {
            Subject::Vm(id) => {
                let images = self.compute.vms.get(&id).into_iter().flat_map(|vm| vm.spec.images());
                return images.map(|image| (Subject::Image(image), ProjectUse::Used)).collect();
            }
            Subject::Resource(key) => self.resources.get(&key).map(|resource| &resource.spec),
            _ => None,
        };

        let source = match spec {
            Some(Spec::Volume(volume)) => {
                let is_linked = volume.flattening == Flattening::Off;
                let usage = if is_linked { ProjectUse::Used } else { ProjectUse::Copied };
                volume.image.map(|image| (Subject::Image(image), usage))
            }
            Some(Spec::Database(database)) => database.from.as_ref().map(|from| {
                (Subject::Resource(ResourceKey { kind: Kind::Database, id: from.of }), ProjectUse::Copied)
            }),
            _ => None,
        };
        source.into_iter().collect()
    }

    /// Records outside copies for other projects' data in the objects that a command has created or changed.
    pub(crate) fn list_foreign_sources(&mut self, events: &[Event]) {
        if self.level < Level::FOURTH {
            return;
        }

        let mut objects: Vec<Subject> = events.iter().map(|event| event.subject).collect();

        // These events require a scan of all objects: an image that is in use may have stopped being public,
        // and a city that was just upgraded has recorded no such copies yet.
        let concerns_all = |event: &Event| {
            matches!(
                event.kind,
                EventKind::ImageChanged | EventKind::DataClassSet { .. } | EventKind::LevelRaised { .. }
            )
        };

        if events.iter().any(concerns_all) {
            objects.extend(self.compute.vms.keys().copied().map(Subject::Vm));
            objects.extend(self.resources.keys().copied().map(Subject::Resource));
        }

        let mut foreign_uses = BTreeSet::new();
        for object in objects {
            for (source, usage) in self.sources_of(object) {
                if let Some(owner) = self.project_of(source)
                    && let Some(holder) = self.project_of(object)
                    && owner != holder
                {
                    foreign_uses.insert((source, holder, usage));
                }
            }
        }

        for (source, holder, usage) in foreign_uses {
            self.list_in_project(source, holder, usage);
        }
    }
}
