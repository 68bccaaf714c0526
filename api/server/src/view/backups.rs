//! Warnings about volumes with missing backups, and about schedules with an old key.

use scp_model::{backup::schedule::BackupSchedule, message};
use scp_state::State;

use super::{
    namesakes::Naming,
    warnings::{WARNINGS_EACH, Warnings},
};
use crate::texts;

pub(super) fn warn(state: &State, names: Naming<'_>, out: &mut Warnings) {
    let mut missing = Vec::new();
    for (resource, schedule) in state.each::<BackupSchedule>() {
        let volumes = state.volumes_to_save(resource.project, schedule).map(|(volume, _)| volume);
        let without = volumes.filter(|volume| state.lacks_backup(resource, schedule, volume.id));
        missing.extend(without.map(|volume| (resource, schedule, volume)));
    }

    for (resource, schedule, volume) in missing.into_iter().take(WARNINGS_EACH) {
        let known = schedule.volumes.get(&volume.id);
        let failure = known.and_then(|known| known.failure.as_ref());
        let why = match failure {
            Some(failure) => names.words(&failure.why),
            None => texts::no_server_sees_backups_in(&names.words(&schedule.folder)),
        };

        let of = names.of(&volume.name, volume.id);
        let message = match known.and_then(|known| known.last) {
            Some(last) if failure.is_some() && schedule.status(volume.id).failure.is_none() => {
                texts::volume_backed_up_at_but(&of, &crate::v1::Time::from(last.at), &why)
            }
            Some(last) => texts::volume_has_no_backup_since(&of, &crate::v1::Time::from(last.at), &why),
            None => texts::volume_has_no_backup_yet(&of, &why),
        };

        let schedule = names.argument(&resource.name, resource.id);
        let remedy = texts::fix_then().colon(&format!("scpctl backup run {schedule}"));
        out.add("backup_missing", message, remedy).about(volume.id);
    }

    let exposed = state
        .each::<BackupSchedule>()
        .filter(|(_, schedule)| state.keys.rotation() > 0 && state.keys.is_old_folder(schedule.repository));
    for (resource, _) in exposed.take(WARNINGS_EACH) {
        let message = message::schedule_has_old_key(names.of(&resource.name, resource.id));
        out.add_coded("backup_schedule_old_key", &message, message::schedule_new_folder()).about(resource.id);
    }
}
