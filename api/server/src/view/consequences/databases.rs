//! Databases that restart, fail over, grow or open, and their users.

use scp_model::{
    Kind, Name, ResourceId, ResourceKey, Text, Unit,
    app::App,
    database::{Database, Durability, settings, verifiers},
    resource::Of,
    unit::sandbox::Power,
};
use scp_state::feasibility;
use scp_workflow::text::mib;

use super::{
    Effect, Object, Report, access,
    nodes::servers_for,
    tables::{SpecRow, rows, specs},
};
use crate::{texts, view::redundancy::current_members};

pub(super) fn report(out: &mut Report<'_>) {
    let before = out.before;
    let after = out.after;
    for row in specs::<Database>(before, after) {
        report_missing_servers(out, &row);
        let Some((old, new)) = row.old.zip(row.new) else { continue };
        let database = out.resource(Kind::Database, row.id);

        let size = |spec: &Database| (spec.resources.vcpus, spec.resources.memory_mib);
        let is_encrypted = !old.encryption.is_on() && new.encryption.is_on();
        let changes_at_restart = settings::all(new.engine).iter().any(|setting| {
            setting.needs_restart && old.settings.get(setting.name) != new.settings.get(setting.name)
        });
        if new.restarts != old.restarts || size(new) != size(old) || is_encrypted || changes_at_restart {
            report_restart(out, row.id, new);
        }
        if new.resources.disk_mib > old.resources.disk_mib {
            out.add(Effect::Alters, &database, texts::would_grow(&database, &mib(new.resources.disk_mib)));
        }

        if new.members < old.members {
            out.add(
                Effect::Alters,
                &database,
                texts::would_remove_members(&database, &old.members, &new.members),
            );
            if new.members == 1 {
                out.add(Effect::Alters, &database, texts::would_be_on_one_server(&database));
            }
        }

        if is_encrypted {
            out.add(Effect::Replaces, &database, texts::would_encrypt(&database));
        }
        // The variants are ordered from the safest to the least safe.
        if new.durability > old.durability && new.members > 1 {
            out.add(Effect::LeavesOpen, &database, texts::would_lower_durability(&database));
        }

        match (&old.outside, &new.outside) {
            (None, Some(_)) => {
                out.add(Effect::LeavesOpen, &database, texts::would_open_to_outside(&database))
            }
            (Some(_), None) => {
                out.add(Effect::Interrupts, &database, texts::would_close_to_outside(&database))
            }
            (Some(old), Some(new)) => {
                access::report_sources(out, &database, Some(&old.from), Some(&new.from));
                if old.requires_tls && !new.requires_tls {
                    out.add(Effect::LeavesOpen, &database, texts::would_admit_plain_text(&database));
                }
                if !old.requires_tls && new.requires_tls {
                    out.add(Effect::Interrupts, &database, texts::would_require_tls(&database));
                }
            }
            (None, None) => {}
        }

        for user in new.read_only_users.difference(&old.read_only_users) {
            if old.users.contains_key(user) {
                out.add(Effect::Interrupts, &database, texts::would_make_read_only(&database, user));
            }
        }

        let has_writer = |spec: &Database| spec.users.keys().any(|user| !spec.read_only_users.contains(user));
        if has_writer(old) && !has_writer(new) {
            out.add(Effect::Interrupts, &database, texts::would_lose_last_writer(&database));
        }

        for (user, verifier) in &old.users {
            match new.users.get(user) {
                None => {
                    out.add(Effect::Interrupts, &database, texts::would_remove_database_user(&database, user))
                }
                Some(other) => {
                    if let Some(text) = lost_password(&database, user, verifier, other) {
                        out.add(Effect::Interrupts, &database, text);
                    }
                }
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

fn report_restart(out: &mut Report<'_>, id: ResourceId, spec: &Database) {
    let before = out.before;
    let database = out.resource(Kind::Database, id);
    let running = before.storage.databases.get(&id).map_or(0, |status| current_members(before, status));

    let text = if running == 1 {
        texts::would_restart_only_member(&database)
    } else {
        texts::would_restart_members(&database)
    };
    report_interruption(out, id, text);

    if running == 2 && spec.durability != Durability::Local {
        out.add(Effect::Interrupts, &database, texts::would_hold_commits(&database));
    }
}

/// Reports a database that newly needs more servers than can run its members.
fn report_missing_servers(out: &mut Report<'_>, row: &SpecRow<'_, Database>) {
    let Some(new) = row.new else { return };
    let database = out.resource(Kind::Database, row.id);
    let after = out.after;
    let Some(status) = after.storage.databases.get(&row.id) else { return };
    let servers = servers_for(after, Unit::Member(row.id), |node, room| {
        // The engine is checked before the room, so a missing engine would hide a shortage.
        feasibility::shortage(after.member_needs(new.resources, Some(node.id)), room)
            .or_else(|| feasibility::obstacle_of_member(after, row.id, new, status, node, room))
    });

    if servers < usize::from(new.members) && row.old.is_none_or(|old| old.members < new.members) {
        let effect = if row.old.is_some() { Effect::Changes } else { Effect::Creates };
        out.add(effect, &database, texts::would_lack_members(&database, &servers, &new.members));
    }
    if servers < 2 && !new.may_be_alone() && row.old.is_none_or(Database::may_be_alone) {
        out.add(Effect::Interrupts, &database, texts::would_await_second_member(&database));
    }
}

/// Which of a user's passwords stops working. The start of a rotation only adds one.
fn lost_password(database: &Object, user: &Name, old: &str, new: &str) -> Option<Text> {
    let stays: Vec<bool> = verifiers(old).map(|old| verifiers(new).any(|new| new == old)).collect();
    match stays[..] {
        [true] | [true, true] => None,
        [true, false] => Some(texts::would_finish_rotation(database, user)),
        [false, true] => Some(texts::would_cancel_rotation(database, user)),
        _ => Some(texts::would_change_database_password(database, user)),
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
