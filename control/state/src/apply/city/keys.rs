//! The keys of encryption at rest. The state cannot read them; it guards against their loss.
//!
//! # Guarantees
//! - A project key is never replaced, and is removed only with its project, or with that project's last backup.
//! - Dealings form one sequence, and each carries every earlier secret that a project key needs.
//! - A rotation is part of the dealing's commit, and changes the key of no existing object.
//! - Every dealing can be opened with a recovery code.

use std::sync::Arc;

use scp_model::{
    Level, Rejection, ResourceId, Subject,
    backup::{schedule::BackupSchedule, target::BackupTarget},
    command::{AddProjectKey, DealSecret, SetRecoveryKey},
    encryption::{
        keys::{Dealing, HOLDERS_MAX, Wrapped, folder_id},
        secret::CITY_KEY,
    },
};

use super::time::each;
use crate::{
    apply::{
        Change, Effect, Verdict,
        check::{invalid, stale},
    },
    limits::{FORMER_SECRETS_MAX, WRAPPED_KEY_BYTES_MAX},
};

impl Effect for SetRecoveryKey {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let current = change.state.keys.recovery_key;
        if current != Some(self.key) && current != self.replaces {
            return Err(Rejection::Changed { subject: Subject::City });
        }
        Arc::make_mut(&mut change.state.keys).recovery_key = Some(self.key);
        Ok(())
    }
}

impl Effect for DealSecret {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let Dealing { threshold, holders, sealed, former, .. } = &self.dealing;
        if *threshold == 0 || !(usize::from(*threshold)..=HOLDERS_MAX).contains(&holders.len()) {
            return Err(invalid("holders", "are too few or too many"));
        }
        if former.len() > FORMER_SECRETS_MAX {
            let what = "former secrets".into();
            return Err(Rejection::LimitReached { what, limit: FORMER_SECRETS_MAX as u64 });
        }

        former.values().chain([sealed]).try_for_each(is_a_key)?;
        if let Some(why) = change.state.keys.obstacle_to(&self.dealing) {
            return Err(stale(why));
        }
        if holders.keys().any(|node| !change.state.nodes.contains_key(node)) {
            return Err(stale("a holder of a share has left the city"));
        }

        let before = Arc::make_mut(&mut change.state.keys).dealing.replace(self.dealing.clone());
        let old_code = before.map(|dealing| dealing.recovery_key);
        if change.state.level >= Level::FOURTH && old_code != Some(self.dealing.recovery_key) {
            // Record that the existing backup folders keep their old keys. This also applies to the city's
            // first recovery code, because earlier states contain those keys in clear text.
            let left = std::mem::take(&mut Arc::make_mut(&mut change.state.keys).left_folders);
            let schedules = change.state.each::<BackupSchedule>();
            let folders = schedules.map(|(_, schedule)| folder_id(schedule.repository)).chain(left).collect();
            change.pin_keys(folders);
            if old_code.is_some() {
                change.rotate_keys(self.dealing.generation);
            }
        }

        Ok(())
    }
}

impl Change<'_> {
    fn pin_keys(&mut self, objects: Vec<ResourceId>) {
        let keys = Arc::make_mut(&mut self.state.keys);
        let rotation = keys.rotation();
        for id in objects {
            keys.pinned.entry(id).or_insert(rotation);
        }
    }

    fn rotate_keys(&mut self, generation: u64) {
        let before = self.state.keys.rotation();
        let index = self.index;
        let now = self.now();
        let objects = self.state.objects_with_derived_keys();
        self.pin_keys(objects);
        Arc::make_mut(&mut self.state.keys).rotations.insert(generation, now);

        // At level 4, the targets keep their keys. Each one in use gets a last backup of the city's state, so that the new recovery
        // code opens it. A target that has received no data since an earlier key rotation is included only if no target is in use.
        let is_in_use =
            |target: &BackupTarget| target.access.rotation == before || target.settings.accepts_old_key;
        let has_none = !self.state.backups.targets.values().any(is_in_use);
        each(&mut self.state.backups.targets, |target| {
            if has_none || is_in_use(target) {
                target.state_due_from = index;
            }
            target.settings.accepts_old_key = false;
        });
    }
}

impl Effect for AddProjectKey {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        if self.project != CITY_KEY || change.state.level < Level::FOURTH {
            change.state.known_project(self.project)?;
        }
        is_a_key(&self.key.wrapped)?;

        let keys = &change.state.keys;
        if keys.projects.contains_key(&self.project) {
            return Err(stale("the project has a key"));
        }
        if keys.dealing.as_ref().is_none_or(|dealing| dealing.generation != self.key.generation) {
            return Err(stale("it is not wrapped with the current secret"));
        }

        Arc::make_mut(&mut change.state.keys).projects.insert(self.project, self.key.clone());
        Ok(())
    }
}

fn is_a_key(wrapped: &Wrapped) -> Verdict {
    if (1..=WRAPPED_KEY_BYTES_MAX).contains(&wrapped.0.len()) {
        Ok(())
    } else {
        Err(invalid("key", format!("has 1 to {WRAPPED_KEY_BYTES_MAX} bytes")))
    }
}
