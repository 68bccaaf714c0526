//! What starts when a quiet service is activated.

use std::collections::BTreeSet;

use scp_model::{
    Subject,
    app::{App, HealthKind},
    database::{Database, Engine, events},
    resource::Spec,
};

use super::{Effect, Object, Report};
use crate::texts;

pub(super) fn report(out: &mut Report<'_>, differing: &BTreeSet<Subject>) {
    let before = out.before;
    let after = out.after;

    for &subject in differing {
        if !before.is_quiet(subject) || after.is_quiet(subject) || !out.stays(subject) {
            continue;
        }

        let object = out.object(subject);
        let Subject::Resource(key) = subject else {
            out.add(Effect::Alters, &object, texts::would_open_connections(&object));
            continue;
        };

        match after.resources.get(&key).map(|resource| &resource.spec) {
            Some(Spec::App(app)) => report_app(out, &object, app),
            Some(Spec::Database(database)) if has_events(database) => {
                out.add(Effect::Alters, &object, texts::would_run_events(&object));
            }
            _ => out.add(Effect::Changes, &object, texts::would_be_activated(&object)),
        }
    }
}

fn has_events(database: &Database) -> bool {
    database.engine == Engine::Mysql && events::are_enabled(&database.settings)
}

fn report_app(out: &mut Report<'_>, object: &Object, app: &App) {
    out.add(Effect::Alters, object, texts::would_send_mail(object));
    out.add(Effect::Alters, object, texts::would_open_connections(object));

    for (name, job) in &app.cron {
        out.add(Effect::Alters, object, texts::would_start_cron_job(object, name, &job.schedule));
    }

    let program = &app.template.program;
    if program.health.kind == HealthKind::Process || program.all_services().len() > 1 {
        out.add(Effect::Alters, object, texts::would_start_workers(object));
    }
}
