//! What people have to change after a rename, because the city does not store it, and what a move does.

use std::collections::BTreeSet;

use scp_model::{Kind, ProjectId, ResourceId, ResourceKey, Subject};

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

/// Reports the move of an application to another project, whose steps have not run.
pub(super) fn report_move(out: &mut Report<'_>, id: ResourceId, destination: ProjectId) {
    let before = out.before;
    let Some(record) = before.app(id) else { return };
    let app = out.resource(Kind::App, id);
    let project = out.object(Subject::Project(destination));

    out.add(Effect::Interrupts, &app, texts::would_stop_for_move(&app));
    out.add(Effect::Alters, &app, texts::would_use_network_of(&app, &project));
    for key in record.spec.template.data().into_iter().chain([record.resource.key()]) {
        let part = out.object(Subject::Resource(key));
        out.add(Effect::Alters, &part, texts::would_move_to_project(&part, &project));
    }
    out.add(Effect::Keeps, &app, texts::would_keep_history_here(&app));

    // A certificate that is stored under a name which stays does not move.
    let moved: Vec<ResourceId> =
        before.certificates_of_app(record).iter().map(|(resource, _)| resource.id).collect();
    for route in &record.spec.site.routes {
        if before.serving_certificate(&route.host).is_some_and(|(resource, _)| !moved.contains(&resource.id))
        {
            out.add(Effect::Interrupts, &app, texts::would_use_own_ca(&route.host));
        }
    }
}
