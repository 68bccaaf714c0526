//! Queries of the Keystone objects in the [directory](scp_model::tenancy::directory).

use std::collections::BTreeSet;

use scp_model::{
    ProjectId, UserId,
    tenancy::directory::{Assignment, Entry, EntryKey, EntryKind, GroupMember, Holder, Target},
};

use crate::State;

impl State {
    pub fn entry(&self, key: &EntryKey) -> Option<&Entry> {
        self.tenancy.directory.get(key).map(|stored| &stored.entry)
    }

    /// The entries of one kind, by id.
    pub fn entries(&self, kind: EntryKind) -> impl Iterator<Item = (&str, &Entry)> {
        let from = self.tenancy.directory.range(kind.key("")..);
        from.take_while(move |(key, _)| key.kind == kind)
            .map(|(key, stored)| (key.id.as_str(), &stored.entry))
    }

    pub fn assignments(&self) -> impl Iterator<Item = &Assignment> {
        self.entries(EntryKind::Assignment).filter_map(|(_, entry)| match entry {
            Entry::Assignment(assignment) => Some(assignment),
            _ => None,
        })
    }

    pub fn is_in_group(&self, user: UserId, group: &str) -> bool {
        self.entry(&GroupMember { group_id: group.to_owned(), user_id: user }.key()).is_some()
    }

    /// The Keystone role assignments of a user, and of the user's groups.
    pub fn assignments_of(&self, user: UserId) -> impl Iterator<Item = &Assignment> {
        self.assignments().filter(move |assignment| match &assignment.holder {
            Holder::User(holder) => *holder == user,
            Holder::Group(group) => self.is_in_group(user, group),
        })
    }

    /// The ids of the additional Keystone roles that a user has in a project. Only other OpenStack services
    /// interpret them: they grant nothing in the city.
    pub fn extra_roles(&self, user: UserId, project: ProjectId) -> BTreeSet<&str> {
        let here = self.assignments_of(user).filter(|assignment| assignment.project_id == project);
        here.map(|assignment| assignment.role_id.as_str()).collect()
    }

    pub(crate) fn has_target(&self, target: &Target) -> bool {
        match target {
            Target::Entry(key) => self.tenancy.directory.contains_key(key),
            Target::User(user) => self.tenancy.users.contains_key(user),
            Target::Project(project) => self.tenancy.projects.contains_key(project),
        }
    }

    /// Checks that each directory entry is stored under its own kind, and that the objects it refers to exist.
    pub(crate) fn check_directory(&self) -> Result<(), String> {
        let broken = self.tenancy.directory.iter().find(|(key, stored)| {
            key.kind != stored.entry.kind()
                || !stored.entry.targets().iter().all(|target| self.has_target(target))
        });
        broken.map_or(Ok(()), |(key, _)| Err(format!("{key} is misfiled or refers to a missing object")))
    }
}
