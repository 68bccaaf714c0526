//! The items of a project, and the objects that their backups contain.

use scp_model::{
    Kind, Name, ProjectId, ResourceId, ResourceKey, Subject, Timestamp,
    app::App,
    backup_target::{BackupDescription, SavedKind, SavedObject},
    resource::{Resource, Spec},
    volume::{Contents, Volume},
};

use crate::{NameScope, State};

fn resource(kind: Kind, id: ResourceId) -> Subject {
    Subject::Resource(ResourceKey { kind, id })
}

impl State {
    /// A project's resources of one kind, without the trash, in the order of their names.
    pub(crate) fn resources_in(&self, project: ProjectId, kind: Kind) -> impl Iterator<Item = &Resource> {
        let scope = NameScope::Resources(kind, Some(project));
        let names = self.derived.names.range((scope, Name::new("0").expect("`0` is the least name"))..);
        names.take_while(move |((of, _), _)| *of == scope).filter_map(|(_, subject)| match subject {
            Subject::Resource(key) => self.resources.get(key).map(|it| &**it),
            _ => None,
        })
    }

    /// Describes an object as a backup made now would record it; `None` if it is deleted, or of a kind without backups.
    pub fn saved_object(&self, subject: Subject) -> Option<SavedObject> {
        let mut uses = Vec::new();
        let kind = match subject {
            Subject::City => SavedKind::City,
            Subject::Project(_) => SavedKind::Project,
            Subject::Vm(id) if !self.compute.vms.get(&id)?.is_deleting() => SavedKind::Vm,
            Subject::Resource(key) => match &self.resources.get(&key).filter(|it| !it.is_trashed())?.spec {
                Spec::Volume(volume) if volume.share.is_some() => SavedKind::Share,
                Spec::Volume(_) => SavedKind::Volume,
                Spec::Database(_) => SavedKind::Database,
                Spec::App(_) => {
                    uses = self.stores_of(subject);
                    uses.retain(|it| Some(*it) != self.backup_item_of(subject));
                    SavedKind::App
                }
                _ => return None,
            },
            _ => return None,
        };
        Some(SavedObject { subject, kind, name: self.name_of(subject)?.clone(), uses })
    }

    /// The backup item (the subject of a restic snapshot) that contains an object, such as the VM for an attached volume.
    pub fn backup_item_of(&self, subject: Subject) -> Option<Subject> {
        match subject {
            Subject::Resource(ResourceKey { kind: Kind::App, id }) => {
                let share = self.spec_of::<App>(id)?.template.shares().next();
                share.map(|it| resource(Kind::Volume, it)).or(self.project_of(subject).map(Subject::Project))
            }
            Subject::Resource(ResourceKey { kind: Kind::Volume, id }) => {
                Some(self.spec_of::<Volume>(id)?.vm.map_or(subject, Subject::Vm))
            }
            _ => Some(subject),
        }
    }

    /// The volumes and databases that hold an object's data.
    pub(crate) fn stores_of(&self, subject: Subject) -> Vec<Subject> {
        let mut stores = Vec::new();
        match subject {
            Subject::Vm(id) => stores.extend(self.volumes_of(id).map(|(it, _)| Subject::Resource(it.key()))),
            Subject::Resource(ResourceKey { kind: Kind::App, id }) => {
                if let Some(App { template, .. }) = self.spec_of::<App>(id) {
                    stores.extend(template.shares().map(|it| resource(Kind::Volume, it)));
                    stores
                        .extend(template.databases.values().map(|it| resource(Kind::Database, it.database)));
                }
            }
            Subject::Resource(_) => stores.push(subject),
            _ => {}
        }
        stores.sort();
        stores.dedup();
        stores
    }

    /// Describes a backup of an item at time `at`. The node that makes the backup fills in the sizes, `consistency` and `chain`.
    pub fn describe_backup(&self, item: Subject, at: Timestamp) -> Option<BackupDescription> {
        let project = self.project_of(item).and_then(|it| self.tenancy.projects.get(&it));
        let apps = project.into_iter().flat_map(|it| self.resources_in(it.id, Kind::App));
        let parts = apps.map(|it| Subject::Resource(it.key())).chain(self.stores_of(item));
        let parts = parts.filter(|it| *it != item && self.backup_item_of(*it) == Some(item));
        let has_images = matches!(item, Subject::Project(_) | Subject::City);
        let images =
            has_images.then(|| self.images_to_back_up(project.map(|it| it.id))).into_iter().flatten();
        Some(BackupDescription {
            city: self.city.as_ref()?.id,
            project: project.map(|it| (it.id, it.name.clone())),
            item: self.saved_object(item)?,
            parts: parts
                .filter(|it| !self.is_unfinished(*it))
                .filter_map(|it| self.saved_object(it))
                .collect(),
            at,
            chain: None,
            size_bytes: 0,
            data_bytes: 0,
            consistency: None,
            images: images.filter(|it| !it.is_lost()).map(|it| it.content.digest).collect(),
        })
    }

    /// A project's applications, VMs, databases, shares, and volumes without a VM.
    pub fn backup_services(&self, project: ProjectId) -> Vec<SavedObject> {
        let kinds = [Kind::App, Kind::Database, Kind::Volume].into_iter();
        let resources =
            kinds.flat_map(|kind| self.resources_in(project, kind)).map(|it| Subject::Resource(it.key()));
        let resources = resources.filter(|it| !matches!(self.backup_item_of(*it), Some(Subject::Vm(_))));
        let all = resources.chain(self.vms_of(project).map(|it| Subject::Vm(it.id)));
        all.filter(|it| !self.is_unfinished(*it)).filter_map(|it| self.saved_object(it)).collect()
    }

    /// The items that can be saved, in the order of a run: applications' files, other shares, databases, VMs, volumes, the project.
    pub(super) fn backup_items(&self, project: ProjectId) -> Vec<BackupDescription> {
        let services = self.backup_services(project).into_iter().filter(|it| it.kind != SavedKind::App);
        let stored = services.map(|it| it.subject).filter(|it| {
            let stores = self.stores_of(*it);
            stores.iter().any(|it| self.is_placed(*it)) && !stores.iter().any(|it| self.awaits_restore(*it))
        });
        let own = Some(Subject::Project(project)).filter(|it| !self.is_unfinished(*it));
        let mut items: Vec<_> =
            stored.chain(own).filter_map(|it| self.describe_backup(it, self.time)).collect();
        items.sort_by_key(|it| (it.item.kind, it.parts.is_empty()));
        items
    }

    /// The items and images that a run skips, because their data is lost or is being restored.
    pub fn skipped_by_backups(&self, target: &Name, now: Timestamp) -> Vec<Subject> {
        let mut skipped = Vec::new();
        for key in self.repositories_of(target).iter().filter(|it| self.bars_from_target(it, now).is_none()) {
            let services = key.project.into_iter().flat_map(|it| self.backup_services(it));
            let items = services.filter(|it| it.kind != SavedKind::App).map(|it| it.subject);
            skipped.extend(items.filter(|it| self.stores_of(*it).iter().any(|it| self.awaits_restore(*it))));
            skipped.extend(self.lost_images(key.project).map(|it| Subject::Image(it.id)));
        }
        skipped
    }

    /// Whether the operation that created the object, such as a restore or a push, is still running.
    fn is_unfinished(&self, subject: Subject) -> bool {
        self.operations.running.values().any(|it| it.created.contains(&subject))
    }

    fn is_placed(&self, store: Subject) -> bool {
        let Subject::Resource(ResourceKey { id, .. }) = store else { return false };
        self.is_written(id) || self.storage.databases.get(&id).is_some_and(|it| !it.members.is_empty())
    }

    /// Whether a volume or database is lost, or not completely restored.
    pub(super) fn awaits_restore(&self, store: Subject) -> bool {
        let Subject::Resource(ResourceKey { id, .. }) = store else { return false };
        self.volume_awaits_data(id) || self.database_awaits_data(id)
    }

    /// Whether some of an object's data is on no server that is up.
    pub(crate) fn has_lost_data(&self, subject: Subject) -> bool {
        self.stores_of(subject).into_iter().any(|store| {
            let Subject::Resource(ResourceKey { id, .. }) = store else { return false };
            let (volume, database) = (self.storage.volumes.get(&id), self.storage.databases.get(&id));
            let is_readable = volume.is_some_and(|it| self.openable(it).any(|node| it.is_current(node)))
                || database.is_some_and(|it| self.nodes_up().any(|node| it.primary == Some(node.id)));
            self.awaits_restore(store) || (self.is_placed(store) && !is_readable)
        })
    }

    /// Whether an item consists of volumes that nobody has written to.
    pub(super) fn is_untouched(&self, item: Subject) -> bool {
        let is_untouched = |store: &Subject| {
            matches!(store, Subject::Resource(key)
                if self.storage.volumes.get(&key.id).is_some_and(|it| it.contents == Contents::Untouched))
        };
        let stores = self.stores_of(item);
        !stores.is_empty() && stores.iter().all(is_untouched)
    }

    pub(super) fn creation_time(&self, subject: Subject) -> Timestamp {
        let at = match subject {
            Subject::Vm(id) => self.compute.vms.get(&id).map(|it| it.created_at),
            Subject::Resource(key) => self.resources.get(&key).map(|it| it.created_at),
            Subject::Project(id) => self.tenancy.projects.get(&id).map(|it| it.created_at),
            _ => None,
        };
        // Ignore a creation time in the future, which a clock correction can leave behind.
        at.filter(|at| *at <= self.time).unwrap_or_default()
    }
}
