//! What a name means: the existing object, with the backups of its *predecessors*, the deleted objects of the same project,
//! kind and name. A restore gives an object a new id while the trash has the old one, so ids do not connect them.

use scp_model::{
    Kind, ProjectId, Subject,
    backup::target::{SavedKind, SavedObject},
};

use super::{BackupHistory, RestorePoint, RestoreQuery, Unresolved};
use crate::State;

impl State {
    /// The existing service of a project that has this name or id.
    pub fn living_object(&self, project: ProjectId, kind: SavedKind, text: &str) -> Option<SavedObject> {
        let resource = |kind| Some(Subject::Resource(self.find_resource(kind, Some(project), text)?.key()));
        let subject = match kind {
            SavedKind::App => resource(Kind::App),
            SavedKind::Share | SavedKind::Volume => resource(Kind::Volume),
            SavedKind::Database => resource(Kind::Database),
            SavedKind::Vm => self
                .vms_of(project)
                .find(|vm| vm.spec.name.as_str() == text || Subject::Vm(vm.id).id() == text)
                .map(|vm| Subject::Vm(vm.id)),
            SavedKind::Project | SavedKind::City => None,
        };
        self.saved_object(subject?).filter(|object| object.kind == kind)
    }

    /// The existing object that has the name of a deleted one.
    pub fn successor_of(&self, project: ProjectId, object: &SavedObject) -> Option<SavedObject> {
        if self.saved_object(object.subject).is_some() {
            return None;
        }
        self.living_object(project, object.kind, object.name.as_str())
    }

    /// An object's predecessors that have backups in a repository.
    pub fn predecessors(&self, history: &BackupHistory<'_>, living: &SavedObject) -> Vec<Subject> {
        let mut objects = history.objects();
        objects.retain(|object| object.kind == living.kind && object.name == living.name);

        let subjects = objects.into_iter().map(|object| object.subject);
        subjects
            .filter(|subject| *subject != living.subject && self.saved_object(*subject).is_none())
            .collect()
    }

    /// Resolves a restore request to a restore point. It is ambiguous if the name matches in several projects, or only
    /// matches several deleted objects.
    pub fn restore_point(&self, query: &RestoreQuery<'_>) -> Result<RestorePoint<'_>, Unresolved<'_>> {
        let mut points = Vec::new();
        let mut missing = Unresolved::NoBackup;
        for project in query.projects {
            let found = match self.living_object(*project, query.kind, query.name) {
                Some(living) => self.point_of_living(*project, &living, query),
                None => {
                    self.point_of_any(&RestoreQuery { projects: std::slice::from_ref(project), ..*query })
                }
            };

            match found {
                Ok(point) => points.push(point),
                Err(Unresolved::Ambiguous(several)) => points.extend(several),
                Err(Unresolved::NoPoint) => missing = Unresolved::NoPoint,
                Err(Unresolved::NoBackup) => {}
            }
        }

        if points.len() > 1 { Err(Unresolved::Ambiguous(points)) } else { points.pop().ok_or(missing) }
    }

    /// A predecessor counts only for a time before it was replaced. Without a time, it counts until the object has a backup.
    fn point_of_living(
        &self,
        project: ProjectId,
        living: &SavedObject,
        query: &RestoreQuery<'_>,
    ) -> Result<RestorePoint<'_>, Unresolved<'_>> {
        let mut histories = self.backup_histories(project);
        let has_backup = histories.iter().any(|history| !history.entries(living.subject).is_empty());
        histories.retain(|history| query.from.is_none_or(|from| history.key.target == *from));

        let mut points = Vec::new();
        let mut missing = Unresolved::NoBackup;
        for history in &histories {
            let mut subjects = self.predecessors(history, living);
            if !subjects.is_empty() || !history.entries(living.subject).is_empty() {
                missing = Unresolved::NoPoint;
            }

            subjects.retain(|subject| {
                let Some(to) = query.to else { return !has_backup };
                let deleted_at = history.repository.objects.get(subject).and_then(|object| object.deleted_at);
                to < self.creation_time(living.subject) || deleted_at.is_some_and(|end| to < end)
            });
            subjects.push(living.subject);
            points.extend(subjects.into_iter().filter_map(|subject| history.point(subject, query.to)));
        }

        // A database that has left the trash also covers the time in which its predecessor was in use, so that one wins a tie.
        let best = points.into_iter().max_by_key(|point| {
            let is_reached = self.backup_worker(point.repository, self.time).is_some();
            (point.at, point.object.subject != living.subject, is_reached)
        });
        best.ok_or(missing)
    }
}
