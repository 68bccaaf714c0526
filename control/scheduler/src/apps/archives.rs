//! Plans `DeleteArchive` for archives that no release or operation needs.

use scp_model::{Command, app::cron::MINUTE_MS, command::DeleteArchive, operation::Operation};

use crate::Round;

/// How long an unused uploaded package is kept. It is normally used within seconds; the margin is for people
/// who call the API by hand.
const ARCHIVE_UNUSED_MS: u64 = 60 * MINUTE_MS;
/// How long the files that an operation has written are kept for download.
const EXPORT_KEPT_MS: u64 = 24 * 60 * MINUTE_MS;

pub(super) fn unused_archives(round: &Round<'_>) -> Vec<Command> {
    let images = round.state.compute.images.values();
    let mut old = images
        .filter(|it| it.is_archive && round.view.now.since_ms(it.created_at) >= ARCHIVE_UNUSED_MS)
        .peekable();
    let Some(mut used) = old.peek().map(|_| round.state.archives_in_use()) else { return Vec::new() };
    let operations = round.state.operations.all().filter(|it| keeps_files(round, it));
    used.extend(operations.flat_map(|it| it.files()));
    old.filter(|it| !used.contains(&it.id))
        .map(|it| Command::DeleteArchive(DeleteArchive { id: it.id }))
        .collect()
}

/// A dump of a project's export is kept while its download runs, and otherwise like an unused upload.
fn keeps_files(round: &Round<'_>, operation: &Operation) -> bool {
    let Some(ended_at) = operation.ended_at else { return true };
    let (work, age_ms) = (&operation.work, round.view.now.since_ms(ended_at));
    if !work.is_export_dump() {
        return age_ms < EXPORT_KEPT_MS;
    }
    let mut downloads = round.state.operations.running.values().filter(|it| it.work.is_download());
    age_ms < ARCHIVE_UNUSED_MS
        || downloads.any(|it| it.work.project() == work.project() && it.started_at <= ended_at)
}
