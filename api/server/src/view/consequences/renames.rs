//! What people have to change after a rename, because the city does not store it.

use std::collections::BTreeSet;

use scp_model::{Kind, ResourceKey, Subject};

use super::{Effect, Report};
use crate::texts;

pub(super) fn report(out: &mut Report<'_>, differing: &BTreeSet<Subject>) {
    for &subject in differing {
        if !out.stays(subject) || out.before.name_of(subject) == out.after.name_of(subject) {
            continue;
        }

        let object = out.object(subject);
        let (effect, text) = match subject {
            Subject::Project(_) => (Effect::Alters, texts::would_need_project_name(&object)),
            Subject::Resource(ResourceKey { kind: Kind::App, .. }) => {
                (Effect::Alters, texts::would_need_app_name(&object))
            }
            Subject::Resource(ResourceKey { kind: Kind::Database, .. }) => {
                (Effect::Keeps, texts::would_keep_sql_names(&object))
            }
            _ => continue,
        };
        out.add(effect, &object, text);
    }
}
