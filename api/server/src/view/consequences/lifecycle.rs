//! What can happen to an object of any kind: it is created, changed, moved to the trash, restored or deleted.

use std::collections::BTreeSet;

use scp_model::{Subject, Text, VmId, health::duration_ms, texts as terms};
use scp_state::State;

use super::{Effect, Object, Report};
use crate::texts;

const DAY_MS: u64 = 86_400_000;

/// Where the API lists an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Existence {
    Absent,
    Live,
    Trashed { retention_ms: u64 },
}

impl Existence {
    pub(super) fn of(state: &State, subject: Subject) -> Self {
        let entry = match subject {
            // The root volume of a deleted VM is in the trash too, under the VM's name.
            Subject::Resource(key) => state.resources.get(&key).map(|resource| &**resource),
            other => state.trashed(other),
        };
        if let Some(trashed) = entry.and_then(|entry| entry.trashed.as_ref()) {
            let retention_ms = trashed.expires_at.since_ms(trashed.deleted_at);
            return if trashed.is_purged { Self::Absent } else { Self::Trashed { retention_ms } };
        }

        let is_live = match subject {
            Subject::JoinToken(id) => state.join_tokens.contains_key(&id),
            Subject::Image(id) => {
                state.compute.images.get(&id).is_some_and(|image| !image.is_deleted && !image.is_built_root())
            }
            other => state.name_of(other).is_some(),
        };
        if is_live { Self::Live } else { Self::Absent }
    }
}

impl Report<'_> {
    /// Whether the object is in use before and after the change.
    pub(super) fn stays(&self, subject: Subject) -> bool {
        [self.before, self.after].into_iter().all(|state| Existence::of(state, subject) == Existence::Live)
    }

    /// Reports a differing row of a table whose objects have no trash.
    pub(super) fn add_row<T>(&mut self, object: &Object, old: Option<&T>, new: Option<&T>) {
        match (old, new) {
            (None, _) => self.add(Effect::Creates, object, texts::would_create(object)),
            (Some(_), None) => self.add(Effect::Deletes, object, texts::would_delete(object)),
            (Some(_), Some(_)) => self.add(Effect::Changes, object, texts::would_change(object)),
        }
    }
}

pub(super) fn report(out: &mut Report<'_>, differing: &BTreeSet<Subject>) {
    use Existence::{Absent, Live, Trashed};

    for &subject in differing {
        let object = out.object(subject);
        let (effect, text) = match (Existence::of(out.before, subject), Existence::of(out.after, subject)) {
            (Absent, Absent) | (Trashed { .. }, Trashed { .. }) => continue,
            // The sentence about the replaced contents has this snapshot, whose name differs in each run.
            (Absent, Live) if holds_former_contents(out.after, subject) => continue,
            (Absent, Live) => (Effect::Creates, texts::would_create(&object)),
            (Trashed { .. }, Live) => (Effect::Creates, texts::would_return(&object)),
            (Trashed { .. }, Absent) => (Effect::Deletes, texts::would_delete(&object)),
            (Absent | Live, Trashed { retention_ms }) => {
                (Effect::Trashes, texts::would_trash(&object, &retention(retention_ms)))
            }
            (Live, Absent) => match restored_with(out, subject) {
                Some(vm) => (Effect::Trashes, texts::would_trash_with(&object, &out.object(Subject::Vm(vm)))),
                None => (Effect::Deletes, texts::would_delete(&object)),
            },
            (Live, Live) => match out.after.name_of(subject) {
                Some(name) if name.as_str() != object.name => {
                    (Effect::Changes, texts::would_rename(&object, name))
                }
                Some(_) | None => continue,
            },
        };
        out.add(effect, &object, text);
    }
}

fn retention(ms: u64) -> Text {
    match ms / DAY_MS {
        0 | 1 => duration_ms(ms).into(),
        days => terms::count_days(&days),
    }
}

fn holds_former_contents(state: &State, subject: Subject) -> bool {
    let Subject::Image(id) = subject else { return false };
    let source = state.compute.images.get(&id).and_then(|image| image.source);
    source.is_some_and(|source| state.former_contents(source.volume).any(|image| image.id == id))
}

/// The VM whose entry in the trash holds this deleted port, security group or floating IP.
fn restored_with(out: &Report<'_>, subject: Subject) -> Option<VmId> {
    let Subject::Resource(key) = subject else { return None };
    let vm = out.before.resources.get(&key)?.made_for?;
    let parts = &out.after.trashed(Subject::Vm(vm))?.deleted_vm()?.parts;
    parts.iter().any(|part| part.id == key.id && part.spec.kind() == key.kind).then_some(vm)
}

/// Reports the changed objects for which no other module has a more precise sentence.
pub(super) fn report_other_changes(out: &mut Report<'_>, differing: &BTreeSet<Subject>) {
    for &subject in differing {
        let object = out.object(subject);
        let precise =
            [Effect::Replaces, Effect::Interrupts, Effect::LeavesOpen, Effect::Alters, Effect::Changes];
        if out.stays(subject) && !precise.into_iter().any(|effect| out.has(effect, &object)) {
            let text = if subject == Subject::City {
                texts::would_change_city()
            } else {
                texts::would_change(&object)
            };
            out.add(Effect::Changes, &object, text);
        }
    }
}
