//! Volumes and shares: contents that are replaced, disks that grow, and disks that leave their VM.

use scp_model::{
    Kind, ResourceId, Subject, Unit,
    volume::{Contents, Volume},
};
use scp_state::feasibility;
use scp_workflow::text::mib;

use super::{
    Effect, Report,
    nodes::servers_for,
    tables::{SpecRow, rows, specs},
};
use crate::{texts, v1};

pub(super) fn report(out: &mut Report<'_>) {
    let before = out.before;
    let after = out.after;
    for row in specs::<Volume>(before, after) {
        report_missing_servers(out, &row);
        let Some((old, new)) = row.old.zip(row.new) else { continue };
        let volume = out.resource(Kind::Volume, row.id);

        if new.reverts != old.reverts || (new.image.is_some() && new.image != old.image) {
            report_replacement(out, row.id);
        }
        if new.size_mib > old.size_mib {
            out.add(Effect::Alters, &volume, texts::would_grow(&volume, &mib(new.size_mib)));
        }

        if new.replicas < old.replicas {
            out.add(
                Effect::Alters,
                &volume,
                texts::would_remove_replicas(&volume, &old.replicas, &new.replicas),
            );
            if new.replicas == 1 {
                out.add(Effect::Alters, &volume, texts::would_be_on_one_server(&volume));
            }
        }

        if let Some(id) = old.vm.filter(|id| new.vm != Some(*id)) {
            let vm = out.object(Subject::Vm(id));
            if out.stays(Subject::Vm(id)) {
                out.add(Effect::Interrupts, &vm, texts::would_lose_access(&vm, &volume));
            }
            out.add(Effect::Keeps, &volume, texts::would_keep(&volume));
        }

        if !old.is_encrypted && new.is_encrypted {
            out.add(Effect::Replaces, &volume, texts::would_encrypt(&volume));
        }
        if old.share.is_none() && new.share.is_some() {
            out.add(Effect::Replaces, &volume, texts::would_become_share(&volume));
        }

        let is_open = |spec: &Volume| spec.share.is_some_and(|share| !share.is_private);
        if !is_open(old) && is_open(new) {
            out.add(Effect::LeavesOpen, &volume, texts::would_open_share(&volume));
        }
        if is_open(old) && !is_open(new) {
            out.add(Effect::Interrupts, &volume, texts::would_close_share(&volume));
        }
    }

    for row in rows(&before.storage.volumes, &after.storage.volumes) {
        let Some((old, new)) = row.both() else { continue };
        let starts_fill = old.fill.is_none() && new.fill.is_some_and(|fill| !fill.is_new);
        let starts_revert = new.reverting.is_some() && new.reverting != old.reverting;
        if starts_fill || starts_revert {
            report_replacement(out, *row.key);
        }

        let is_accepted = new.replicas.iter().any(|(node, replica)| {
            replica.accepted.is_some()
                && old.replicas.get(node).is_some_and(|old| old.accepted != replica.accepted)
        });
        if is_accepted {
            let volume = out.resource(Kind::Volume, *row.key);
            out.add(Effect::Replaces, &volume, texts::would_accept_loss(&volume));
        }
    }
}

/// Reports a volume that newly needs more servers than can take its replicas.
fn report_missing_servers(out: &mut Report<'_>, row: &SpecRow<'_, Volume>) {
    let Some(new) = row.new else { return };
    let after = out.after;
    let servers = servers_for(after, Unit::Replica(row.id), |node, room| {
        feasibility::obstacle_of_replica(after, row.id, new, node, room)
    });

    if servers < usize::from(new.replicas) && row.old.is_none_or(|old| old.replicas < new.replicas) {
        let volume = out.resource(Kind::Volume, row.id);
        let effect = if row.old.is_some() { Effect::Changes } else { Effect::Creates };
        out.add(effect, &volume, texts::would_lack_replicas(&volume, &servers, &new.replicas));
    }
}

fn report_replacement(out: &mut Report<'_>, id: ResourceId) {
    let before = out.before;
    let after = out.after;
    let volume = out.resource(Kind::Volume, id);
    let is_unused = before.storage.volumes.get(&id).is_some_and(|status| {
        status.contents == Contents::Untouched && status.fill.is_none() && status.reverting.is_none()
    });
    if is_unused {
        out.add(Effect::Changes, &volume, texts::would_replace_unused(&volume));
        return;
    }

    let kept = after.former_contents(id).find(|image| !before.compute.images.contains_key(&image.id));

    let text = match kept.and_then(|image| image.expires_at()) {
        Some(until) => texts::would_replace_and_keep(&volume, &v1::Time::from(until)),
        None => texts::would_replace_contents(&volume),
    };
    out.add(Effect::Replaces, &volume, text);
}
