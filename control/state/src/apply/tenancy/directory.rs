//! Changes the [directory](scp_model::tenancy::directory).

use std::sync::Arc;

use scp_model::{
    EventKind, Rejection, Subject, UserId,
    command::ChangeDirectory,
    encryption::secret::counted_len,
    tenancy::directory::{Entry, EntryKey, EntryKind, Registered, Target},
    texts,
};

use crate::{
    State,
    apply::{
        Change, Effect, Verdict,
        check::{bytes_within, invalid, line_within, room_for},
    },
    limits::{BLOB_BYTES_MAX, ENTRIES_MAX, ENTRY_BYTES_MAX, ENTRY_ID_BYTES_MAX, RELATIONS_MAX},
};

impl Effect for ChangeDirectory {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &mut *change.state;
        let key = &self.key;
        line_within("id", &key.id, ENTRY_ID_BYTES_MAX)?;

        // Storing a suspended credential resumes it, even if it is unchanged.
        if state.entry(key) == self.entry.as_ref() && !state.is_entry_suspended(key) {
            return Ok(());
        }
        if state.tenancy.directory.get(key).map(|entry| entry.version) != self.version {
            return Err(Rejection::Changed { subject: Subject::City });
        }

        if let Some(entry) = &self.entry {
            check_bounds(state, key, entry)?;
            check_references(state, key, entry)?;
            let version = self.version.unwrap_or_default().saturating_add(1);
            state.tenancy.directory.insert(
                key.clone(),
                Arc::new(Registered { entry: entry.clone(), version, is_suspended: false }),
            );
        } else {
            let target = Target::Entry(key.clone());
            if key.kind == EntryKind::Region
                && let Some(user) = state.referring_to(&target).first()
            {
                return Err(Rejection::Forbidden { why: texts::in_use_by(&key, &user).into() });
            }
            state.tenancy.directory.remove(key);
            state.drop_entries_of(&target);
        }

        change.event(Subject::City, None, EventKind::SettingsChanged);
        Ok(())
    }
}

fn check_bounds(state: &State, key: &EntryKey, entry: &Entry) -> Verdict {
    let (is_filed, most) = match entry {
        Entry::Membership(membership) => (membership.key() == *key, RELATIONS_MAX),
        Entry::Assignment(assignment) => (assignment.key() == *key, RELATIONS_MAX),
        _ => (entry.kind() == key.kind, ENTRIES_MAX),
    };

    if !is_filed {
        return Err(invalid("id", "does not match the entry"));
    }

    let encoded = scp_codec::to_payload(&entry.redacted()).expect("what a log can hold encodes");
    bytes_within(key.kind.word(), encoded.len(), ENTRY_BYTES_MAX)?;
    entry.blob().map_or(Ok(()), |blob| {
        bytes_within("blob", counted_len(state.level, blob.0.as_bytes()), BLOB_BYTES_MAX)
    })?;

    let others = || state.entries(key.kind).filter(|(id, _)| *id != key.id);
    if let Some(name) = entry.unique_name() {
        line_within("name", name, ENTRY_ID_BYTES_MAX)?;
        if others().filter_map(|(_, other)| other.unique_name()).any(|other| other.eq_ignore_ascii_case(name))
        {
            return Err(Rejection::NameTaken { kind: key.kind.word().into(), name: name.into() });
        }
    }

    room_for("directory entries of one kind", others().count(), most)
}

fn check_references(state: &State, key: &EntryKey, entry: &Entry) -> Verdict {
    match entry.targets().into_iter().find(|target| !state.has_target(target)) {
        Some(Target::Entry(key)) => return Err(invalid(key.kind.word(), texts::does_not_exist(&key))),
        Some(Target::User(user)) => return Err(Rejection::NotFound { subject: Subject::User(user) }),
        Some(Target::Project(id)) => return Err(Rejection::NotFound { subject: Subject::Project(id) }),
        None => {}
    }

    let parent = |entry: &Entry| match entry {
        Entry::Region(region) => Some(EntryKind::Region.key(region.parent_region_id.as_ref()?)),
        _ => None,
    };

    let ancestors = std::iter::successors(parent(entry), |region| parent(state.entry(region)?));
    if ancestors.take(ENTRIES_MAX).any(|ancestor| ancestor == *key) {
        Err(invalid("parent_region_id", "a region cannot be its own ancestor"))
    } else {
        Ok(())
    }
}

impl State {
    pub fn is_entry_suspended(&self, key: &EntryKey) -> bool {
        self.tenancy.directory.get(key).is_some_and(|registered| registered.is_suspended)
    }

    /// Suspends a user's credentials, such as S3 keys. The new version refuses a change that was prepared before.
    pub(super) fn suspend_credentials_of(&mut self, user: UserId) {
        let keys = self.referring_to(&Target::User(user));
        for key in keys.iter().filter(|key| key.kind == EntryKind::Credential) {
            let Some(registered) = self.tenancy.directory.get_mut(key).map(Arc::make_mut) else { continue };
            registered.is_suspended = true;
            registered.version = registered.version.saturating_add(1);
        }
    }

    fn referring_to(&self, target: &Target) -> Vec<EntryKey> {
        let referring =
            self.tenancy.directory.iter().filter(|(_, stored)| stored.entry.targets().contains(target));
        referring.map(|(key, _)| key.clone()).collect()
    }

    /// Deletes the entries that refer to a deleted object, directly or through a group.
    pub(super) fn drop_entries_of(&mut self, target: &Target) {
        for key in self.referring_to(target) {
            self.tenancy.directory.remove(&key);
            if key.kind == EntryKind::Group {
                self.drop_entries_of(&Target::Entry(key));
            }
        }
    }
}
