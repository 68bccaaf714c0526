//! Warnings about volumes with missing backups, and about schedules with an old key.

use scp_model::{backup::schedule::BackupSchedule, message};
use scp_state::State;

use super::Names;
use super::warnings::{WARNINGS_EACH, Warnings};

pub(super) fn warn(state: &State, names: Names, out: &mut Warnings) {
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
            Some(failure) => names.words(&failure.why).to_string(),
            None => format!("no server sees the backups in {}", names.words(&schedule.folder)),
        };

        let of = names.of(&volume.name, volume.id);
        let message = match known.and_then(|known| known.last) {
            Some(last) if failure.is_some_and(|failure| last.at >= schedule.last_turn(failure.at)) => {
                format!("volume {of} was backed up at {}, but {why}", crate::v1::Time::from(last.at))
            }
            Some(last) => {
                format!("volume {of} has no backup since {}: {why}", crate::v1::Time::from(last.at))
            }
            None => format!("volume {of} has no backup yet: {why}"),
        };

        let schedule = names.of(&resource.name, resource.id);
        let remedy = format!("Fix that, then: scpctl backup run {schedule}");
        out.add("backup_missing", message, remedy).about(volume.id);
    }

    let exposed = state
        .each::<BackupSchedule>()
        .filter(|(_, schedule)| state.keys.rotation() > 0 && state.keys.is_old_folder(schedule.repository));
    for (resource, _) in exposed.take(WARNINGS_EACH) {
        let message = message::schedule_has_old_key(names.of(&resource.name, resource.id));
        out.add_coded("backup_schedule_old_key", &message, &message::schedule_new_folder().english())
            .about(resource.id);
    }
}
