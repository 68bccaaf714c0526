//! Databases that restart, fail over, grow or open, and their users.

use scp_model::{
    Kind, ResourceId, ResourceKey, Text, Unit, app::App, database::Database, resource::Of,
    unit::sandbox::Power,
};
use scp_workflow::text::mib;

use super::{
    Effect, Report,
    tables::{rows, specs},
};
use crate::texts;

pub(super) fn report(out: &mut Report<'_>) {
    let (before, after) = (out.before, out.after);
    for row in specs::<Database>(before, after) {
        let Some((old, new)) = row.old.zip(row.new) else { continue };
        let database = out.resource(Kind::Database, row.id);

        let size = |spec: &Database| (spec.resources.vcpus, spec.resources.memory_mib);
        if new.restarts != old.restarts || size(new) != size(old) {
            report_interruption(out, row.id, texts::would_restart_members(&database));
        }
        if new.resources.disk_mib > old.resources.disk_mib {
            out.add(Effect::Replaces, &database, texts::would_grow(&database, &mib(new.resources.disk_mib)));
        }

        match (&old.outside, &new.outside) {
            (None, Some(_)) => {
                out.add(Effect::LeavesOpen, &database, texts::would_open_to_outside(&database))
            }
            (Some(_), None) => {
                out.add(Effect::Interrupts, &database, texts::would_close_to_outside(&database))
            }
            (None, None) | (Some(_), Some(_)) => {}
        }

        for (user, verifier) in &old.users {
            match new.users.get(user) {
                None => {
                    out.add(Effect::Interrupts, &database, texts::would_remove_database_user(&database, user))
                }
                Some(other) if other != verifier => {
                    out.add(
                        Effect::Interrupts,
                        &database,
                        texts::would_change_database_password(&database, user),
                    );
                }
                Some(_) => {}
            }

            if new.read_only_users.contains(user) && !old.read_only_users.contains(user) {
                out.add(Effect::Interrupts, &database, texts::would_end_writes_of_user(&database, user));
            }
        }
    }

    for row in rows(&before.storage.databases, &after.storage.databases) {
        let is_replaced =
            row.both().is_some_and(|(old, new)| old.primary.is_some() && new.primary != old.primary);
        if is_replaced && out.stays(Unit::Member(*row.key).subject()) {
            let database = out.resource(Kind::Database, *row.key);
            report_interruption(out, *row.key, texts::would_switch_primary(&database));
        }
    }
}

/// Reports a database's interruption, and the running applications that it affects.
pub(super) fn report_interruption(out: &mut Report<'_>, id: ResourceId, text: Text) {
    let after = out.after;
    let database = out.resource(Kind::Database, id);
    out.add(Effect::Interrupts, &database, text);

    for user in after.users_of(ResourceKey { kind: Kind::Database, id }).filter(|user| !user.is_trashed()) {
        if App::of(&user.spec).is_some_and(|app| app.power == Power::Running) {
            let app = out.resource(Kind::App, user.id);
            out.add(Effect::Interrupts, &app, texts::would_lose_connections(&app, &database));
        }
    }
}
